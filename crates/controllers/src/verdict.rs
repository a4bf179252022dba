//! Answers "is my application up?" with one verdict for each workload (ADR 140).
//!
//! Verdicts reach chat rooms and logs. Their messages are therefore built from names and numbers, and never quote the
//! output of a container, a probe, a registry or an admission webhook.

mod containers;
mod context;
mod hosts;
mod pods;
mod references;
mod routes;
mod services;
pub mod sockets;
#[cfg(test)]
mod tests;
mod types;
mod volumes;
mod workloads;

use std::collections::{BTreeMap, BTreeSet};

use api::kinds::node::NODE;
use api::meta;
use api_views::Pod;
use jiff::{SignedDuration, Timestamp};

use self::context::Context;
use self::pods::PodState;
use self::services::Exposure;
pub use self::services::{ServiceIndex, target_port};
pub use self::types::{Cause, HostFault, Layer, Observations, RouteFault, State, Verdict, WorkloadId};
use self::workloads::Workload;
use crate::View;
use crate::resource_ext::ResourceExt;
use crate::workload::{is_active, is_terminating, to_count};

/// How long a new pod of a rollout may fail while other pods serve, in seconds.
const ROLLOUT_GRACE: i64 = 120;

/// How long a controller may take to create a pod, in seconds.
const CREATION_GRACE: i64 = 45;

/// The verdicts at one moment.
#[derive(Debug, Default)]
pub struct Evaluation {
    /// One verdict for each workload, sorted by [`WorkloadId`].
    pub verdicts: Vec<Verdict>,
    /// The time until a grace period ends. Until then, only a change of the inputs can change a verdict.
    pub valid_for: Option<SignedDuration>,
    /// Since when each workload has lacked a pod without an explanation. No object records that.
    lacks_pods_since: BTreeMap<WorkloadId, Timestamp>,
}

impl Evaluation {
    fn failing(&self, id: &WorkloadId) -> Option<&Verdict> {
        let index = self.verdicts.binary_search_by(|verdict| verdict.id.cmp(id)).ok()?;
        self.verdicts.get(index).filter(|verdict| verdict.cause.is_some())
    }
}

/// Evaluates all workloads. Takes time in proportion to the number of objects.
pub fn evaluate(view: &dyn View, observations: &Observations, previous: &Evaluation, now: Timestamp) -> Evaluation {
    let context = Context::new(view, observations, now);
    let workloads = workloads::collect(view);
    let exposure = Exposure::new(view, workloads.values().flat_map(|workload| &workload.pods));

    let mut evaluation = Evaluation::default();
    for (id, workload) in workloads {
        let earlier = previous.failing(&id).filter(|verdict| !blames_reachable_node(&context, verdict));
        let mut tally = Tally::of(&context, &exposure, &workload, earlier);

        if workload.desired > 0 {
            if tally.lacks_pods(&workload) {
                let since = previous.lacks_pods_since.get(&id).copied().unwrap_or(now);
                evaluation.lacks_pods_since.insert(id.clone(), since);
                tally.causes.extend(missing_pods(&context, &id, &workload, since));
            }

            tally.causes.extend(workload.stuck_rollout(&id));
            tally.check_access(&context, &exposure, &id, &workload);
        }

        tally.failed_run = workload.failed_run(&id);
        evaluation.verdicts.push(tally.into_verdict(id, &workload, earlier));
    }

    evaluation.valid_for = context.next_deadline();
    evaluation
}

/// Returns whether a verdict blames a node that is reachable now. Such a cause must be found again, or a pod that is
/// still starting would keep blaming a node that has returned.
fn blames_reachable_node(context: &Context<'_>, verdict: &Verdict) -> bool {
    let is_reachable = |node: &str| !context.is_lost(node) && context.view.get(&NODE, "", node).is_some();
    verdict.cause.as_ref().and_then(Cause::node).is_some_and(is_reachable)
}

/// Assesses a pod by its own status, then by the `services` that select it, and then by the faults of its node.
///
/// With `had_failing_pod`, a container that has only just restarted does not count as recovered yet.
fn assess_pod(
    context: &Context<'_>,
    exposure: &Exposure,
    pod: &Pod,
    services: &[&api_views::Service],
    had_failing_pod: bool,
) -> PodState {
    match pods::assess(context, pod) {
        PodState::Serving if had_failing_pod && containers::may_crash_again(context, pod) => PodState::Changing,
        PodState::Serving => match exposure.assess(context, pod, services) {
            state @ (PodState::Serving | PodState::PartlyServing(_)) => hosts::assess(context, pod).unwrap_or(state),
            state => state,
        },
        state => state,
    }
}

/// The findings about one workload.
#[derive(Default)]
struct Tally {
    serving: i64,
    /// Whether a pod is starting or stopping, and still has time for that.
    is_changing: bool,
    causes: Vec<Cause>,
    /// Why clients cannot reach the pods that serve.
    blocker: Option<Cause>,
    /// Why a CronJob is down, whether or not its next run has begun.
    failed_run: Option<Cause>,
    services: BTreeSet<String>,
}

