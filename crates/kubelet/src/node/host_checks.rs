//! Decides whether the host can run a pod, by trying the operations that every pod needs. See ADR 124.
//!
//! The checks run at start-up, until they pass, after a pod failed to start, and for `mesh check`. They only feed the
//! Ready condition: pods that are already on the node do not wait for them.

mod network;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use api_json::Value;
use container_runtime::{ContainerRuntime, HostProblem, HostReport};
use futures::future::BoxFuture;
use jiff::Timestamp;
use kubelet_core::node::{HostHealth, RuntimeOutage};
use kubelet_core::step::{Outcome, Step, StepResult};
use tokio::sync::{Notify, watch};
use tokio::time::sleep;
use tracing::{info, warn};

use crate::events::Recorder;

/// The bounds of the delay between failing checks. It doubles, because each check writes to containerd's disk.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(16);

/// The minimum interval between checks that pods cause. Most failed starts are the pod's own fault.
const SUSPICION_INTERVAL: Duration = Duration::from_secs(60);

/// Tries everything that a pod needs from this host, and leaves nothing behind. Requires root.
pub fn check_host(runtime: &dyn ContainerRuntime) -> BoxFuture<'_, HostReport> {
    // Boxed, so that it is compiled in this crate (ADR 112).
    Box::pin(async move {
        let (mut report, network) = tokio::join!(runtime.check_host(), network::check());

        report.problems.extend(network.problems);
        report.untested.extend(network.untested);
        report
    })
}

/// The latest result of the host checks, and the triggers of the next.
#[derive(Debug, Default)]
pub struct HostChecks {
    latest: watch::Sender<Option<CheckState>>,
    requested: Notify,
    suspected: Notify,
    has_hung_disk: AtomicBool,
}

#[derive(Debug)]
pub(crate) struct CheckState {
    report: HostReport,
    health: HostHealth,
}

impl HostChecks {
    /// Returns the latest report, or `None` before the first.
    pub fn report(&self) -> Option<HostReport> {
        self.latest.borrow().as_ref().map(|state| state.report.clone())
    }

    /// Runs the checks now, and waits for the next report.
    pub async fn refresh(&self) {
        let mut changes = self.changes();
        self.requested.notify_one();

        // This cannot fail, because `self` holds the sender.
        let _ = changes.changed().await;
    }

    /// Records whether one of the node's disks hangs.
    pub fn set_hung_disk(&self, has_hung_disk: bool) {
        self.has_hung_disk.store(has_hung_disk, Ordering::Relaxed);
    }

    pub(crate) fn has_hung_disk(&self) -> bool {
        self.has_hung_disk.load(Ordering::Relaxed)
    }

    /// Schedules a check if a step failed that the host could be responsible for.
    pub(crate) fn observe(&self, results: &[StepResult]) {
        let failed = results.iter().filter(|result| matches!(result.outcome, Outcome::Failed { .. }));
        for result in failed {
            if let Step::AttachNetwork
            | Step::SetPodResources { .. }
            | Step::RunSandbox { .. }
            | Step::CreateContainer { .. }
            | Step::StartContainer { .. } = result.step
            {
                self.suspected.notify_one();
            }
        }
    }

    pub(crate) fn health(&self) -> HostHealth {
        self.latest.borrow().as_ref().map_or(HostHealth::Unknown, |state| state.health.clone())
    }

    pub(crate) fn changes(&self) -> watch::Receiver<Option<CheckState>> {
        self.latest.subscribe()
    }

    /// Calls `check` whenever a check is due. Never returns.
    async fn follow<F: Future<Output = HostReport>>(&self, check: impl Fn() -> F) {
        let mut retry_delay = RETRY_MIN;
        let mut suspicion_delay = Duration::ZERO;

        loop {
            let report = check().await;
            let has_passed = report.untested.is_empty() && report.blockers().next().is_none();
            let health = next_health(self.health(), &report, clock::now());
            self.latest.send_replace(Some(CheckState { report, health }));

            let due = async {
                if has_passed {
                    retry_delay = RETRY_MIN;
                    sleep(suspicion_delay).await;
                    self.suspected.notified().await;
                    suspicion_delay = SUSPICION_INTERVAL;
                } else {
                    sleep(retry_delay).await;
                    retry_delay = RETRY_MAX.min(retry_delay * 2);
                }
            };
            tokio::select! {
                () = due => {}
                () = self.requested.notified() => {}
            }
        }
    }
}

#[derive(Clone)]
pub(crate) struct Handles {
    pub(crate) name: String,
    pub(crate) host_checks: Arc<HostChecks>,
    pub(crate) runtime: Arc<dyn ContainerRuntime>,
    pub(crate) recorder: Recorder,
    pub(crate) node: watch::Receiver<Option<Arc<Value>>>,
    pub(crate) runtime_outage: watch::Receiver<Option<RuntimeOutage>>,
    /// False on a simulated node.
    pub(crate) uses_host_network: bool,
}

