//! Computes a HorizontalPodAutoscaler's desired replica count.
//! Spec: <https://kubernetes.io/docs/tasks/run-application/horizontal-pod-autoscale/#algorithm-details>.
//!
//! Unlike a [`crate::Controller`], the autoscaler needs metrics and keeps state. The runner fetches the metrics, keeps
//! the [`ScalingHistory`] and calls [`decide`]. Messages match upstream, because users search for them.

mod behavior;
mod calculate;
mod error;
mod metrics;
mod source;
#[cfg(test)]
mod tests;

use std::cmp::Ordering;

use api::catalog::Catalog;
use api::kinds::Kind;
use api::kinds::workload::scale;
use api::selector::Labels;
use api::{condition, meta};
use api_json::{Value, json};
use api_views::{HorizontalPodAutoscaler, Pod, Scale};
pub use behavior::ScalingHistory;
pub use error::LookupError;
use error::ProposalError;
use jiff::Timestamp;
pub use metrics::{MetricScope, metric_path};

use crate::workload::{PendingEvent, set_count};

/// The inputs of a scaling decision.
#[derive(Clone, Copy, Debug)]
pub struct ScalingInput<'a> {
    /// The autoscaler.
    pub autoscaler: &'a HorizontalPodAutoscaler,
    /// The `Scale` of its target.
    pub scale: &'a Scale,
    /// The pods that match the scale's selector.
    pub pods: &'a [Pod],
    /// All autoscalers that select any of these pods.
    pub selecting_autoscalers: &'a [(String, String)],
    /// The response or error for each metric. Fetched only if [`needs_metrics`] returns true.
    pub responses: &'a [Result<Value, String>],
    /// The current time.
    pub now: Timestamp,
}

/// The result of a run: the autoscaler's new status and Events.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The new status.
    pub status: Value,
    pending_events: Vec<PendingEvent>,
    /// The generation of the autoscaler that the status describes.
    generation: i64,
    now: Timestamp,
}

/// A decision to scale.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rescale {
    /// The desired replica count.
    pub replicas: i64,
    /// The reason, for the Event.
    pub reason: String,
}

/// The Event source.
const COMPONENT: &str = "horizontal-pod-autoscaler";

/// The condition that tells a target that the autoscaler scaled to zero from one that a user scaled to zero.
const SCALED_TO_ZERO: &str = "ScaledToZero";

/// Returns the kind of the scale target.
///
/// # Errors
/// Fails if the kind is not served or has no scale subresource.
pub fn target<'a>(catalog: &'a Catalog, autoscaler: &HorizontalPodAutoscaler) -> Result<&'a Kind, LookupError> {
    let reference = autoscaler.spec().scale_target_ref();
    let (group, version) = reference.api_version().split_once('/').unwrap_or(("", reference.api_version()));

    // Any version works, because all versions are views of one object.
    let kind = match catalog.by_kind(group, version, reference.kind()) {
        Some(kind) => kind,
        None => any_version(catalog, group, reference.kind())?,
    };
    if kind.subresource(scale::NAME).is_none() {
        return Err(LookupError::NotScalable);
    }
    Ok(kind)
}

fn any_version<'a>(catalog: &'a Catalog, group: &str, kind: &str) -> Result<&'a Kind, LookupError> {
    let served = catalog.kinds().find(|served| served.group() == group && served.kind() == kind);
    served.ok_or_else(|| LookupError::UnknownKind { group: group.to_owned(), kind: kind.to_owned() })
}

/// Returns whether the decision needs metrics. It does not if scaling is disabled or the target is outside the bounds.
#[must_use]
pub fn needs_metrics(autoscaler: &HorizontalPodAutoscaler, scale: &Scale) -> bool {
    let current = scale.spec().replicas();
    !is_disabled(autoscaler, current)
        && (min_replicas(autoscaler)..=autoscaler.spec().max_replicas()).contains(&current)
}

/// Returns whether a user has scaled the target to zero, which disables the autoscaler.
fn is_disabled(autoscaler: &HorizontalPodAutoscaler, current: i64) -> bool {
    current == 0 && !condition::holds(autoscaler.as_value(), SCALED_TO_ZERO)
}

fn min_replicas(autoscaler: &HorizontalPodAutoscaler) -> i64 {
    autoscaler.spec().min_replicas_opt().unwrap_or(1)
}

