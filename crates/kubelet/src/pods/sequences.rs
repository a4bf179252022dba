//! Runs the step sequences of a pod's plan, each as its own task. [`crate::steps`] executes the individual steps.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use kubelet_core::StepResult;
use kubelet_core::step::{Outcome, Step, StepSequence};
use tokio::time::{Instant, sleep_until};
use tracing::{Instrument, debug};

use crate::context::KubeletContext;
use crate::pods::pod_worker::{Inner, PodWorker, RunningSequence};
use crate::runtime::runtime_cache::Scope;
use crate::steps::StepExecutor;

/// Repeating probes are aligned once to a multiple of this, so that those within the same second run together.
const GRID: Duration = Duration::from_secs(1);

impl PodWorker {
    /// Starts a step sequence, unless one with the same key is in flight and is not preempted.
    pub fn start(self: Arc<Self>, kubelet: Arc<KubeletContext>, sequence: StepSequence) {
        let worker = self.clone();
        let mut inner = self.inner.lock();
        if !inner.accepts(&sequence) {
            return;
        }

        inner.sequences_started += 1;
        let number = inner.sequences_started;
        let key = sequence.key.clone();
        let deadline = sequence.deadline;
        let task = tokio::spawn(run(worker, kubelet, sequence, number).in_current_span()).abort_handle();

        // Inserting drops and aborts a preempted sequence.
        let plan = inner.plans;
        inner.sequences.insert(key, RunningSequence { number, plan, deadline, sleeping: false, task });
    }
}

impl Inner {
    /// Returns whether a planned sequence may start now.
    fn accepts(&self, sequence: &StepSequence) -> bool {
        // The plan has not seen this sequence's results, so it would repeat a hook. Another sync is already queued.
        if self.finished_since_plan.contains(&sequence.key) {
            return false;
        }

        self.sequences.get(&sequence.key).is_none_or(|running| !keeps_running(running.deadline, sequence.deadline))
    }
}

/// Returns whether a running sequence continues when another with the same key and the deadline `requested` is planned.
fn keeps_running(running: Option<Timestamp>, requested: Option<Timestamp>) -> bool {
    match (running, requested) {
        (_, None) => true,
        (None, Some(_)) => false,
        (Some(running), Some(requested)) => running <= requested,
    }
}

/// Runs a sequence of steps. One with `repeat_after` repeats until a result needs a sync or the worker ends it.
/// `number` tells this run from other runs with the same key.
async fn run(mut worker: Arc<PodWorker>, kubelet: Arc<KubeletContext>, sequence: StepSequence, number: u64) {
    let mut began = Instant::now();
    let mut needs_sync = execute(&worker, &kubelet, &sequence).await;

    while let Some(pause) = sequence.repeat_after {
        if needs_sync || !worker.suspend(&sequence.key, number) {
            break;
        }

        // Hold only a weak reference while sleeping, so that the task ends with its pod.
        let weak_worker = Arc::downgrade(&worker);
        drop(worker);
        sleep_until(clock::tick_after(began + pause - GRID / 2, GRID)).await;

        let Some(live_worker) = weak_worker.upgrade() else { return };
        worker = live_worker;
        if !worker.resume(&sequence.key, number) {
            return;
        }

        began = Instant::now();
        needs_sync = execute(&worker, &kubelet, &sequence).await;
    }

    if worker.finish(&sequence.key, number, needs_sync) {
        kubelet.pods.queue.wake(&worker.uid);
    }
}