impl Tally {
    /// Counts the pods that serve, and collects why the others do not. `earlier` is the previous verdict if it had a
    /// cause.
    fn of(context: &Context<'_>, exposure: &Exposure, workload: &Workload, earlier: Option<&Verdict>) -> Self {
        let mut tally = Self::default();
        if workload.desired == 0 {
            return tally;
        }

        let earlier_cause = earlier.and_then(|verdict| verdict.cause.as_ref());
        let had_failing_pod = earlier_cause.is_some_and(|cause| cause.layer == Layer::Pod);

        let mut failing = Vec::new();
        for pod in workload.pods.iter().filter(|pod| !pod.is_being_deleted()) {
            // A Job's pods often share the labels of a server.
            let services = if workload.is_batch { Vec::new() } else { exposure.index.selecting(pod) };
            tally.services.extend(services.iter().map(|service| service.name().to_owned()));

            match assess_pod(context, exposure, pod, &services, had_failing_pod) {
                PodState::Serving => tally.serving += 1,
                PodState::PartlyServing(cause) => {
                    tally.serving += 1;
                    tally.causes.push(cause);
                }
                PodState::Changing => tally.is_changing = true,
                PodState::Failing(cause) => failing.push((pod, cause)),
            }
        }

        let is_rolling = workload.has_several_revisions();
        let is_stopping = tally.add_terminating(context, workload);
        for (pod, cause) in failing {
            // The old pod may still hold the capacity or the host port that the new one needs.
            let awaits_old_pod = is_stopping && pod.spec().node_name().is_empty();
            let is_excused = cause.layer != Layer::Node && (awaits_old_pod || (is_rolling && tally.serving > 0));

            if is_excused && !context.is_older_than(pod, ROLLOUT_GRACE) {
                tally.is_changing = true;
            } else {
                tally.causes.push(cause);
            }
        }
        tally
    }

    /// Adds the terminating pods that have no replacement. Returns whether any pod is stopping normally.
    fn add_terminating(&mut self, context: &Context<'_>, workload: &Workload) -> bool {
        let active = to_count(workload.pods.iter().filter(|pod| is_active(pod)).count());
        let mut is_stopping = false;

        for pod in workload.pods.iter().filter(|pod| is_terminating(pod)) {
            match pods::stuck_terminating(context, pod) {
                None => is_stopping = true,
                Some(cause) if active < workload.desired => self.causes.push(cause),
                Some(_) => {}
            }
        }

        self.is_changing |= is_stopping;
        is_stopping
    }

    /// Returns whether too few pods serve, although none is failing or changing.
    fn lacks_pods(&self, workload: &Workload) -> bool {
        self.serving < workload.desired && !self.is_changing && self.causes.is_empty() && !workload.may_lack_pods
    }

    /// Checks the way from clients to the pods. If no pod serves, that is the first cause.
    fn check_access(&mut self, context: &Context<'_>, exposure: &Exposure, id: &WorkloadId, workload: &Workload) {
        if self.serving == 0 || workload.is_batch {
            return;
        }

        // Only its name ties a workload to a Service that was deleted or has a wrong selector.
        if self.services.is_empty() && !exposure.has_pods(&id.namespace, &id.name) {
            self.blocker = services::wrong_selector(context, id, &workload.pods);
            if self.blocker.is_some() || routes::of_service(context, &id.namespace, &id.name).next().is_some() {
                self.services.insert(id.name.clone());
            }
        }

        for fault in self.services.iter().flat_map(|service| routes::of_service(context, &id.namespace, service)) {
            if fault.blocks_requests() {
                self.blocker.get_or_insert_with(|| fault.cause());
            } else {
                self.causes.push(fault.cause());
            }
        }
    }

    fn into_verdict(self, id: WorkloadId, workload: &Workload, earlier: Option<&Verdict>) -> Verdict {
        let is_short = self.serving < workload.desired;
        let is_down = self.serving == 0 || self.blocker.is_some() || self.failed_run.is_some();
        let mut cause = self.blocker.or_else(|| self.causes.into_iter().min_by_key(|cause| cause.layer));
        cause = cause.or(self.failed_run);

        // A failure does not end because a new attempt has begun. It ends when one succeeds.
        if let Some(earlier) = earlier
            && cause.is_none()
            && is_short
            && self.serving <= earlier.serving
        {
            cause.clone_from(&earlier.cause);
        }

        let state = match cause {
            Some(_) if is_down => State::Down,
            Some(_) => State::Degraded,
            None if workload.desired == 0 => State::Idle,
            None if is_short || self.is_changing => State::Progressing,
            None => State::Up,
        };
        Verdict { id, state, serving: self.serving, desired: workload.desired, cause, services: self.services }
    }
}

/// Reports that a workload's controller does not create its pods, once it has had enough time `since` they were first
/// missing.
fn missing_pods(context: &Context<'_>, id: &WorkloadId, workload: &Workload, since: Timestamp) -> Option<Cause> {
    // A StatefulSet creates its pods one by one, and waits for `minReadySeconds` after each.
    let created = |pod: &Pod| meta::parse_time(pod.metadata().creation_timestamp());
    let last_progress = workload.pods.iter().filter_map(created).fold(since, Timestamp::max);

    let is_overdue = context.has_elapsed(last_progress, CREATION_GRACE + workload.min_ready_seconds);
    is_overdue.then(|| workload.failed_creation(id))
}
