//! Forbids `host` in probes and lifecycle hooks, which would make the node connect to other hosts.

use std::collections::BTreeSet;

use api::kinds::read::text;
use serde_json::Value;

use super::{
    Check, Violation,
    words::{each, listed, names, plural},
};

pub(super) const CHECK: Check = Check { id: "hostProbesAndHostLifecycle", since: &[(34, test)], instead_of: "" };

const ASKING: [&str; 5] =
    ["/livenessProbe", "/readinessProbe", "/startupProbe", "/lifecycle/postStart", "/lifecycle/preStop"];

fn test(pod: &Value) -> Option<Violation> {
    let mut hosts = BTreeSet::new();
    let bad = names(pod, |container| {
        let asked = ASKING.iter().flat_map(|from| ["httpGet", "tcpSocket"].map(|way| format!("{from}/{way}/host")));
        let asked: Vec<&str> = asked.map(|field| text(container, &field)).filter(|host| !host.is_empty()).collect();
        hosts.extend(asked.iter().copied());
        !asked.is_empty()
    });
    let bad: Vec<&str> = BTreeSet::from_iter(bad).into_iter().collect();
    let (uses, words) = (plural("uses", "use", bad.len()), ("probe or lifecycle host", "probe or lifecycle hosts"));
    let word = plural(words.0, words.1, hosts.len());
    let detail = format!("{} {uses} {word} {}", listed(&bad), each(&hosts));
    (!bad.is_empty()).then_some(Violation { reason: words.0, detail })
}
