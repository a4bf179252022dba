//! Computes a HorizontalPodAutoscaler's desired replica count.
//! Spec: <https://kubernetes.io/docs/tasks/run-application/horizontal-pod-autoscale/#algorithm-details>.
//!
//! Unlike a [`crate::Controller`], the autoscaler needs metrics and keeps state. The runner fetches the metrics, keeps
//! the [`ScalingHistory`] and calls [`decide`]. Messages match upstream, because users search for them. Scaling to zero
//! is not implemented; upstream disables it too.

mod calculate;
mod figures;
mod pace;
mod source;
#[cfg(test)]
mod tests;

use api::{
    catalog::Catalog,
    condition,
    kinds::{
        Kind,
        read::{items, text},
        workload::{count, scale},
    },
    meta,
    selector::Labels,
};
use jiff::Timestamp;
use serde_json::{Value, json};

pub use figures::{Question, question};
pub use pace::Memory;

use crate::{view::Object, workload::News};

/// The inputs of a scaling decision.
#[derive(Clone, Copy, Debug)]
pub struct Seen<'a> {
    /// The autoscaler.
    pub autoscaler: &'a Value,
    /// The `Scale` of its target.
    pub scale: &'a Value,
    /// The pods that match the scale's selector.
    pub pods: &'a [Object],
    /// All autoscalers that select any of these pods.
    pub rivals: &'a [(String, String)],
    /// The response or error for each metric. Fetched only if [`needs_metrics`] returns true.
    pub answers: &'a [Result<Value, String>],
    /// The current time.
    pub now: Timestamp,
}

/// The result of a run: the autoscaler's new status and Events.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The new status.
    pub status: Value,
    news: Vec<News>,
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
pub fn target(catalog: &Catalog, autoscaler: &Value) -> Result<&'static Kind, String> {
    let (version, kind) =
        (text(autoscaler, "/spec/scaleTargetRef/apiVersion"), text(autoscaler, "/spec/scaleTargetRef/kind"));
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
pub fn wants_figures(autoscaler: &Value, scale: &Value) -> bool {
    let now = count(scale, "/spec/replicas");
    now != 0 && (least(autoscaler)..=count(autoscaler, "/spec/maxReplicas")).contains(&now)
}

fn least(autoscaler: &Value) -> i64 {
    autoscaler.pointer("/spec/minReplicas").and_then(Value::as_i64).unwrap_or(1)
}

/// Returns the new replica count, or `None` if it does not change.
pub fn decide(seen: &Seen<'_>, memory: &mut Memory, outcome: &mut Outcome) -> Option<Rescale> {
    let (one, current) = (seen.autoscaler, count(seen.scale, "/spec/replicas"));
    let (least, most) = (least(one), count(one, "/spec/maxReplicas"));
    outcome.able(
        "True",
        "SucceededGetScale",
        "the HPA controller was able to get the target's current scale".to_owned(),
    );
    memory.begin(current, seen.now);
    let bounded = |replicas, reason: &str| Some(Rescale { replicas, reason: reason.to_owned() });
    let (wanted, metrics) = if current == 0 {
        let why = "scaling is disabled since the replica count of the target is zero";
        outcome.active("False", "ScalingDisabled", why.to_owned());
        (None, Value::Null)
    } else if current > most {
        (bounded(most, "Current number of replicas above Spec.MaxReplicas"), Value::Null)
    } else if current < least {
        (bounded(least, "Current number of replicas below Spec.MinReplicas"), Value::Null)
    } else {
        match weigh(seen, current, memory, outcome) {
            Ok(weighed) => weighed,
            Err(metrics) => {
                outcome.count(current, count(one, "/status/desiredReplicas"), metrics);
                return None;
            }
        }
    };
    outcome.count(current, wanted.as_ref().map_or(current, |wanted| wanted.replicas), metrics);
    wanted
}

/// Returns the highest proposal, limited by the scaling behavior, and the metric statuses. If no count can be computed,
/// returns only the statuses, and the previous desired count stays.
fn weigh(
    seen: &Seen<'_>,
    current: i64,
    memory: &mut Memory,
    outcome: &mut Outcome,
) -> Result<(Option<Rescale>, Value), Value> {
    let (highest, statuses) = match proposals(seen, current, outcome) {
        Ok(found) => found,
        Err((why, statuses)) => {
            outcome.news.push(News::warning("FailedComputeMetricsReplicas", why));
            return Err(statuses);
        }
    };
    let reason = match highest.replicas.cmp(&current) {
        std::cmp::Ordering::Greater => format!("{} above target", highest.metric),
        std::cmp::Ordering::Less => "All metrics below target".to_owned(),
        std::cmp::Ordering::Equal => String::new(),
    };
    let (one, now) = (seen.autoscaler, seen.now);
    let bounds = (least(one), count(one, "/spec/maxReplicas"));
    let paced = memory.pace(one.pointer("/spec/behavior"), (current, highest.replicas), bounds, now);
    outcome.able("True", paced.able.0, paced.able.1.to_owned());
    let limited = if paced.is_limited { "True" } else { "False" };
    outcome.set("ScalingLimited", limited, paced.limited.0, paced.limited.1.to_owned());
    let wanted = (paced.replicas != current).then_some(Rescale { replicas: paced.replicas, reason });
    Ok((wanted, statuses))
}

