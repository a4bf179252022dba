//! Decides what a host name means to a controller in a pod, whose resolver tries the cluster's domains first.

use super::{Environment, service};
use crate::source::Name;

/// What a host name leads to.
pub(super) enum Resolved {
    Service(Name),
    /// One pod. The proxy knows only the endpoints of whole Services.
    Pod,
    Outside,
}

/// `host` is in lower case. It may end with a dot.
pub(super) fn resolve(environment: &Environment<'_>, host: &str) -> Resolved {
    let is_headless = |namespace, name| service(environment, &Name::new(namespace, name)).spec().cluster_ip() == "None";

    let labels: Vec<&str> = host.trim_end_matches('.').split('.').collect();
    let name = match labels[..] {
        [name, namespace, "svc"] | [name, namespace, "svc", .., "local"] => {
            return Resolved::Service(Name::new(namespace, name));
        }
        [_, _, _, "svc"] | [_, _, _, "svc", .., "local"] | [_, _, "pod", "cluster", "local"] => return Resolved::Pod,
        // Anyone who can create a namespace named `com` could otherwise receive the requests for `example.com`.
        [.., "com"] if labels.len() <= 3 => return Resolved::Outside,
        [.., top] if labels.len() <= 3 && host.ends_with('.') && is_top_level_domain(top) => return Resolved::Outside,
        [_, name, namespace] if is_headless(namespace, name) => return Resolved::Pod,
        [name] => Name::new(environment.namespace, name),
        [name, namespace] | [name, namespace, "svc", ..] => Name::new(namespace, name),
        _ => return Resolved::Outside,
    };

    // These forms can also name a host outside the cluster.
    if service(environment, &name).is_null() { Resolved::Outside } else { Resolved::Service(name) }
}

/// Whether a label is a country code or a common top-level domain.
pub(super) fn is_top_level_domain(label: &str) -> bool {
    label.len() == 2 || ["com", "net", "org", "dev", "app"].contains(&label)
}
