//! Forbids host ports.

use std::collections::BTreeSet;

use api_views::Pod;

use super::helpers::{containers_where, listed, plural};
use super::{Check, Violation};

pub(super) const CHECK: Check = Check { id: "hostPorts", since: &[(0, test)], overrides: "" };

fn test(pod: &Pod) -> Option<Violation> {
    let mut ports = BTreeSet::new();
    let offenders = containers_where(pod, |container| {
        let host_ports: Vec<i64> =
            container.ports().iter().map(|port| port.host_port()).filter(|port| *port != 0).collect();
        ports.extend(host_ports.iter().map(i64::to_string));
        !host_ports.is_empty()
    });
    if offenders.is_empty() {
        return None;
    }

    let uses = plural("uses", "use", offenders.len());
    let noun = plural("hostPort", "hostPorts", ports.len());
    let detail = format!("{} {uses} {noun} {}", listed(&offenders), Vec::from_iter(ports).join(", "));
    Some(Violation { reason: "hostPort", detail })
}