/// Executes the steps until one fails. Returns whether the results require a new plan.
async fn execute(worker: &Arc<PodWorker>, kubelet: &Arc<KubeletContext>, sequence: &StepSequence) -> bool {
    let mut steps = StepExecutor::new(kubelet, worker);

    // An empty sequence exists only to cancel another. That one may have changed the runtime already, and the planner
    // waits for its end, so both a relist and a sync are needed.
    let is_cancellation = sequence.steps.is_empty();
    let mut needs_sync = is_cancellation;
    let mut changes_runtime = is_cancellation;

    for step in sequence.steps.iter().cloned() {
        // A hook's result must not reach a plan that has yet to see its container.
        if changes_runtime && matches!(step, Step::RunHook { .. }) {
            // If the runtime is down, planning waits until it recovers.
            let _ = kubelet.runtime.cache.refresh_and_wake(Scope::Pod(&worker.uid), &kubelet.pods.queue).await;
        }

        changes_runtime |= changes_listing(&step);
        let started_at = clock::now();
        let outcome = steps.run(&step).await;
        let failed = matches!(outcome, Outcome::Failed { .. });
        if let Outcome::Failed { message } = &outcome {
            debug!(pod = worker.uid, lane = ?sequence.key, message, "a step failed");
        }

        needs_sync |= worker.push_result(StepResult { step, started_at, finished_at: clock::now(), outcome });
        if failed {
            break;
        }
    }

    if changes_runtime {
        // The next plan must see the effects of these steps. If the runtime is down, planning waits until it recovers.
        let mut changed = kubelet.runtime.cache.refresh(Scope::Pod(&worker.uid)).await.unwrap_or_default();
        needs_sync |= changed.remove(&worker.uid);
        kubelet.pods.queue.wake_each(&changed);
    }

    needs_sync
}

/// Returns whether a step can change the runtime's listing.
fn changes_listing(step: &Step) -> bool {
    !matches!(
        step,
        Step::Probe { .. }
            | Step::RunHook { .. }
            | Step::ReadTerminationMessage { .. }
            | Step::ReadEnvFiles { .. }
            | Step::PrepareVolume(_)
            | Step::PrepareClaims
            | Step::ReleaseClaims
            | Step::PrepareContainer { .. }
            | Step::RemoveVolumes
            | Step::ConfirmDeletion { .. }
            | Step::PullImage { .. }
    )
}

#[cfg(test)]
mod tests {
    use kubelet_core::SequenceKey;

    use super::*;

    #[tokio::test]
    async fn repeating_sequence_sleeps_until_next_run_or_new_plan() {
        let worker = PodWorker { uid: "u".into(), inner: Default::default() };
        let key = SequenceKey::Pod;
        let fly = |plan| {
            let task = tokio::spawn(std::future::pending::<()>()).abort_handle();
            let running = RunningSequence { number: 7, plan, deadline: None, sleeping: false, task };
            worker.inner.lock().sequences.insert(key.clone(), running);
        };
        fly(0);
        assert!(worker.suspend(&key, 7) && worker.resume(&key, 7));
        assert!(!worker.suspend(&key, 6), "another sequence with this key replaced it");
        assert!(worker.suspend(&key, 7));
        assert!(worker.begin_plan().in_flight.is_empty(), "a new plan does not see a sleeping sequence as in flight");
        assert!(!worker.resume(&key, 7));
        fly(1);
        assert_eq!(worker.begin_plan().in_flight.len(), 1, "a running sequence stays in flight");
        assert!(!worker.suspend(&key, 7), "the newer plan did not request it");
    }

    #[tokio::test]
    async fn sequence_that_finishes_during_a_plan_is_not_repeated() {
        let worker = PodWorker { uid: "u".into(), inner: Default::default() };
        let sequence = StepSequence { key: SequenceKey::Pod, steps: Vec::new(), deadline: None, repeat_after: None };
        let task = tokio::spawn(std::future::pending::<()>()).abort_handle();
        let running = RunningSequence { number: 1, plan: 0, deadline: None, sleeping: false, task };
        worker.inner.lock().sequences.insert(SequenceKey::Pod, running);

        worker.begin_plan();
        assert!(worker.finish(&SequenceKey::Pod, 1, false), "another sync follows");
        assert!(!worker.inner.lock().accepts(&sequence));

        worker.begin_plan();
        assert!(worker.inner.lock().accepts(&sequence));
    }

    #[test]
    fn only_an_earlier_deadline_preempts() {
        let at = |second| Some(Timestamp::from_second(second).unwrap());
        for (running, requested, expect) in [
            (None, None, true),
            (at(1), None, true),
            (None, at(1), false),
            (at(1), at(1), true),
            (at(1), at(2), true),
            (at(2), at(1), false),
        ] {
            assert_eq!(keeps_running(running, requested), expect, "{running:?} {requested:?}");
        }
    }
}
