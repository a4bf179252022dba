//! The mutable state of one planning run.

use std::time::Duration;

use jiff::Timestamp;

use super::view::View;
use super::{Input, Plan};
use crate::event::PodEvent;
use crate::model::Kind;
use crate::observed::Sandbox;
use crate::pod_history::{ContainerHistory, PodHistory, RETRY_MAX};
use crate::step::{SequenceKey, Step, StepSequence};
use crate::text::later;

/// How often an Event repeats a container's waiting reason. Events expire after an hour, and `kubectl describe` shows
/// the reason nowhere else. Upstream's kubelet reaches the same rate once its burst is used up.
const EVENT_REPEAT_INTERVAL: Duration = Duration::from_secs(300);

/// Accumulates a plan.
#[derive(Debug)]
pub(crate) struct PlanRun<'a> {
    pub(crate) input: Input<'a>,
    pub(crate) history: PodHistory,
    sequences: Vec<StepSequence>,
    events: Vec<PodEvent>,
    wake_at: Option<Timestamp>,
}

impl<'a> PlanRun<'a> {
    pub(crate) fn new(input: &Input<'a>) -> Self {
        Self { input: *input, history: input.history.clone(), sequences: Vec::new(), events: Vec::new(), wake_at: None }
    }

    pub(crate) fn into_plan(self, status: Option<api_json::Value>) -> Plan {
        let persist = significant(&self.history) != significant(self.input.history);
        let finished = self.history.confirmed;
        Plan {
            sequences: self.sequences,
            events: self.events,
            status,
            persist,
            wake_at: self.wake_at,
            finished,
            history: self.history,
        }
    }

    /// Adds a step sequence that never preempts another.
    pub(crate) fn add_steps(&mut self, key: SequenceKey, steps: Vec<Step>) {
        self.repeat(key, steps, None);
    }

    /// Adds a step sequence that runs now and then repeats after the given interval while its result is unchanged.
    pub(crate) fn repeat(&mut self, key: SequenceKey, steps: Vec<Step>, repeat_after: Option<Duration>) {
        if !steps.is_empty() {
            self.sequences.push(StepSequence { key, steps, deadline: None, repeat_after });
        }
    }

    /// Removes the sequences that contain a matching step. Returns whether there were any.
    pub(crate) fn remove_steps(&mut self, is: fn(&Step) -> bool) -> bool {
        let before = self.sequences.len();
        self.sequences.retain(|sequence| !sequence.steps.iter().any(is));
        self.sequences.len() < before
    }

    /// Adds a step sequence that preempts one with a later deadline.
    pub(crate) fn urgent(&mut self, key: SequenceKey, steps: Vec<Step>, deadline: Timestamp) {
        self.sequences.push(StepSequence { key, steps, deadline: Some(deadline), repeat_after: None });
    }

    pub(crate) fn event(&mut self, event: PodEvent) {
        self.events.push(event);
    }

    /// Schedules the next plan for `at` at the latest.
    pub(crate) fn wake(&mut self, at: Timestamp) {
        self.wake_at = Some(self.wake_at.map_or(at, |old| old.min(at)));
    }

    pub(crate) fn in_flight(&self, key: &SequenceKey) -> bool {
        self.input.in_flight.contains(key)
    }

    /// Returns whether a sequence is in flight or part of this plan.
    pub(crate) fn is_busy(&self, key: &SequenceKey) -> bool {
        self.in_flight(key) || self.sequences.iter().any(|sequence| sequence.key == *key)
    }

    /// Returns whether the init containers have completed in the latest sandbox.
    pub(crate) fn is_initialized(&self, views: &[View<'_>]) -> bool {
        let Some(sandbox) = self.sandbox() else { return false };
        self.history.initialized == Some(sandbox.attempt)
            || views.iter().any(|view| view.kind == Kind::Main && view.is_in(sandbox))
    }

    pub(crate) fn container_history(&mut self, container: &str) -> &mut ContainerHistory {
        self.history.containers.entry(container.to_owned()).or_default()
    }

    pub(crate) fn view(&self, kind: Kind, spec: &'a crate::model::Container) -> View<'a> {
        View::of(&self.input, &self.history, kind, spec)
    }

    /// Returns views of all containers in the spec.
    pub(crate) fn views(&self) -> Vec<View<'a>> {
        self.input.pod.all_containers().map(|(kind, spec)| self.view(kind, spec)).collect()
    }

    /// Returns the latest sandbox.
    pub(crate) fn sandbox(&self) -> Option<&'a Sandbox> {
        self.input.observed.sandboxes.iter().max_by_key(|one| one.attempt)
    }

    /// Records a failure and starts a backoff.
    pub(crate) fn failed(&mut self, what: &str, message: &str) {
        self.failed_for(what, message, RETRY_MAX);
    }

    /// Records a failure and starts a backoff of at most `max_delay`.
    pub(crate) fn failed_for(&mut self, what: &str, message: &str, max_delay: Duration) {
        self.history.step_backoffs.entry(what.to_owned()).or_default().record_failure(
            message,
            self.input.now,
            max_delay,
        );
    }

    /// Clears a backoff.
    pub(crate) fn succeeded(&mut self, what: &str) {
        self.history.step_backoffs.remove(what);
    }

    /// Returns whether `what` is in backoff. If so, schedules a wake-up for its end.
    pub(crate) fn must_wait(&mut self, what: &str) -> bool {
        let until =
            self.history.step_backoffs.get(what).and_then(|old| old.until).filter(|until| *until > self.input.now);
        if let Some(until) = until {
            self.wake(until);
        }
        until.is_some()
    }

    /// Records why a container is waiting. Returns whether to record an Event, which is when the reason is new and
    /// periodically after that.
    pub(crate) fn set_waiting(&mut self, view: &View<'_>, reason: &str, message: String) -> bool {
        let (new, now) = (Some((reason.to_owned(), message)), self.input.now);
        let history = self.container_history(view.name());
        let reported_at = history.reported_at.filter(|at| history.waiting == new && *at <= now);
        let (report, since) = match reported_at {
            Some(at) if later(at, EVENT_REPEAT_INTERVAL) > now => (false, at),
            _ => (true, now),
        };
        (history.waiting, history.reported_at) = (new, Some(since));
        self.wake(later(since, EVENT_REPEAT_INTERVAL));
        report
    }
}

/// Returns the history without the fields that change with every probe result.
fn significant(history: &PodHistory) -> PodHistory {
    let mut history = history.clone();
    for state in history.containers.values_mut().flat_map(|one| one.probes.values_mut()) {
        *state = crate::probe::State { attempt: state.attempt, result: state.result, ..Default::default() };
    }
    history
}
