//! Finds the settings of this node that have no effect, because they apply only when a cluster is created.

use ipnet::IpNet;
use membership_core::Cluster;
use node_base::config::Config;
use node_base::handles::problems::Problem;

/// Returns a warning if such a setting differs from both its default and the cluster's value.
pub(crate) fn check(config: &Config, cluster: &Cluster) -> Option<Problem> {
    let defaults = Config::default();
    let mut ignored = Vec::new();

    // Ranges can be added later, so only the first one is certain to be in the cluster's record.
    let is_unused = |set: &[IpNet], used: &[IpNet]| set.first().is_some_and(|range| !used.contains(&range.trunc()));
    if is_unused(&config.pod_ranges, &cluster.pod_ranges) {
        ignored.push(format!("podRanges (it has {:?})", cluster.pod_ranges));
    }
    if is_unused(&config.service_ranges, &cluster.service_ranges) {
        ignored.push(format!("serviceRanges (it has {:?})", cluster.service_ranges));
    }
    if ![defaults.node_prefix, cluster.node_prefix].contains(&config.node_prefix) {
        ignored.push(format!("nodePrefix (it has {})", cluster.node_prefix));
    }
    if ![&defaults.domain, &cluster.domain].contains(&&config.domain) {
        ignored.push(format!("domain (it has {})", cluster.domain));
    }

    if ignored.is_empty() {
        return None;
    }

    let message = format!("the cluster exists already, so it ignores this node's {}", ignored.join(", "));
    let fix = "remove those settings, and restart mesh; to add ranges, see docs/reference/configuration.md";
    Some(Problem::warn("settings", message, fix))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ranges(text: &str) -> Vec<IpNet> {
        text.split(' ').map(|range| range.parse().unwrap()).collect()
    }

    #[test]
    fn only_a_setting_that_the_cluster_lacks_is_reported() {
        let cluster = Cluster {
            id: String::new(),
            incarnation: 0,
            pod_ranges: ranges("10.1.0.0/16 fd00:42::/48"),
            service_ranges: ranges("10.2.0.0/16"),
            node_prefix: 25,
            domain: "my.lan".into(),
            quic_overlay: true,
        };

        let cases = [
            (Config::default(), None),
            (Config { pod_ranges: ranges("10.1.0.0/16"), domain: "my.lan".into(), ..Config::default() }, None),
            (Config { pod_ranges: ranges("10.3.0.0/16"), ..Config::default() }, Some("podRanges")),
            (Config { service_ranges: ranges("10.3.0.0/16"), ..Config::default() }, Some("serviceRanges")),
            (Config { node_prefix: 26, ..Config::default() }, Some("nodePrefix (it has 25)")),
            (Config { domain: "other.lan".into(), ..Config::default() }, Some("domain (it has my.lan)")),
        ];

        for (config, expected) in cases {
            let message = check(&config, &cluster).map(|problem| problem.message);
            assert_eq!(message.is_some(), expected.is_some(), "{message:?}");
            assert!(message.unwrap_or_default().contains(expected.unwrap_or_default()), "{expected:?}");
        }
    }
}
