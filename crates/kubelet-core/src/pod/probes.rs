//! Schedules the probes of a pod's containers and acts on their results. [`crate::probe`] applies the thresholds.

use std::time::Duration;

use api_views::Probe;
use jiff::Timestamp;

use super::launch::pod_ips;
use super::run::PlanRun;
use super::stop::{self, StopRequest};
use super::view::{self, AttemptState, View};
use crate::pod_spec::{Kind, PodContainers, RestartPolicy, defaults};
use crate::probe::{self, Change, ProbeKind, ProbeResult, State};
use crate::step::{Outcome, SequenceKey, Step, StepResult, Target};
use crate::text::{between, later, seconds};

/// A probe that is due within this time runs now, because the previous one started slightly after it was planned.
const SOON: Duration = Duration::from_millis(10);

/// A container younger than this that is not ready is probed again after [`WARM_UP_PERIOD`]. Upstream probes readiness
/// in the syncs that follow a start, so a server that needs a moment to listen does not lose a whole period.
const WARM_UP: Duration = Duration::from_secs(2);

/// Upstream's relist interval, which paces those syncs.
const WARM_UP_PERIOD: Duration = Duration::from_secs(1);

/// Starts the probes that are due and schedules a wake-up for the next.
pub(super) fn schedule(run: &mut PlanRun<'_>) {
    for view in run.views() {
        let AttemptState::Running(started_at) = view.state else { continue };
        for kind in ProbeKind::ALL {
            if let Some(probe) = active_probe(run, &view, kind) {
                schedule_probe(run, &view, kind, probe, started_at);
            }
        }
    }
}

/// Applies a probe's result, unless the probe became obsolete while it ran.
pub(super) fn record(run: &mut PlanRun<'_>, target: &Target, kind: ProbeKind, step_result: &StepResult) {
    let Outcome::Probed(result) = &step_result.outcome else { return };
    let Some((container_kind, spec)) = run.input.pod.container(&target.name) else { return };
    let view = run.view(container_kind, spec);
    let AttemptState::Running(started_at) = view.state else { return };
    let Some(probe) = active_probe(run, &view, kind) else { return };
    if view.attempt() != Some(target.attempt) {
        return;
    }

    let probed_at = step_result.started_at;
    let state = state_of(run, target, kind);
    let change = state.record(kind, probe, result, probed_at);

    // A start in the future means that the clock was set back.
    let age = if started_at <= probed_at { between(started_at, probed_at) } else { Duration::MAX };
    if kind == ProbeKind::Readiness && age < WARM_UP && state.result != Some(true) {
        state.next_at = Some(later(probed_at, WARM_UP_PERIOD));
        // Hardly any server is listening yet, so this failure is not worth a warning.
        if age < WARM_UP_PERIOD && matches!(result, ProbeResult::Failure(_)) {
            return;
        }
    }

    if let Some((reason, text)) = probe::event_for(kind, result) {
        run.event(view.warning(reason, text));
    }
    if change == Change::Restart {
        stop_unhealthy(run, &view, kind, probe);
    }
}

/// Requests the stop of a container that failed its liveness or startup probe.
fn stop_unhealthy(run: &mut PlanRun<'_>, view: &View<'_>, kind: ProbeKind, probe: &Probe) {
    // A hung process may still exit with 0 on SIGTERM, which must not count as a completion.
    let restart = view.policy(run.input.pod) != RestartPolicy::Never;

    let outlook = if restart { ", will be restarted" } else { "" };
    let cause = format!("Container {} failed {} probe{outlook}", view.name(), kind.as_str().to_lowercase());
    let grace_seconds = probe.termination_grace_period_seconds_opt();
    stop::request(run, view, StopRequest { cause: Some(cause), grace_seconds, restart });
}

/// Returns a probe if it should run: the startup probe until it succeeds, then the others. A container that is being
/// stopped is probed only for readiness.
fn active_probe<'a>(run: &PlanRun<'_>, view: &View<'a>, kind: ProbeKind) -> Option<&'a Probe> {
    let probe = kind.of(view.spec)?;
    let is_probed = view.kind == Kind::Main || view.is_sidecar();
    if !is_probed || view.awaits_hook(&run.input, &run.history) {
        return None;
    }

    let is_stopping = view.stopping || run.input.pod.metadata().deletion_timestamp_opt().is_some();
    let has_started = view.spec.startup_probe_opt().is_none()
        || view::result(&run.history, view.name(), ProbeKind::Startup, view.attempt()?) == Some(true);
    let is_active = match kind {
        ProbeKind::Startup => !has_started && !is_stopping,
        ProbeKind::Liveness => has_started && !is_stopping,
        ProbeKind::Readiness => has_started,
    };
    is_active.then_some(probe)
}

/// Returns a probe's state, which starts empty for each attempt.
fn state_of<'a>(run: &'a mut PlanRun<'_>, target: &Target, kind: ProbeKind) -> &'a mut State {
    let state = run.container_history(&target.name).probes.entry(kind).or_default();
    if state.attempt != target.attempt {
        *state = State { attempt: target.attempt, ..State::default() };
    }
    state
}

/// Plans a probe if it is due and not already running. If it is due later, requests a sync for that time.
fn schedule_probe(run: &mut PlanRun<'_>, view: &View<'_>, kind: ProbeKind, probe: &Probe, started_at: Timestamp) {
    let target = view.target();
    let now = run.input.now;
    let state = state_of(run, &target, kind);

    let due = state.due(kind, probe, started_at, now);
    if due > later(now, SOON) {
        return run.wake(due);
    }

    // An unchanged result does not trigger a new plan, so the probe repeats on its own.
    let repeat_after = state.is_settled().then(|| seconds(defaults::probe_period_seconds(probe)));
    let key = SequenceKey::Probe(view.name().to_owned(), kind);
    if run.in_flight(&key) {
        return;
    }

    let check = probe::check(probe, view.spec, pod_ips(run).first().copied());
    let timeout = seconds(defaults::probe_timeout_seconds(probe));
    run.repeat(key, vec![Step::Probe { target, probe_kind: kind, check, timeout }], repeat_after);
}
