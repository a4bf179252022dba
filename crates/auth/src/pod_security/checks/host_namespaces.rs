//! Forbids the host's network, PID and IPC namespaces.

use api::kinds::read::is_true;
use api_json::Value;

use super::{Check, Violation};

pub(super) const CHECK: Check = Check { id: "hostNamespaces", since: &[(0, test)], overrides: "" };

fn test(pod: &Value) -> Option<Violation> {
    let shared =
        ["hostNetwork", "hostPID", "hostIPC"].into_iter().filter(|name| is_true(pod, &format!("/spec/{name}")));
    let shared: Vec<String> = shared.map(|name| format!("{name}=true")).collect();
    (!shared.is_empty()).then(|| Violation { reason: "host namespaces", detail: shared.join(", ") })
}
