//! Forbids the host's network, PID and IPC namespaces.

use api_views::Pod;

use super::{Check, Violation};

pub(super) const CHECK: Check = Check { id: "hostNamespaces", since: &[(0, test)], overrides: "" };

fn test(pod: &Pod) -> Option<Violation> {
    let mut shared = Vec::new();
    if pod.spec().host_network() {
        shared.push("hostNetwork=true");
    }
    if pod.spec().host_pid() {
        shared.push("hostPID=true");
    }
    if pod.spec().host_ipc() {
        shared.push("hostIPC=true");
    }

    if shared.is_empty() {
        return None;
    }
    Some(Violation { reason: "host namespaces", detail: shared.join(", ") })
}
