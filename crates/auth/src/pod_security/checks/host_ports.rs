//! Forbids host ports.

use std::collections::BTreeSet;

use api::kinds::read::items;
use api_json::Value;

use super::helpers::{listed, names, plural};
use super::{Check, Violation};

pub(super) const CHECK: Check = Check { id: "hostPorts", since: &[(0, test)], overrides: "" };

fn test(pod: &Value) -> Option<Violation> {
    let mut ports = BTreeSet::new();
    let bad = names(pod, |container| {
        let taken = items(container, "/ports").iter().filter_map(|port| port.get("hostPort")?.as_i64());
        let taken: Vec<String> = taken.filter(|port| *port != 0).map(|port| port.to_string()).collect();
        let any = !taken.is_empty();
        ports.extend(taken);
        any
    });
    let (uses, word) = (plural("uses", "use", bad.len()), plural("hostPort", "hostPorts", ports.len()));
    let ports: Vec<String> = ports.into_iter().collect();
    let detail = format!("{} {uses} {word} {}", listed(&bad), ports.join(", "));
    (!bad.is_empty()).then_some(Violation { reason: "hostPort", detail })
}
