//! Schedules the probes of a pod's containers. [`crate::probe`] interprets the results.

use std::time::Duration;

use super::launch::pod_ips;
use super::run::PlanRun;
use super::view::{self, AttemptState, View};
use crate::model::Kind;
use crate::probe::{ProbeKind, State, check};
use crate::step::{SequenceKey, Step};
use crate::text::{later, seconds};

/// A probe that is due within this time runs now, because the previous one started slightly after it was planned.
const SOON: Duration = Duration::from_millis(10);

/// Starts the probes that are due and schedules a wake-up for the next.
pub(super) fn schedule(run: &mut PlanRun<'_>) {
    for view in run.views() {
        let probed = view.kind == Kind::Main || view.is_sidecar();
        let AttemptState::Running(since) = view.state else { continue };
        if !probed || view.hook_runs(&run.input, &run.history) {
            continue;
        }
        for probe_kind in active(run, &view) {
            schedule_probe(run, &view, probe_kind, since);
        }
    }
}

/// Returns the active probes: the startup probe until it succeeds, then the others. A terminating pod runs only
/// readiness probes.
fn active(run: &mut PlanRun<'_>, view: &View<'_>) -> Vec<ProbeKind> {
    let attempt = view.attempt().unwrap_or_default();
    let stopping = run.container_history(view.name()).stop.as_ref().is_some_and(|stop| stop.attempt == attempt);
    let ending = run.history.ending.is_some();
    let up = ProbeKind::Startup.of(view.spec).is_none()
        || view::result(&run.history, view.name(), ProbeKind::Startup, attempt) == Some(true);
    let is_active = |probe_kind: &ProbeKind| match probe_kind {
        ProbeKind::Startup => !up && !stopping && !ending,
        ProbeKind::Liveness => up && !stopping && !ending,
        ProbeKind::Readiness => up,
    };
    ProbeKind::ALL.into_iter().filter(is_active).collect()
}

fn schedule_probe(run: &mut PlanRun<'_>, view: &View<'_>, probe_kind: ProbeKind, since: jiff::Timestamp) {
    let Some(probe) = probe_kind.of(view.spec) else { return };
    let (target, now) = (view.target(), run.input.now);
    let state = run.container_history(view.name()).probes.entry(probe_kind).or_default();
    if state.attempt != target.attempt {
        *state = State { attempt: target.attempt, ..State::default() };
    }
    let due = state.due(probe, since, now);
    if due > later(now, SOON) {
        return run.wake(due);
    }
    let is_settled = state.is_settled();
    let key = SequenceKey::Probe(view.name().to_owned(), probe_kind);
    if run.in_flight(&key) {
        return;
    }
    let check = check(probe, view.spec, pod_ips(run).first().copied());
    let steps = vec![Step::Probe { target, probe_kind, check, timeout: seconds(probe.timeout_seconds.max(1)) }];
    // An unchanged result does not trigger a new plan, so the probe repeats on its own.
    let repeat_after = is_settled.then(|| seconds(probe.period_seconds.max(1)));
    run.repeat(key, steps, repeat_after);
}
