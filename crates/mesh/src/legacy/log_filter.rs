//! Lets `--log` filters keep the crate names of earlier releases.

/// The old and current name of each renamed crate that logs. A target matches by prefix, so `net` still
/// selects its successors.
const RENAMED: &[(&str, &str)] = &[
    ("kubelet_agent", "kubelet"),
    ("node_api", "api_client"),
    ("runtime", "container_runtime"),
    ("routing", "ingress_core"),
    ("ingress_routes", "ingress_core"),
    ("ingress_proxy", "ingress"),
    ("volume_tasks", "volume"),
    ("logs", "monitoring_logs"),
    ("history", "monitoring_tsdb"),
];

/// Replaces the old crate name at the start of each directive.
pub(crate) fn translate(filter: &str) -> String {
    let directives = filter.split(',').map(|directive| {
        let (name, rest) = directive.split_at(directive.find(['=', ':', '[']).unwrap_or(directive.len()));
        let current = RENAMED.iter().find(|(old, _)| *old == name).map_or(name, |(_, current)| current);
        format!("{current}{rest}")
    });
    directives.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn translates_only_whole_crate_names() {
        let cases = [
            ("info,kubelet_agent=debug,runtime", "info,kubelet=debug,container_runtime"),
            ("node_api::informer=trace", "api_client::informer=trace"),
            ("runtimes=debug,tokio::runtime=warn", "runtimes=debug,tokio::runtime=warn"),
            ("ingress_proxy::pool=debug,volume_tasks", "ingress::pool=debug,volume"),
            ("", ""),
        ];
        for (filter, expected) in cases {
            assert_eq!(translate(filter), expected);
        }
    }
}
