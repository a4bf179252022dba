//! Turns the kubelet's host checks into results, so that `mesh check` agrees with the Node's Ready condition.

use container_types::{HostPart, HostProblem, HostReport};
use health_types::host::CHECK_NAMES;

use super::packages::native;
use super::{CheckResult, Finding, fail, ok, warn};

/// Returns a finding for each part that was tried.
pub(super) fn findings(report: &HostReport) -> impl Iterator<Item = Finding> {
    CHECK_NAMES.into_iter().filter_map(|(part, name)| Some(Finding { name, result: evaluate(report, part)? }))
}

/// Returns the result for one part, or `None` if it was not tried.
pub fn evaluate(report: &HostReport, part: HostPart) -> Option<CheckResult> {
    if report.untested.contains(&part) {
        return None;
    }

    let problems: Vec<&HostProblem> = report.problems.iter().filter(|problem| problem.part == part).collect();
    if problems.is_empty() {
        return ok(match part {
            HostPart::Cgroups => "the memory, cpu and pids controllers work",
            HostPart::Nftables => "the kernel accepts the nftables rules",
            HostPart::Veth => "pod networks can be created",
            HostPart::Tun => "/dev/net/tun is available",
            HostPart::Snapshotter => "the snapshotter works",
            HostPart::OciRuntime => "the default runtime is available",
        });
    }

    let messages: Vec<&str> = problems.iter().map(|problem| problem.message.as_str()).collect();
    let fixes: Vec<&str> = problems.iter().map(|problem| problem.fix.as_str()).collect();
    let grade = if problems.iter().any(|problem| problem.blocks_pods) { fail } else { warn };
    grade(messages.join("; "), native(fixes.join("; ")))
}
