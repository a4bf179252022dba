//! Computes a HorizontalPodAutoscaler's desired replica count.
//! Spec: <https://kubernetes.io/docs/tasks/run-application/horizontal-pod-autoscale/#algorithm-details>.
//!
//! Unlike a [`crate::Controller`], the autoscaler needs metrics and keeps state. The runner fetches the metrics, keeps
//! the [`ScalingHistory`] and calls [`decide`]. Messages match upstream, because users search for them. Scaling to zero
//! is not implemented; upstream disables it too.

mod behavior;
mod calculate;
mod metrics;
mod source;
#[cfg(test)]
mod tests;

use api::catalog::Catalog;
use api::kinds::Kind;
use api::kinds::workload::scale;
use api::selector::Labels;
use api::{condition, meta};
use api_json::{Value, json};
use api_views::{HorizontalPodAutoscaler, Pod, Scale};
pub use behavior::ScalingHistory;
use jiff::Timestamp;
pub use metrics::{MetricScope, metric_path};

use crate::workload::PendingEvent;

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

/// Returns the kind of the scale target.
///
/// # Errors
/// Fails if the kind is not served or has no scale subresource.
pub fn target(catalog: &Catalog, autoscaler: &HorizontalPodAutoscaler) -> Result<&'static Kind, String> {
    let (version, kind) =
        (autoscaler.spec().scale_target_ref().api_version(), autoscaler.spec().scale_target_ref().kind());
    let (group, version) = version.split_once('/').unwrap_or(("", version));
    let found = catalog.by_kind(group, version, kind);
    // Any version works, because all versions are views of one object.
    let found = found.or_else(|| catalog.kinds().find(|one| one.group == group && one.kind == kind));
    let found = found.ok_or_else(|| match group {
        "" => format!("no matches for kind {kind:?} in group \"\""),
        _ => format!("no matches for kind {kind:?} in group {group:?}"),
    })?;
    found
        .subresource(scale::NAME)
        .map(|_| found)
        .ok_or_else(|| "the server could not find the requested resource".to_owned())
}

/// Returns whether the decision needs metrics. It does not if the target is scaled to zero or is outside the bounds.
#[must_use]
pub fn needs_metrics(autoscaler: &HorizontalPodAutoscaler, scale: &Scale) -> bool {
    let now = scale.spec().replicas();
    now != 0 && (min_replicas(autoscaler)..=autoscaler.spec().max_replicas()).contains(&now)
}

fn min_replicas(autoscaler: &HorizontalPodAutoscaler) -> i64 {
    autoscaler.spec().min_replicas_opt().unwrap_or(1)
}

/// Returns the new replica count, or `None` if it does not change.
pub fn decide(input: &ScalingInput<'_>, memory: &mut ScalingHistory, outcome: &mut Outcome) -> Option<Rescale> {
    let (one, current) = (input.autoscaler, input.scale.spec().replicas());
    let (min_replicas, max_replicas) = (min_replicas(one), one.spec().max_replicas());
    outcome.able(
        "True",
        "SucceededGetScale",
        "the HPA controller was able to get the target's current scale".to_owned(),
    );
    memory.begin(current, input.now);
    let bounded = |replicas, reason: &str| Some(Rescale { replicas, reason: reason.to_owned() });
    let (rescale, metrics) = if current == 0 {
        let why = "scaling is disabled since the replica count of the target is zero";
        outcome.active("False", "ScalingDisabled", why.to_owned());
        (None, Value::Null)
    } else if current > max_replicas {
        (bounded(max_replicas, "Current number of replicas above Spec.MaxReplicas"), Value::Null)
    } else if current < min_replicas {
        (bounded(min_replicas, "Current number of replicas below Spec.MinReplicas"), Value::Null)
    } else {
        match scale_by_metrics(input, current, memory, outcome) {
            Ok(weighed) => weighed,
            Err(metrics) => {
                outcome.count(current, one.status().desired_replicas(), metrics);
                return None;
            }
        }
    };
    outcome.count(current, rescale.as_ref().map_or(current, |rescale| rescale.replicas), metrics);
    rescale
}

/// Returns the highest proposal, limited by the scaling behavior, and the metric statuses. If no count can be computed,
/// returns only the statuses, and the previous desired count stays.
fn scale_by_metrics(
    input: &ScalingInput<'_>,
    current: i64,
    memory: &mut ScalingHistory,
    outcome: &mut Outcome,
) -> Result<(Option<Rescale>, Value), Value> {
    let (highest, statuses) = match proposals(input, current, outcome) {
        Ok(found) => found,
        Err((why, statuses)) => {
            outcome.pending_events.push(PendingEvent::warning("FailedComputeMetricsReplicas", why));
            return Err(statuses);
        }
    };
    let reason = match highest.replicas.cmp(&current) {
        std::cmp::Ordering::Greater => format!("{} above target", highest.metric),
        std::cmp::Ordering::Less => "All metrics below target".to_owned(),
        std::cmp::Ordering::Equal => String::new(),
    };
    let (one, now) = (input.autoscaler, input.now);
    let bounds = (min_replicas(one), one.spec().max_replicas());
    let paced = memory.normalize(one.spec().behavior_opt(), (current, highest.replicas), bounds, now);
    outcome.able("True", paced.able.0, paced.able.1.to_owned());
    let limited = if paced.is_limited { "True" } else { "False" };
    outcome.set("ScalingLimited", limited, paced.limited.0, paced.limited.1.to_owned());
    let rescale = (paced.replicas != current).then_some(Rescale { replicas: paced.replicas, reason });
    Ok((rescale, statuses))
}

