//! Forbids `host` in probes and lifecycle hooks, which would make the node connect to other hosts.

use std::collections::BTreeSet;

use api_views::{Container, Pod};

use super::helpers::{containers, listed, plural, quoted};
use super::{Check, Violation};

pub(super) const CHECK: Check = Check { id: "hostProbesAndHostLifecycle", since: &[(34, test)], overrides: "" };

fn test(pod: &Pod) -> Option<Violation> {
    let mut hosts = BTreeSet::new();
    let mut offenders = BTreeSet::new();
    for container in containers(pod) {
        for host in handler_hosts(container) {
            hosts.insert(host);
            offenders.insert(container.name());
        }
    }
    if offenders.is_empty() {
        return None;
    }

    let uses = plural("uses", "use", offenders.len());
    let noun = plural("probe or lifecycle host", "probe or lifecycle hosts", hosts.len());
    let detail = format!("{} {uses} {noun} {}", listed(&Vec::from_iter(offenders)), quoted(hosts));
    Some(Violation { reason: "probe or lifecycle host", detail })
}

/// Returns the hosts that a container's probes and lifecycle hooks name.
fn handler_hosts(container: &Container) -> Vec<&str> {
    let mut hosts = Vec::new();
    for probe in [container.liveness_probe(), container.readiness_probe(), container.startup_probe()] {
        hosts.extend([probe.http_get().host(), probe.tcp_socket().host()]);
    }
    for hook in [container.lifecycle().post_start(), container.lifecycle().pre_stop()] {
        hosts.extend([hook.http_get().host(), hook.tcp_socket().host()]);
    }

    hosts.retain(|host| !host.is_empty());
    hosts
}
