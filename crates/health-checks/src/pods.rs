//! Checks of what pods depend on: the data plane, the overlay network, DNS and containerd.

use admin_protocol::status::DataplaneStatus::{Down, Up};
use admin_protocol::status::Status;

use super::diagnostics::Diagnostics;
use super::{Check, CheckResult, Limits, fail, high, ok, warn};

/// Thresholds for a DNS query, in microseconds. It is served from memory over loopback.
const DNS_LIMITS: Limits = Limits { warning: 50_000, failure: 2_000_000 };

/// The checks, in output order.
pub(super) const CHECKS: &[Check<Diagnostics>] = &[
    Check { name: "dataplane", evaluate: |diagnostics| dataplane(&diagnostics.status) },
    Check { name: "firewall", evaluate: |diagnostics| diagnostics.firewall.as_ref()?.evaluate() },
    Check { name: "paths", evaluate: paths },
    Check { name: "dns", evaluate: dns },
    Check { name: "containerd", evaluate: containerd },
];

fn dataplane(status: &Status) -> Option<CheckResult> {
    let state = match status.dataplane.as_ref()? {
        Up(state) => state,
        Down(why) => {
            let fix = "mesh restarts it within seconds; if it keeps exiting, read its log (start it by hand with `mesh \
             dataplane`, or resume a stopped process with `kill -CONT`)";
            return fail(format!("not responding: {why}"), fix);
        }
    };

    let message = format!(
        "up for {}, {} Services",
        cli_common::text::age(state.uptime_seconds.try_into().unwrap_or(i64::MAX)),
        state.services
    );
    match (state.fed, state.errors.as_slice()) {
        (_, [error, ..]) => fail(
            format!("{message}; {error}"),
            "run `mesh check --pre` to find missing kernel features, and read the data plane's log",
        ),
        (false, []) => warn(
            format!("{message}; not receiving updates"),
            "it keeps forwarding with its last known state; restart mesh if this persists",
        ),
        (true, []) => ok(message),
    }
}

fn paths(diagnostics: &Diagnostics) -> Option<CheckResult> {
    let probed: Vec<_> = diagnostics.peers.iter().filter_map(|peer| Some((peer, peer.pods.as_ref()?))).collect();
    if probed.is_empty() {
        return None;
    }

    let unreachable: Vec<_> =
        probed.iter().filter(|(_, pods)| pods.is_err()).map(|(peer, _)| peer.name.as_str()).collect();
    let slowest = probed.iter().filter_map(|(_, pods)| pods.as_ref().ok()).max().copied().unwrap_or(0);
    let message =
        format!("{} of {} nodes reachable over the pod network", probed.len() - unreachable.len(), probed.len());

    if unreachable.is_empty() {
        return ok(format!("{message}, slowest in {:.1} ms", slowest as f64 / 1000.0));
    }

    let fix = "check that `mesh dataplane` is running on those nodes and that UDP port 7444 is open in both directions; \
     test with `mesh ping NODE`";
    fail(format!("{message}; unreachable: {}", unreachable.join(", ")), fix)
}

fn dns(diagnostics: &Diagnostics) -> Option<CheckResult> {
    let fix = "the data plane serves DNS: see the dataplane check, and make sure that the firewall allows port 53 \
     and port 10053 of the cluster DNS address";

    // The node's own query passes a firewall that blocks those of pods. The health monitor tests that path.
    let mut problems = diagnostics.problems.iter().flatten();
    if let Some(problem) = problems.find(|problem| problem.name == "dns" && problem.node == diagnostics.status.name) {
        return fail(problem.message.clone(), problem.suggested_fix.clone());
    }

    match diagnostics.dns.as_ref()? {
        Ok(micros) => high(*micros, DNS_LIMITS, format!("resolved in {:.1} ms", *micros as f64 / 1000.0), fix),
        Err(why) => fail(format!("cannot resolve kubernetes.default: {why}"), fix),
    }
}

fn containerd(diagnostics: &Diagnostics) -> Option<CheckResult> {
    match diagnostics.containerd.as_ref()? {
        Ok(version) => ok(version.clone()),
        Err(why) => containerd_down(why),
    }
}

fn containerd_down(why: &str) -> Option<CheckResult> {
    let fix = "run `systemctl start containerd`; mesh reconnects automatically, and containers keep running";
    fail(format!("not responding: {why}"), fix)
}
