//! The mutable state of one planning run.

use std::net::IpAddr;
use std::time::Duration;

use api_views::Container;
use jiff::Timestamp;

use super::view::View;
use super::{Input, Plan};
use crate::env::Sources;
use crate::event::PodEvent;
use crate::observed::Sandbox;
use crate::pod_history::{ContainerHistory, PodHistory, RETRY_MAX};
use crate::pod_spec::{Kind, PodContainers};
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

    /// Finishes the run. The plan asks for a checkpoint only if a significant part of the history has changed.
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
    pub(crate) fn remove_steps(&mut self, matches: fn(&Step) -> bool) -> bool {
        let before = self.sequences.len();
        self.sequences.retain(|sequence| !sequence.steps.iter().any(matches));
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

    pub(crate) fn view(&self, kind: Kind, spec: &'a Container) -> View<'a> {
        View::of(&self.input, &self.history, kind, spec)
    }

    /// Returns views of all containers in the spec.
    pub(crate) fn views(&self) -> Vec<View<'a>> {
        self.input.pod.all_containers().map(|(kind, spec)| self.view(kind, spec)).collect()
    }

    /// Returns the latest sandbox.
    pub(crate) fn sandbox(&self) -> Option<&'a Sandbox> {
        self.input.observed.sandboxes.iter().max_by_key(|sandbox| sandbox.attempt)
    }

    /// Returns whether the pod has its own network or needs none.
    pub(crate) fn has_network(&self) -> bool {
        self.input.pod.spec().host_network() || self.input.observed.network.is_some()
    }

    /// Returns the latest sandbox if containers can run in it.
    pub(crate) fn usable_sandbox(&self) -> Option<&'a Sandbox> {
        self.sandbox().filter(|sandbox| sandbox.ready && self.has_network())
    }

    /// Returns the inputs from which variables and volumes are resolved.
    pub(crate) fn sources<'b>(&self, pod_ips: &'b [IpAddr]) -> Sources<'b>
    where
        'a: 'b,
    {
        Sources { pod: self.input.pod, pod_ips, references: self.input.references, node: self.input.node }
    }

    /// Records a failure and starts a backoff.
    pub(crate) fn failed(&mut self, backoff_key: &str, message: &str) {
        self.failed_for(backoff_key, message, RETRY_MAX);
    }

    /// Records a failure and starts a backoff of at most `max_delay`.
    pub(crate) fn failed_for(&mut self, backoff_key: &str, message: &str, max_delay: Duration) {
        let backoff = self.history.step_backoffs.entry(backoff_key.to_owned()).or_default();
        backoff.record_failure(message, self.input.now, max_delay);
    }

    /// Clears a backoff.
    pub(crate) fn succeeded(&mut self, backoff_key: &str) {
        self.history.step_backoffs.remove(backoff_key);
    }

    /// Returns whether a backoff is active. If so, schedules a wake-up for its end.
    pub(crate) fn must_wait(&mut self, backoff_key: &str) -> bool {
        let Some(backoff) = self.history.step_backoffs.get(backoff_key) else { return false };
        let Some(until) = backoff.active_until(self.input.now) else { return false };

        self.wake(until);
        true
    }

    /// Records why a container is waiting. Returns whether to record an Event, which is when the reason is new and
    /// periodically after that.
    pub(crate) fn set_waiting(&mut self, view: &View<'_>, reason: &str, message: String) -> bool {
        let now = self.input.now;
        let waiting = Some((reason.to_owned(), message));
        let history = self.container_history(view.name());

        if history.waiting == waiting
            && let Some(reported_at) = history.reported_at
        {
            let repeat_at = later(reported_at, EVENT_REPEAT_INTERVAL);
            if (reported_at..repeat_at).contains(&now) {
                self.wake(repeat_at);
                return false;
            }
        }

        history.waiting = waiting;
        history.reported_at = Some(now);
        self.wake(later(now, EVENT_REPEAT_INTERVAL));
        true
    }
}

/// Returns the history without the fields that change with every probe result.
fn significant(history: &PodHistory) -> PodHistory {
    let mut history = history.clone();
    for state in history.containers.values_mut().flat_map(|container| container.probes.values_mut()) {
        *state = crate::probe::State { attempt: state.attempt, result: state.result, ..Default::default() };
    }

    history
}