/// Returns the new replica count, or `None` if it does not change.
pub fn decide(input: &ScalingInput<'_>, history: &mut ScalingHistory, outcome: &mut Outcome) -> Option<Rescale> {
    let autoscaler = input.autoscaler;
    let current = input.scale.spec().replicas();
    let min = min_replicas(autoscaler);
    let max = autoscaler.spec().max_replicas();

    let message = "the HPA controller was able to get the target's current scale";
    outcome.able("True", "SucceededGetScale", message.to_owned());
    history.begin(current, input.now);
    outcome.status["currentMetrics"] = Value::Null;

    // A user has scaled the target up, or scaling it to zero has failed.
    if current > 0 && condition::holds(autoscaler.as_value(), SCALED_TO_ZERO) {
        outcome.not_scaled_to_zero();
    }

    let rescale = if is_disabled(autoscaler, current) {
        let message = "scaling is disabled since the replica count of the target is zero";
        outcome.active("False", "ScalingDisabled", message.to_owned());
        None
    } else if current > max {
        Some(Rescale { replicas: max, reason: "Current number of replicas above Spec.MaxReplicas".to_owned() })
    } else if current < min {
        Some(Rescale { replicas: min, reason: "Current number of replicas below Spec.MinReplicas".to_owned() })
    } else {
        match scale_by_metrics(input, current, history, outcome) {
            Ok(rescale) => rescale,
            Err(error) => {
                // The previous desired count stays.
                outcome.pending_events.push(PendingEvent::warning("FailedComputeMetricsReplicas", error.to_string()));
                outcome.set_replicas(current, autoscaler.status().desired_replicas());
                return None;
            }
        }
    };

    outcome.set_replicas(current, rescale.as_ref().map_or(current, |rescale| rescale.replicas));
    rescale
}

/// Returns the highest proposal, limited by the scaling behavior.
fn scale_by_metrics(
    input: &ScalingInput<'_>,
    current: i64,
    history: &mut ScalingHistory,
    outcome: &mut Outcome,
) -> Result<Option<Rescale>, ProposalError> {
    check_selector(input, outcome)?;
    let highest = highest_proposal(input, current, outcome)?;

    let spec = input.autoscaler.spec();
    let counts = behavior::Counts { current, min: min_replicas(input.autoscaler), max: spec.max_replicas() };
    let behavior::Normalized { replicas, able, is_limited, limited } =
        history.normalize(spec.behavior_opt(), counts, highest.replicas, input.now);

    outcome.able("True", able.name, able.message.to_owned());
    let status = if is_limited { "True" } else { "False" };
    outcome.set("ScalingLimited", status, limited.name, limited.message.to_owned());
    if replicas == current {
        return Ok(None);
    }

    let reason = match highest.replicas.cmp(&current) {
        Ordering::Greater => format!("{} above target", highest.metric),
        Ordering::Less => "All metrics below target".to_owned(),
        Ordering::Equal => String::new(),
    };
    Ok(Some(Rescale { replicas, reason }))
}

/// Evaluates every metric and records its status. If a metric fails, the others can scale up but not down.
fn highest_proposal(
    input: &ScalingInput<'_>,
    current: i64,
    outcome: &mut Outcome,
) -> Result<source::Proposal, ProposalError> {
    let metrics = input.autoscaler.spec().metrics();
    let calculator = calculate::ReplicaCalculator::new(input, current);
    let missing = Err("no metrics returned".to_owned());

    let mut highest: Option<source::Proposal> = None;
    let mut failures = Vec::new();
    let mut statuses = Vec::new();
    for (index, metric) in metrics.iter().enumerate() {
        match source::evaluate(metric, input.responses.get(index).unwrap_or(&missing), &calculator) {
            Ok(mut proposal) => {
                statuses.push(source::status(metric, proposal.current.take()));
                if highest.as_ref().is_none_or(|highest| proposal.replicas > highest.replicas) {
                    highest = Some(proposal);
                }
            }
            Err(error) => {
                outcome.pending_events.push(PendingEvent::warning(source::failure_reason(metric), error.to_string()));
                // As upstream, an empty entry keeps `currentMetrics` in the same order as `spec.metrics`.
                statuses.push(json!({ "type": "" }));
                failures.push((metric, error));
            }
        }
    }
    outcome.status["currentMetrics"] = statuses.into();

    if let Some(highest) = highest
        && (failures.is_empty() || highest.replicas >= current)
    {
        let message = format!("the HPA was able to successfully calculate a replica count from {}", highest.metric);
        outcome.active("True", "ValidMetricFound", message);
        return Ok(highest);
    }

    let invalid = failures.len();
    let (metric, error) = failures.into_iter().next().ok_or(ProposalError::NoMetrics)?;
    let message = format!("the HPA was unable to compute the replica count: {error}");
    outcome.active("False", source::failure_reason(metric), message);
    Err(ProposalError::InvalidMetrics { invalid, total: metrics.len(), first: source::with_metric_name(metric, error) })
}

