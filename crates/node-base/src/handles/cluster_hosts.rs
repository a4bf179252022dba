//! Keeps this node's HTTP requests to its own cluster away from a proxy, even if `NO_PROXY` omits the cluster.

use std::sync::Arc;

use http_client::Origin;
use tokio::sync::watch;

use super::feed::Feed;

/// Exempts the members, pods, Services and load balancers of the current feed from the proxy variables.
pub fn exempt_from_proxy(feed: watch::Receiver<Option<Arc<Feed>>>) {
    http_client::set_cluster_hosts(move |server| {
        feed.borrow().as_ref().is_some_and(|feed| is_in_cluster(feed, server))
    });
}

fn is_in_cluster(feed: &Feed, server: &Origin) -> bool {
    let Some(ip) = server.ip() else {
        return feed.members.iter().any(|member| member.name == server.host);
    };

    let mut addresses = feed.members.iter().flat_map(|member| member.addresses.iter().chain(&member.api_addresses));
    addresses.any(|address| address.ip() == ip)
        || feed.reserved_ranges().iter().any(|range| range.contains(&ip))
        || feed.pools.iter().any(|&(first, last)| (first..=last).contains(&ip))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn covers_service_ranges_and_load_balancer_pools() {
        let feed = r#"{"revision": 1, "incarnation": 1, "members": [], "removed": [],
            "moreServiceRanges": ["fd00:43::/112"], "pools": [["192.0.2.10", "192.0.2.20"]]}"#;
        let feed: Feed = serde_json::from_str(feed).unwrap();

        for (host, expected) in [("[fd00:43::9]", true), ("192.0.2.20", true), ("192.0.2.21", false), ("a.test", false)]
        {
            let server = Origin::of(&format!("https://{host}").parse().unwrap()).unwrap();
            assert_eq!(is_in_cluster(&feed, &server), expected, "{host}");
        }
    }
}
