//! Joins a container's spec with its observed state.

use api_views::{Container, ContainerRestartRule, ContainerStatus, Pod, PodStatus};
use jiff::Timestamp;

use super::Input;
use crate::PodHistory;
use crate::event::PodEvent;
use crate::observed::{self, ContainerState, Exit};
use crate::pod_spec::{Kind, RestartPolicy, defaults, is_sidecar, restart_rule};
use crate::probe::ProbeKind;
use crate::resize::applied::{self, ResizeAction};
use crate::status::reported;
use crate::step::{SequenceKey, Target};

/// The label that records the image from the spec. If the spec's image changes, the container is replaced.
pub(super) const IMAGE_LABEL: &str = "mesh/image";

/// The exit code for an unobserved exit, as in containerd.
pub(crate) const EXIT_UNOBSERVED: i32 = 255;

/// The exit code for a container that has disappeared, as upstream.
pub(crate) const EXIT_LOST: i32 = 137;

/// The state of a container's latest attempt.
#[derive(Clone, Copy, Debug)]
pub(crate) enum AttemptState<'a> {
    /// No attempt was ever created.
    Absent,
    /// An attempt existed but has disappeared.
    Lost,
    /// Created but not started.
    Created,
    /// Running since the given time.
    Running(Timestamp),
    /// Exited, but the termination message has not been read. It still counts as running elsewhere.
    Reading(&'a Exit),
    /// Exited.
    Exited(&'a Exit),
}

/// A container's spec together with its observed state.
#[derive(Clone, Copy, Debug)]
pub(crate) struct View<'a> {
    pub(crate) kind: Kind,
    pub(crate) spec: &'a Container,
    pub(crate) newest: Option<&'a observed::Container>,
    /// The latest exited attempt before `newest`.
    pub(crate) previous: Option<(&'a observed::Container, &'a Exit)>,
    pub(crate) state: AttemptState<'a>,
    /// The status that the previous plan computed, or else the one that the API has.
    pub(crate) reported: Option<&'a ContainerStatus>,
    /// Whether the kubelet has begun to stop the attempt.
    pub(crate) stopping: bool,
    /// Whether the attempt was stopped in order to restart it, so that its exit code does not matter.
    pub(crate) must_restart: bool,
    /// Whether the attempt was stopped because the spec changed.
    pub(crate) replaced: bool,
    /// The first attempt after the last restart of all containers.
    since: u32,
    /// Whether all containers are about to restart.
    pub(crate) restarting: bool,
}

impl<'a> View<'a> {
    /// Combines a container's spec, its attempts in the runtime and its history. An attempt is one run of the
    /// container: each restart creates the next.
    pub(crate) fn of(input: &Input<'a>, history: &PodHistory, kind: Kind, spec: &'a Container) -> Self {
        let container_history = history.containers.get(spec.name());
        let since = container_history.map_or(0, |recorded| recorded.since);
        let attempts = container_history.map_or(0, |recorded| recorded.attempts);

        // If the latest attempt was removed, an earlier one must not take its place.
        let latest = since.max(attempts.saturating_sub(1));
        let containers = input.observed.containers.iter().filter(|container| container.name == spec.name());
        let newest = containers
            .clone()
            .filter(|container| container.attempt >= latest)
            .max_by_key(|container| container.attempt);
        let previous = containers
            .filter(|container| newest.is_none_or(|newest| container.attempt < newest.attempt))
            .filter_map(|container| match &container.state {
                ContainerState::Exited(exit) => Some((container, exit)),
                _ => None,
            })
            .max_by_key(|(container, _)| container.attempt);

        let attempt = newest.map_or(latest, |container| container.attempt);
        let has_message = container_history.is_some_and(|recorded| recorded.messages.contains_key(&attempt));
        let state = match newest.map(|container| &container.state) {
            None if attempts > since => AttemptState::Lost,
            None => AttemptState::Absent,
            Some(ContainerState::Created) => AttemptState::Created,
            Some(ContainerState::Running { started_at, .. }) => AttemptState::Running(*started_at),
            Some(ContainerState::Exited(exit)) if has_message || exit.message.is_some() => AttemptState::Exited(exit),
            Some(ContainerState::Exited(exit)) => AttemptState::Reading(exit),
        };

        let stop = container_history.and_then(|recorded| recorded.stop.as_ref()).filter(|stop| stop.attempt == attempt);
        let replaced =
            stop.is_some() && newest.is_some_and(|container| needs_replacement(input.pod, history, container, spec));
        let status = input.history.last_status.as_ref().map_or(input.pod.status(), PodStatus::of);

        Self {
            kind,
            spec,
            newest,
            previous,
            state,
            reported: reported::container(status, kind, spec.name()),
            stopping: container_history.is_some_and(|recorded| recorded.killing_reported == Some(attempt)),
            must_restart: replaced || stop.is_some_and(|stop| stop.restart),
            replaced,
            since,
            restarting: history.restarting && history.ending.is_none(),
        }
    }

