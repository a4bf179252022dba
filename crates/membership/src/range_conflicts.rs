//! Raises a problem while this member's machine uses addresses in the cluster's ranges. The data plane keeps the machine
//! reachable meanwhile.

use std::sync::Arc;

use ipnet::IpNet;
use membership_core::ranges::host::{HostNetwork, Usage, conflict};
use net_pod::host_networks::is_lan;
use node_base::handles::feed::Feed;
use node_base::handles::problems::{Problem, Problems};
use node_base::handles::{LocalNode, Members};
use node_base::host_networks;
use tokio::sync::watch;
use tracing::warn;

const CHECK: &str = "ranges";

/// Runs until it is dropped.
pub async fn run(node: LocalNode, members: Members, problems: Arc<Problems>) {
    if !node.config.pods || node.config.machine.is_some() {
        return;
    }

    let (sender, receiver) = watch::channel(Vec::new());
    let follow = host_networks::follow(|networks| match networks {
        Ok(networks) => drop(sender.send_replace(networks)),
        Err(error) => warn!(%error, "failed to list this machine's networks"),
    });
    tokio::join!(follow, report(&node, &members, &problems, receiver));
}

/// Sets or clears the problem whenever the feed or the machine's networks change. Never returns.
async fn report(
    node: &LocalNode,
    members: &Members,
    problems: &Problems,
    mut networks: watch::Receiver<Vec<HostNetwork>>,
) {
    let mut feeds = members.feed.subscribe();
    loop {
        let feed = feeds.borrow_and_update().clone();
        let conflict = feed
            .and_then(|feed| problem(&node.name, &feed.reserved_ranges(), &routed_ranges(&feed), &networks.borrow()));
        problems.set(CHECK, conflict);

        // Both senders outlive this future.
        tokio::select! {
            _ = feeds.changed() => {}
            _ = networks.changed() => {}
        }
    }
}

/// Returns the Service ranges, and the parts of the pod ranges that belong to a member.
fn routed_ranges(feed: &Feed) -> Vec<IpNet> {
    let pods = feed.members.iter().flat_map(|member| &member.pod_ranges);
    let services = feed.cluster.iter().flat_map(|cluster| &cluster.service_ranges);

    pods.chain(services).chain(&feed.more_service_ranges).copied().collect()
}

/// Returns a failure if one of the machine's LANs overlaps a range that is `routed` to pods or Services, and a warning
/// if any of its networks overlaps a `reserved` range.
fn problem(node: &str, reserved: &[IpNet], routed: &[IpNet], networks: &[HostNetwork]) -> Option<Problem> {
    let fix = format!("connect {node} to another network, or give that network other addresses");

    let lans: Vec<HostNetwork> = networks.iter().filter(|network| is_lan(network)).cloned().collect();
    if let Some(conflict) = conflict(routed, &lans) {
        let message = format!("the pod network of {node} is suspended, because the cluster's range {conflict}");
        return Some(Problem::fail(
            CHECK,
            message,
            format!("{fix}; until then, run `kubectl drain {node} --ignore-daemonsets`"),
        ));
    }

    // A route to exactly one of the ranges leads to this cluster, as that of a VPN's subnet router does.
    let mut foreign = networks.to_vec();
    foreign.retain(|network| network.usage != Usage::Route || !reserved.contains(&network.network));

    let conflict = conflict(reserved, &foreign)?;
    let message = format!("the cluster's range {conflict}, so {node} and its pods may not reach those addresses");
    Some(Problem::warn(CHECK, message, format!("{fix}; if nothing uses it, delete the interface or route")))
}

#[cfg(test)]
mod tests {
    use node_base::handles::problems::Severity;

    use super::*;

    #[test]
    fn fails_only_if_a_lan_is_in_a_routed_range() {
        let reserved = ["10.42.0.0/16".parse().unwrap()];
        let routed = ["10.42.0.0/24".parse().unwrap()];
        let cases = [
            (Usage::Subnet, "10.42.0.0/24", "wlan0", Some(Severity::Fail)),
            (Usage::Gateway, "10.42.0.1/32", "eth0", Some(Severity::Fail)),
            (Usage::Subnet, "10.42.9.0/24", "eth0", Some(Severity::Warn)),
            (Usage::Subnet, "10.42.0.0/24", "cni0", Some(Severity::Warn)),
            (Usage::Route, "10.42.0.0/25", "tun0", Some(Severity::Warn)),
            (Usage::Route, "10.42.0.0/16", "tailscale0", None),
            (Usage::Subnet, "10.0.0.0/8", "eth0", None),
        ];

        for (usage, network, interface, expected) in cases {
            let networks = [HostNetwork { usage, network: network.parse().unwrap(), interface: interface.into() }];
            let severity = problem("laptop", &reserved, &routed, &networks).map(|problem| problem.state);
            assert_eq!(severity, expected, "{networks:?}");
        }
    }
}