/// Returns the highest proposal and the metric statuses. If a metric fails, the others can scale up but not down.
fn proposals(
    input: &ScalingInput<'_>,
    current: i64,
    outcome: &mut Outcome,
) -> Result<(source::Proposal, Value), (String, Value)> {
    check_selector(input, outcome).map_err(|why| (why, Value::Null))?;
    let metrics = input.autoscaler.spec().metrics();
    let on = calculate::ReplicaCalculator::new(input, current);
    let (mut highest, mut failed, mut statuses): (Option<source::Proposal>, Vec<source::Failure>, Vec<Value>) =
        (None, Vec::new(), Vec::new());
    let missing = Err("no metrics returned".to_owned());
    for (at, metric) in metrics.iter().enumerate() {
        match source::evaluate(metric, input.responses.get(at).unwrap_or(&missing), &on) {
            Ok(mut proposal) => {
                statuses.push(proposal.status.take());
                if highest.as_ref().is_none_or(|highest| proposal.replicas > highest.replicas) {
                    highest = Some(proposal);
                }
            }
            Err(failure) => {
                outcome.pending_events.push(PendingEvent::warning(failure.reason, failure.why.clone()));
                statuses.push(json!({ "type": "" }));
                failed.push(failure);
            }
        }
    }
    let (count, statuses) = (failed.len(), Value::from(statuses));
    match (highest, failed.into_iter().next()) {
        (Some(highest), first) if first.is_none() || highest.replicas >= current => {
            let how = format!("the HPA was able to successfully calculate a replica count from {}", highest.metric);
            outcome.active("True", "ValidMetricFound", how);
            Ok((highest, statuses))
        }
        (_, first) => {
            let Some(first) = first else { return Err(("no metrics are listed".to_owned(), statuses)) };
            let why = format!("the HPA was unable to compute the replica count: {}", first.why);
            outcome.active("False", first.reason, why);
            let (all, whole) = (metrics.len(), first.full_message);
            Err((format!("invalid metrics ({count} invalid out of {all}), first error is: {whole}"), statuses))
        }
    }
}

/// Checks that the target's selector is valid and that no other autoscaler selects its pods.
fn check_selector(input: &ScalingInput<'_>, outcome: &mut Outcome) -> Result<(), String> {
    let selector = input.scale.status().selector();
    let mut reject = |event: &'static str, reason: &'static str, why: String, message: Option<&str>| {
        outcome.pending_events.push(PendingEvent::warning(event, why.clone()));
        outcome.active("False", reason, message.unwrap_or(&why).to_owned());
        why
    };
    if selector.is_empty() {
        let message = "the HPA target's scale is missing a selector";
        return Err(reject("SelectorRequired", "InvalidSelector", "selector is required".to_owned(), Some(message)));
    }
    if let Err(error) = Labels::parse(selector) {
        let why = format!("couldn't convert selector into a corresponding internal selector object: {error}");
        return Err(reject("InvalidSelector", "InvalidSelector", why, None));
    }
    if input.selecting_autoscalers.len() > 1 {
        let all: Vec<String> =
            input.selecting_autoscalers.iter().map(|(namespace, name)| format!("{{{name} {namespace}}}")).collect();
        let why = format!("pods by selector {selector} are controlled by multiple HPAs: [{}]", all.join(" "));
        return Err(reject("AmbiguousSelector", "AmbiguousSelector", why, None));
    }
    Ok(())
}

impl Outcome {
    /// Starts from the autoscaler's current status.
    #[must_use]
    pub fn of(autoscaler: &HorizontalPodAutoscaler, now: Timestamp) -> Self {
        Self { status: autoscaler.get("status").cloned().unwrap_or_default(), pending_events: Vec::new(), now }
    }

    /// Records that the target's scale could not be read.
    pub fn no_scale(&mut self, why: &str) {
        self.pending_events.push(PendingEvent::warning("FailedGetScale", why.to_owned()));
        let message = format!("the HPA controller was unable to get the target's current scale: {why}");
        self.able("False", "FailedGetScale", message);
    }

    /// Records a successful rescale.
    pub fn scaled(&mut self, to: &Rescale) {
        let Rescale { replicas, reason } = to;
        self.pending_events
            .push(PendingEvent::normal("SuccessfulRescale", format!("New size: {replicas}; reason: {reason}")));
        let how = format!("the HPA controller was able to update the target scale to {replicas}");
        self.able("True", "SucceededRescale", how);
        self.status["lastScaleTime"] = meta::time(self.now).into();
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

    fn able(&mut self, status: &str, reason: &str, message: String) {
        self.set("AbleToScale", status, reason, message);
    }

    fn active(&mut self, status: &str, reason: &str, message: String) {
        self.set("ScalingActive", status, reason, message);
    }

    fn set(&mut self, kind: &str, status: &str, reason: &str, message: String) {
        let updated = json!({ "type": kind, "status": status, "reason": reason, "message": message });
        condition::set(&mut self.status, updated, self.now);
    }

    fn count(&mut self, current: i64, desired: i64, metrics: Value) {
        crate::workload::set_count(&mut self.status, "currentReplicas", current);
        self.status["desiredReplicas"] = desired.into();
        self.status["currentMetrics"] = metrics;
    }
}