/// Checks that the target's selector is valid and that no other autoscaler selects its pods.
fn check_selector(input: &ScalingInput<'_>, outcome: &mut Outcome) -> Result<(), ProposalError> {
    let selector = input.scale.status().selector();
    if selector.is_empty() {
        let error = ProposalError::SelectorRequired;
        outcome.pending_events.push(PendingEvent::warning("SelectorRequired", error.to_string()));
        outcome.active("False", "InvalidSelector", "the HPA target's scale is missing a selector".to_owned());
        return Err(error);
    }

    let mut reject = |reason: &'static str, error: ProposalError| {
        outcome.pending_events.push(PendingEvent::warning(reason, error.to_string()));
        outcome.active("False", reason, error.to_string());
        Err(error)
    };

    if let Err(error) = Labels::parse(selector) {
        return reject("InvalidSelector", ProposalError::InvalidSelector(error));
    }
    if input.selecting_autoscalers.len() > 1 {
        let autoscalers =
            input.selecting_autoscalers.iter().map(|(namespace, name)| format!("{{{name} {namespace}}}")).collect();
        let error = ProposalError::AmbiguousSelector { selector: selector.to_owned(), autoscalers };
        return reject("AmbiguousSelector", error);
    }
    Ok(())
}

impl Outcome {
    /// Starts from the autoscaler's current status.
    #[must_use]
    pub fn of(autoscaler: &HorizontalPodAutoscaler, now: Timestamp) -> Self {
        let generation = autoscaler.metadata().generation();
        let mut status = autoscaler.status().to_value();
        set_count(&mut status, "observedGeneration", generation);
        Self { status, pending_events: Vec::new(), generation, now }
    }

    /// Records that the target's scale could not be read.
    pub fn no_scale(&mut self, why: &str) {
        self.pending_events.push(PendingEvent::warning("FailedGetScale", why.to_owned()));
        let message = format!("the HPA controller was unable to get the target's current scale: {why}");
        self.able("False", "FailedGetScale", message);
    }

    /// Records that the target is about to be scaled to zero. The status must be stored before the target is scaled.
    /// Otherwise a leader change in between would leave the target at zero, as if a user had scaled it.
    pub fn scaling_to_zero(&mut self) {
        let message = "the HPA controller scaled the workload to zero";
        self.set(SCALED_TO_ZERO, "True", "ScaledToZero", message.to_owned());
    }

    fn not_scaled_to_zero(&mut self) {
        let message = "the HPA controller did not scale the workload to zero";
        self.set(SCALED_TO_ZERO, "False", "NotScaledToZero", message.to_owned());
    }

    /// Records a successful rescale.
    pub fn scaled(&mut self, to: &Rescale) {
        let Rescale { replicas, reason } = to;
        self.pending_events
            .push(PendingEvent::normal("SuccessfulRescale", format!("New size: {replicas}; reason: {reason}")));

        let message = format!("the HPA controller was able to update the target scale to {replicas}");
        self.able("True", "SucceededRescale", message);
        self.status["lastScaleTime"] = meta::time(self.now).into();
        if *replicas > 0 {
            self.not_scaled_to_zero();
        }
    }

    /// Records a failed rescale. The previous desired count stays.
    pub fn not_scaled(&mut self, autoscaler: &HorizontalPodAutoscaler, to: &Rescale, why: &str) {
        let Rescale { replicas, reason } = to;
        let event_message = format!("New size: {replicas}; reason: {reason}; error: {why}");
        self.pending_events.push(PendingEvent::warning("FailedRescale", event_message));

        let message = format!("the HPA controller was unable to update the target scale: {why}");
        self.able("False", "FailedUpdateScale", message);
        self.status["desiredReplicas"] = autoscaler.status().desired_replicas().into();
    }

    /// Returns the Events to record.
    pub fn events(self, autoscaler: &HorizontalPodAutoscaler) -> impl Iterator<Item = crate::Event> {
        self.pending_events.into_iter().map(|PendingEvent { severity, reason, message }| crate::Event {
            about: autoscaler.to_value(),
            component: COMPONENT,
            severity,
            reason,
            message,
        })
    }

    /// Sets the AbleToScale condition.
    fn able(&mut self, status: &str, reason: &str, message: String) {
        self.set("AbleToScale", status, reason, message);
    }

    /// Sets the ScalingActive condition.
    fn active(&mut self, status: &str, reason: &str, message: String) {
        self.set("ScalingActive", status, reason, message);
    }

    fn set(&mut self, kind: &str, status: &str, reason: &str, message: String) {
        let mut updated = json!({ "type": kind, "status": status, "reason": reason, "message": message });
        set_count(&mut updated, "observedGeneration", self.generation);
        condition::set(&mut self.status, updated, self.now);
    }

    fn set_replicas(&mut self, current: i64, desired: i64) {
        set_count(&mut self.status, "currentReplicas", current);
        self.status["desiredReplicas"] = desired.into();
    }
}
