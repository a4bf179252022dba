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

/// The crates that were modules of `actors`, each with the module that it mostly came from.
const FROM_ACTORS: &[(&str, &str)] = &[
    ("controllers::acme", "acme"),
    ("store::backup", "cluster_backup"),
    ("controllers::snapshot", "cluster_view"),
    ("dataplane", "dataplane"),
    ("applications", "diagnosis"),
    ("health", "health"),
    ("images", "image_sharing"),
    ("membership", "membership"),
    ("monitoring", "monitoring"),
    ("handles", "node_base"),
    ("pki", "pki"),
    ("volumes", "volume_manager"),
];

/// Replaces the old crate name at the start of each directive, and extends directives for `actors` to the crates that
/// came from it.
pub(crate) fn translate(filter: &str) -> String {
    // Of two directives for one target the last counts, so one that names a crate itself must come later.
    let mut directives: Vec<String> = filter.split(',').flat_map(for_former_modules).collect();

    for directive in filter.split(',') {
        let (name, rest) = directive.split_at(directive.find(['=', ':', '[']).unwrap_or(directive.len()));
        let current = RENAMED.iter().find(|(old, _)| *old == name).map_or(name, |(_, current)| current);
        directives.push(format!("{current}{rest}"));
    }

    directives.join(",")
}

/// Returns the same directive for each crate whose former module it selects.
fn for_former_modules(directive: &str) -> Vec<String> {
    let (target, rest) = directive.split_at(directive.find(['=', '[']).unwrap_or(directive.len()));
    if !target.starts_with("actors") {
        return Vec::new();
    }

    let mut directives = Vec::new();
    for (module, name) in FROM_ACTORS {
        let former = format!("actors::{module}");
        if former.starts_with(target) {
            directives.push(format!("{name}{rest}"));
        } else if let Some(submodule) = target.strip_prefix(&former) {
            directives.push(format!("{name}{submodule}{rest}"));
        }
    }

    directives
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
            ("actors::pki=debug,pki=warn", "pki=debug,actors::pki=debug,pki=warn"),
            ("actors::volumes::leader", "volume_manager::leader,actors::volumes::leader"),
            ("actors::scheduler=debug", "actors::scheduler=debug"),
            ("", ""),
        ];
        for (filter, expected) in cases {
            assert_eq!(translate(filter), expected);
        }
    }

    #[test]
    fn actors_selects_every_crate_that_came_from_it() {
        let translated = translate("warn,actors=info");
        for (_, name) in FROM_ACTORS {
            assert!(translated.split(',').any(|directive| directive == format!("{name}=info")), "{name}");
        }
    }
}
