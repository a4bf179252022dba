//! Runs the step sequences of a pod's plan, each as its own task. [`super::steps`] executes the individual steps.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use kubelet::StepResult;
use kubelet::step::{Lane, Outcome, Step};
use tokio::time::{Instant, sleep_until};
use tracing::debug;

use super::cache::Scope;
use super::context::KubeletContext;
use super::steps::Steps;
use super::worker::{PodWorker, Running};

/// Repeating probes are aligned once to a multiple of this, so that those within the same second run together.
const GRID: Duration = Duration::from_secs(1);

impl PodWorker {
    /// Starts a step sequence, unless one with the same key is in flight and is not preempted.
    pub fn start(self: Arc<Self>, kubelet: Arc<KubeletContext>, lane: Lane) {
        let worker = self.clone();
        let mut inner = self.inner.lock();
        if let Some(running) = inner.lanes.get(&lane.key)
            && stays(running.deadline, lane.deadline)
        {
            return;
        }
        inner.lanes_started += 1;
        let number = inner.lanes_started;
        let (key, deadline) = (lane.key.clone(), lane.deadline);
        let task = tokio::spawn(run(worker, kubelet, lane, number)).abort_handle();
        // Inserting drops and aborts a preempted sequence.
        let plan = inner.plans;
        inner.lanes.insert(key, Running { number, plan, deadline, rests: false, task });
    }
}

/// Returns whether a running sequence continues when another with the same key and the deadline `requested` is planned.
fn stays(running: Option<Timestamp>, wanted: Option<Timestamp>) -> bool {
    match (running, wanted) {
        (_, None) => true,
        (None, Some(_)) => false,
        (Some(running), Some(wanted)) => running <= wanted,
    }
}

async fn run(mut worker: Arc<PodWorker>, kubelet: Arc<KubeletContext>, lane: Lane, number: u64) {
    let mut began = Instant::now();
    let mut brought_news = carry_out(&worker, &kubelet, &lane).await;
    while let Some(pause) = lane.again.filter(|_| !brought_news && worker.rest(&lane.key, number)) {
        // Hold only a weak reference while sleeping, so that the task ends with its pod.
        let waiting = Arc::downgrade(&worker);
        drop(worker);
        sleep_until(clock::tick_after(began + pause - GRID / 2, GRID)).await;
        let Some(back) = waiting.upgrade() else { return };
        worker = back;
        if !worker.resume(&lane.key, number) {
            return;
        }
        began = Instant::now();
        brought_news = carry_out(&worker, &kubelet, &lane).await;
    }
    if worker.end(&lane.key, number, brought_news) {
        kubelet.wake(&worker.uid);
    }
}

/// Executes the steps. Returns whether the results require a new plan.
async fn carry_out(worker: &Arc<PodWorker>, kubelet: &Arc<KubeletContext>, lane: &Lane) -> bool {
    let mut steps = Steps::new(kubelet, worker);
    let (mut brought_news, mut changes_runtime) = (false, false);
    for step in lane.steps.iter().cloned() {
        changes_runtime |= changes(&step);
        let started_at = clock::now();
        let outcome = steps.run(&step).await;
        let failed = matches!(outcome, Outcome::Failed { .. });
        if let Outcome::Failed { message } = &outcome {
            debug!(pod = worker.uid, lane = ?lane.key, message, "a step failed");
        }
        brought_news |= worker.note(StepResult { step, started_at, finished_at: clock::now(), outcome });
        if failed {
            break;
        }
    }
    if changes_runtime {
        // The next plan must see the effects of these steps. If the runtime is down, planning waits until it recovers.
        let mut changed = kubelet.cache.refresh(Scope::Pod(&worker.uid)).await.unwrap_or_default();
        brought_news |= changed.remove(&worker.uid);
        changed.iter().for_each(|other| kubelet.wake(other));
    }
    brought_news
}

/// Returns whether a step can change the runtime's listing.
fn changes(step: &Step) -> bool {
    !matches!(
        step,
        Step::Probe { .. }
            | Step::RunHook { .. }
            | Step::ReadTerminationMessage { .. }
            | Step::ReadEnvFiles { .. }
            | Step::PrepareVolumes(_)
            | Step::PrepareClaims
            | Step::ReleaseClaims
            | Step::PrepareContainer { .. }
            | Step::RemoveVolumes
            | Step::Confirm { .. }
            | Step::PullImage { .. }
    )
}

#[cfg(test)]
mod tests {
    use kubelet::LaneKey;

    use super::*;

    #[tokio::test]
    async fn repeating_sequence_sleeps_until_next_run_or_new_plan() {
        let worker = PodWorker { uid: "u".into(), inner: Default::default() };
        let key = LaneKey::Pod;
        let fly = |plan| {
            let task = tokio::spawn(std::future::pending::<()>()).abort_handle();
            let running = Running { number: 7, plan, deadline: None, rests: false, task };
            worker.inner.lock().lanes.insert(key.clone(), running);
        };
        fly(0);
        assert!(worker.rest(&key, 7) && worker.resume(&key, 7));
        assert!(!worker.rest(&key, 6), "another sequence with this key replaced it");
        assert!(worker.rest(&key, 7));
        assert!(worker.memory().2.is_empty(), "a new plan does not see a sleeping sequence as in flight");
        assert!(!worker.resume(&key, 7));
        fly(1);
        assert_eq!(worker.memory().2.len(), 1, "a running sequence stays in flight");
        assert!(!worker.rest(&key, 7), "the newer plan did not request it");
    }

    #[test]
    fn only_an_earlier_deadline_preempts() {
        let at = |second| Some(Timestamp::from_second(second).unwrap());
        for (running, wanted, expect) in [
            (None, None, true),
            (at(1), None, true),
            (None, at(1), false),
            (at(1), at(1), true),
            (at(1), at(2), true),
            (at(2), at(1), false),
        ] {
            assert_eq!(stays(running, wanted), expect, "{running:?} {wanted:?}");
        }
    }
}
