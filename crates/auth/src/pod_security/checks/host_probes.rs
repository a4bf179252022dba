//! Forbids `host` in probes and lifecycle hooks, which would make the node connect to other hosts.

use std::collections::BTreeSet;

use api::kinds::read::text;
use api_json::Value;

use super::helpers::{each, listed, names, plural};
use super::{Check, Violation};

pub(super) const CHECK: Check = Check { id: "hostProbesAndHostLifecycle", since: &[(34, test)], overrides: "" };

const HANDLERS: [&str; 5] =
    ["/livenessProbe", "/readinessProbe", "/startupProbe", "/lifecycle/postStart", "/lifecycle/preStop"];

fn test(pod: &Value) -> Option<Violation> {
    let mut hosts = BTreeSet::new();
    let bad = names(pod, |container| {
        let targets =
            HANDLERS.iter().flat_map(|from| ["httpGet", "tcpSocket"].map(|action| format!("{from}/{action}/host")));
        let targets: Vec<&str> = targets.map(|field| text(container, &field)).filter(|host| !host.is_empty()).collect();
        hosts.extend(targets.iter().copied());
        !targets.is_empty()
    });
    let bad: Vec<&str> = BTreeSet::from_iter(bad).into_iter().collect();
    let (uses, phrases) = (plural("uses", "use", bad.len()), ("probe or lifecycle host", "probe or lifecycle hosts"));
    let word = plural(phrases.0, phrases.1, hosts.len());
    let detail = format!("{} {uses} {word} {}", listed(&bad), each(&hosts));
    (!bad.is_empty()).then_some(Violation { reason: phrases.0, detail })
}