    /// Returns the key of the sequences that start and stop the container.
    pub(crate) fn key(&self) -> SequenceKey {
        SequenceKey::Container(self.spec.name().to_owned())
    }

    pub(crate) fn is_running(&self) -> bool {
        matches!(self.state, AttemptState::Running(_))
    }

    /// Returns whether this is an init container that runs to completion.
    pub(crate) fn is_regular_init(&self) -> bool {
        self.kind == Kind::Init && !is_sidecar(self.spec)
    }

    /// Returns the container's restart policy, or else the pod's.
    pub(crate) fn policy(&self, pod: &Pod) -> RestartPolicy {
        RestartPolicy::of_container(self.spec).unwrap_or_else(|| defaults::restart_policy(pod))
    }

    pub(crate) fn name(&self) -> &'a str {
        self.spec.name()
    }

    pub(crate) fn is_sidecar(&self) -> bool {
        self.kind == Kind::Init && is_sidecar(self.spec)
    }

    /// Creates an informational Event about the container.
    pub(crate) fn normal(&self, reason: &'static str, message: String) -> PodEvent {
        PodEvent::normal(reason, message).for_container(self.kind, self.name())
    }

    /// Creates a warning about the container.
    pub(crate) fn warning(&self, reason: &'static str, message: String) -> PodEvent {
        PodEvent::warning(reason, message).for_container(self.kind, self.name())
    }

    /// Returns the latest attempt number.
    pub(crate) fn attempt(&self) -> Option<u32> {
        self.newest.map(|container| container.attempt)
    }

    pub(crate) fn target(&self) -> Target {
        let id = self.newest.map(|container| container.id.clone());
        Target { name: self.spec.name().to_owned(), attempt: self.attempt().unwrap_or_default(), id }
    }

    pub(crate) fn is_in(&self, sandbox: &observed::Sandbox) -> bool {
        self.newest.is_some_and(|container| container.sandbox == sandbox.id)
    }

    /// Returns when the container started, if it is running or its termination message is being read.
    pub(crate) fn running_since(&self) -> Option<Timestamp> {
        match self.state {
            AttemptState::Running(since) => Some(since),
            AttemptState::Reading(exit) => Some(exit.started_at),
            _ => None,
        }
    }

    /// Returns how the latest attempt gets the allocated resources, or `None` if it has them.
    pub(crate) fn resize_action(&self, input: &Input<'_>, history: &PodHistory) -> Option<ResizeAction> {
        applied::action(input.pod, history, self.newest?, self.spec)
    }

    /// Returns the exit code, if the container has exited.
    pub(crate) fn exit_code(&self) -> Option<i32> {
        match self.state {
            AttemptState::Exited(exit) => Some(exit.code.unwrap_or(EXIT_UNOBSERVED)),
            // A container that is pruned after it exited keeps its result.
            AttemptState::Lost => {
                let exit = self.reported.and_then(reported::exit);
                Some(exit.and_then(|exit| exit.exit_code().try_into().ok()).unwrap_or(EXIT_LOST))
            }
            _ => None,
        }
    }

    /// Returns whether the container restarts after exiting with `code`.
    pub(crate) fn restarts(&self, pod: &Pod, code: i32) -> bool {
        if self.kind == Kind::Ephemeral {
            return false;
        }
        if self.is_sidecar() || self.must_restart || self.restarting || self.rule(code).is_some() {
            return true;
        }

        match self.policy(pod) {
            RestartPolicy::Never => false,
            RestartPolicy::OnFailure => code != 0,
            RestartPolicy::Always => self.kind == Kind::Main || code != 0,
        }
    }

    /// Returns the first restart rule that matches `code`.
    fn rule(&self, code: i32) -> Option<&'a ContainerRestartRule> {
        self.spec.restart_policy_rules().iter().find(|rule| restart_rule::matches(rule, code))
    }

    /// Returns whether this exit triggers a restart of all containers.
    pub(crate) fn restarts_all(&self, exit: &Exit) -> bool {
        self.rule(exit.code.unwrap_or(EXIT_UNOBSERVED)).is_some_and(restart_rule::restarts_all)
    }

    /// Returns whether an earlier attempt was stopped because another container triggered a restart of all.
    pub(crate) fn was_restarted_by_other(&self, container: &observed::Container, exit: &Exit) -> bool {
        container.attempt < self.since && !self.restarts_all(exit)
    }

    /// Returns whether a restart of all containers ended an earlier attempt.
    pub(crate) fn was_restarted_with_all(&self) -> bool {
        self.since > 0
    }

    /// Returns whether the startup probe has succeeded and the postStart hook has finished.
    pub(crate) fn started(&self, input: &Input<'_>, history: &PodHistory) -> bool {
        self.running_since().is_some() && self.passes(ProbeKind::Startup, history) && !self.awaits_hook(input, history)
    }

    /// Returns whether the latest attempt passes a probe. A container without the probe always does.
    fn passes(&self, kind: ProbeKind, history: &PodHistory) -> bool {
        if kind.of(self.spec).is_none() {
            return true;
        }

        self.attempt().is_some_and(|attempt| result(history, self.name(), kind, attempt) == Some(true))
    }

    /// Returns whether the postStart hook is running, or the attempt is being stopped before the hook succeeded.
    pub(crate) fn awaits_hook(&self, input: &Input<'_>, history: &PodHistory) -> bool {
        if self.spec.lifecycle().post_start_opt().is_none() || self.running_since().is_none() {
            return false;
        }

        let succeeded =
            history.containers.get(self.name()).is_some_and(|history| history.started_hook == self.attempt());
        !succeeded && (self.stopping || input.in_flight.contains(&self.key()))
    }

    /// Returns whether the container is ready.
    pub(crate) fn ready(&self, input: &Input<'_>, history: &PodHistory) -> bool {
        if self.is_regular_init() {
            return self.exit_code() == Some(0);
        }

        self.kind != Kind::Ephemeral && self.passes(ProbeKind::Readiness, history) && self.started(input, history)
    }
}

/// Returns whether a spec change requires a new container.
pub(crate) fn needs_replacement(
    pod: &Pod,
    history: &PodHistory,
    container: &observed::Container,
    spec: &Container,
) -> bool {
    has_other_image(container, spec)
        || (!spec.resize_policy().is_empty()
            && applied::action(pod, history, container, spec) == Some(ResizeAction::Restart))
}

/// Returns whether the spec's image differs from the container's.
pub(crate) fn has_other_image(container: &observed::Container, spec: &Container) -> bool {
    container.labels.get(IMAGE_LABEL).is_some_and(|image| *image != spec.image())
}

/// Returns the current result of a probe for an attempt.
pub(crate) fn result(history: &PodHistory, name: &str, probe_kind: ProbeKind, attempt: u32) -> Option<bool> {
    let state = history.containers.get(name)?.probes.get(&probe_kind)?;
    if state.attempt == attempt { state.result } else { None }
}