/// Returns the highest proposal and the metric statuses. If a metric fails, the others can scale up but not down.
fn proposals(
    seen: &Seen<'_>,
    current: i64,
    outcome: &mut Outcome,
) -> Result<(source::Proposal, Value), (String, Value)> {
    check_selector(seen, outcome).map_err(|why| (why, Value::Null))?;
    let metrics = items(seen.autoscaler, "/spec/metrics");
    let on = calculate::On::new(seen, current);
    let (mut highest, mut failed, mut statuses): (Option<source::Proposal>, Vec<source::Failure>, Vec<Value>) =
        (None, Vec::new(), Vec::new());
    let unasked = Err("no metrics returned".to_owned());
    for (at, metric) in metrics.iter().enumerate() {
        match source::weigh(metric, seen.answers.get(at).unwrap_or(&unasked), &on) {
            Ok(mut proposal) => {
                statuses.push(proposal.status.take());
                if highest.as_ref().is_none_or(|highest| proposal.replicas > highest.replicas) {
                    highest = Some(proposal);
                }
            }
            Err(failure) => {
                outcome.news.push(News::warning(failure.reason, failure.why.clone()));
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
            let (all, whole) = (metrics.len(), first.whole);
            Err((format!("invalid metrics ({count} invalid out of {all}), first error is: {whole}"), statuses))
        }
    }
}

/// Checks that the target's selector is valid and that no other autoscaler selects its pods.
fn check_selector(seen: &Seen<'_>, outcome: &mut Outcome) -> Result<(), String> {
    let told = text(seen.scale, "/status/selector");
    let mut refuse = |event: &'static str, reason: &'static str, why: String, message: Option<&str>| {
        outcome.news.push(News::warning(event, why.clone()));
        outcome.active("False", reason, message.unwrap_or(&why).to_owned());
        why
    };
    if told.is_empty() {
        let message = "the HPA target's scale is missing a selector";
        return Err(refuse("SelectorRequired", "InvalidSelector", "selector is required".to_owned(), Some(message)));
    }
    if let Err(error) = Labels::parse(told) {
        let why = format!("couldn't convert selector into a corresponding internal selector object: {error}");
        return Err(refuse("InvalidSelector", "InvalidSelector", why, None));
    }
    if seen.rivals.len() > 1 {
        let all: Vec<String> = seen.rivals.iter().map(|(namespace, name)| format!("{{{name} {namespace}}}")).collect();
        let why = format!("pods by selector {told} are controlled by multiple HPAs: [{}]", all.join(" "));
        return Err(refuse("AmbiguousSelector", "AmbiguousSelector", why, None));
    }
    Ok(())
}

impl Outcome {
    /// Starts from the autoscaler's current status.
    #[must_use]
    pub fn of(autoscaler: &Value, now: Timestamp) -> Self {
        Self { status: autoscaler.get("status").cloned().unwrap_or_default(), news: Vec::new(), now }
    }

    /// Records that the target's scale could not be read.
    pub fn no_scale(&mut self, why: &str) {
        self.news.push(News::warning("FailedGetScale", why.to_owned()));
        let message = format!("the HPA controller was unable to get the target's current scale: {why}");
        self.able("False", "FailedGetScale", message);
    }

    /// Records a successful rescale.
    pub fn scaled(&mut self, to: &Rescale) {
        let Rescale { replicas, reason } = to;
        self.news.push(News::normal("SuccessfulRescale", format!("New size: {replicas}; reason: {reason}")));
        let how = format!("the HPA controller was able to update the target scale to {replicas}");
        self.able("True", "SucceededRescale", how);
        self.status["lastScaleTime"] = meta::time(self.now).into();
    }

    /// Records a failed rescale. The previous desired count stays.
    pub fn not_scaled(&mut self, autoscaler: &Value, to: &Rescale, why: &str) {
        let Rescale { replicas, reason } = to;
        let told = format!("New size: {replicas}; reason: {reason}; error: {why}");
        self.news.push(News::warning("FailedRescale", told));
        let message = format!("the HPA controller was unable to update the target scale: {why}");
        self.able("False", "FailedUpdateScale", message);
        self.status["desiredReplicas"] = count(autoscaler, "/status/desiredReplicas").into();
    }

    /// Returns the Events to record.
    pub fn events(self, autoscaler: &Value) -> impl Iterator<Item = crate::Event> {
        self.news.into_iter().map(|News { severity, reason, message }| crate::Event {
            about: autoscaler.clone(),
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
        let told = json!({ "type": kind, "status": status, "reason": reason, "message": message });
        condition::set(&mut self.status, told, self.now);
    }

    fn count(&mut self, current: i64, desired: i64, metrics: Value) {
        crate::workload::set_count(&mut self.status, "currentReplicas", current);
        self.status["desiredReplicas"] = desired.into();
        self.status["currentMetrics"] = metrics;
    }
}
