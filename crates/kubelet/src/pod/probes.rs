//! Schedules the probes of a pod's containers. [`crate::probe`] interprets the results.

use std::time::Duration;

use super::{
    launch::pod_ips,
    run::Run,
    view::{self, Now, View},
};
use crate::{
    model::Kind,
    probe::{Sort, State, check},
    step::{LaneKey, Step},
    text::{later, seconds},
};

/// A probe that is due within this time runs now, because the previous one started slightly after it was planned.
const SOON: Duration = Duration::from_millis(10);

/// Starts the probes that are due and schedules a wake-up for the next.
pub(super) fn schedule(run: &mut Run<'_>) {
    for view in run.views() {
        let probed = view.kind == Kind::Main || view.is_sidecar();
        let Now::Running(since) = view.now else { continue };
        if !probed || view.hook_runs(&run.input, &run.history) {
            continue;
        }
        for sort in active(run, &view) {
            one(run, &view, sort, since);
        }
    }
}

/// Returns the active probes: the startup probe until it succeeds, then the others. A terminating pod runs only
/// readiness probes.
fn active(run: &mut Run<'_>, view: &View<'_>) -> Vec<Sort> {
    let attempt = view.attempt().unwrap_or_default();
    let stopping = run.of(view.name()).stop.as_ref().is_some_and(|stop| stop.attempt == attempt);
    let ending = run.history.ending.is_some();
    let up = Sort::Startup.of(view.spec).is_none()
        || view::result(&run.history, view.name(), Sort::Startup, attempt) == Some(true);
    let wanted = |sort: &Sort| match sort {
        Sort::Startup => !up && !stopping && !ending,
        Sort::Liveness => up && !stopping && !ending,
        Sort::Readiness => up,
    };
    Sort::ALL.into_iter().filter(wanted).collect()
}

fn one(run: &mut Run<'_>, view: &View<'_>, sort: Sort, since: jiff::Timestamp) {
    let Some(probe) = sort.of(view.spec) else { return };
    let (target, now) = (view.target(), run.input.now);
    let state = run.of(view.name()).probes.entry(sort).or_default();
    if state.attempt != target.attempt {
        *state = State { attempt: target.attempt, ..State::default() };
    }
    let due = state.due(probe, since, now);
    if due > later(now, SOON) {
        return run.wake(due);
    }
    let is_settled = state.is_settled();
    let key = LaneKey::Probe(view.name().to_owned(), sort);
    if run.in_flight(&key) {
        return;
    }
    let check = check(probe, view.spec, pod_ips(run).first().copied());
    let steps = vec![Step::Probe { target, sort, check, timeout: seconds(probe.timeout_seconds.max(1)) }];
    // An unchanged result does not trigger a new plan, so the probe repeats on its own.
    let again = is_settled.then(|| seconds(probe.period_seconds.max(1)));
    run.repeat(key, steps, again);
}