/// Keeps the [`HostChecks`] current, until dropped.
pub(crate) async fn run(handles: Handles) {
    let checks = &handles.host_checks;
    let check = || async {
        let runtime = &*handles.runtime;
        let report = if handles.uses_host_network { check_host(runtime).await } else { runtime.check_host().await };

        log_changes(&checks.report().unwrap_or_default(), &report);
        report
    };

    // containerd may have returned with another configuration.
    let follow_outages = async {
        let mut outage = handles.runtime_outage.clone();
        while outage.wait_for(Option::is_some).await.is_ok() && outage.wait_for(Option::is_none).await.is_ok() {
            checks.requested.notify_one();
        }
    };

    tokio::join!(checks.follow(check), follow_outages, record_events(&handles));
}

/// Returns the host's health after a check. A broken host keeps the time at which it first broke.
fn next_health(previous: HostHealth, report: &HostReport, now: Timestamp) -> HostHealth {
    let problems: Vec<String> = report.blockers().map(ToString::to_string).collect();
    if problems.is_empty() {
        // A timeout proves nothing. A busy node must not lose its pods because of one.
        return if report.untested.is_empty() { HostHealth::Working } else { previous };
    }

    match previous {
        HostHealth::Broken { since, .. } => HostHealth::Broken { problems, since },
        HostHealth::Unknown | HostHealth::Working => HostHealth::Broken { problems, since: now },
    }
}

/// Records an Event for each new problem, until dropped.
async fn record_events(handles: &Handles) {
    let mut changes = handles.host_checks.changes();
    changes.mark_changed();

    // The first checks can finish before the API accepts this node's Events.
    if handles.node.clone().wait_for(Option::is_some).await.is_err() {
        return;
    }

    let mut previous = HostReport::default();
    while changes.changed().await.is_ok() {
        let report = handles.host_checks.report().unwrap_or_default();
        for problem in new_problems(&previous, &report) {
            let reason = if problem.blocks_pods { "HostCheckFailed" } else { "HostFeatureMissing" };
            handles.recorder.node(&handles.name, "Warning", reason, &problem.to_string());
        }
        previous = report;
    }
}

fn new_problems<'a>(previous: &HostReport, report: &'a HostReport) -> impl Iterator<Item = &'a HostProblem> {
    // A message can contain temporary paths, so the fix identifies a problem.
    report.problems.iter().filter(|problem| previous.problems.iter().all(|earlier| earlier.fix != problem.fix))
}

fn log_changes(previous: &HostReport, report: &HostReport) {
    for problem in new_problems(previous, report) {
        if problem.blocks_pods {
            warn!(%problem, "this node cannot run pods");
        } else {
            warn!(%problem, "pods run without a feature of the host");
        }
    }

    if !previous.problems.is_empty() && *report == HostReport::default() {
        info!("the host checks pass again");
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::future::ready;

    use container_runtime::HostPart;
    use tokio::time::{Instant, timeout};

    use super::*;

    fn report(blocks_pods: bool) -> HostReport {
        let problem = HostProblem { part: HostPart::Tun, blocks_pods, message: "no TUN".into(), fix: "load it".into() };
        HostReport { problems: vec![problem], untested: Vec::new() }
    }

    #[test]
    fn only_a_result_changes_the_health() {
        let since = Timestamp::UNIX_EPOCH;
        let broken = HostHealth::Broken { problems: vec!["no TUN; load it".into()], since };
        let timed_out = HostReport { problems: Vec::new(), untested: vec![HostPart::OciRuntime] };

        for previous in [HostHealth::Unknown, HostHealth::Working, broken.clone()] {
            assert_eq!(next_health(previous.clone(), &timed_out, since), previous);
            assert_eq!(next_health(previous.clone(), &report(false), since), HostHealth::Working);
            assert_eq!(next_health(previous, &report(true), since), broken);
        }
        assert_eq!(next_health(broken.clone(), &report(true), Timestamp::MAX), broken);
    }

    #[tokio::test(start_paused = true)]
    async fn retries_until_repaired_and_then_only_after_failed_starts() {
        let checks = HostChecks::default();
        let started = Instant::now();
        let times = RefCell::new(Vec::new());

        // The host is repaired after 40 s, and pods keep failing for 100 s.
        let check = || {
            let second = started.elapsed().as_secs();
            times.borrow_mut().push(second);
            if second < 100 {
                checks.suspected.notify_one();
            }
            ready(report(second < 40))
        };
        timeout(Duration::from_secs(3600), checks.follow(check)).await.unwrap_err();

        assert_eq!(*times.borrow(), [0, 1, 3, 7, 15, 31, 47, 47, 107]);
        assert_eq!(checks.health(), HostHealth::Working);
    }
}
