//! Limits the rate of scaling with stabilization windows and scaling policies.
//! Spec: <https://kubernetes.io/docs/tasks/run-application/horizontal-pod-autoscale/#configurable-scaling-behavior>.

use api_json::Value;
use api_views::{HPAScalingPolicy, HPAScalingRules, HorizontalPodAutoscalerBehavior};
use jiff::{SignedDuration, Timestamp};

/// The default stabilization window for scaling down.
const DEFAULT_DOWN_WINDOW: SignedDuration = SignedDuration::from_mins(5);

/// How long history is retained. The API allows no longer window or period.
const RETENTION: SignedDuration = SignedDuration::from_hours(1);

/// Without `spec.behavior`, one step can double the replicas or scale up to this many.
const ALWAYS_ALLOWED: i64 = 4;

/// One autoscaler's recent recommendations and scale events.
///
/// Only the leader holds this state. A new leader starts with the current replica count as its only recommendation, so
/// it does not scale down until the window has passed again. It allows a full policy step at once, regardless of
/// earlier scaling.
#[derive(Clone, Debug, Default)]
pub struct ScalingHistory {
    recommendations: Vec<(Timestamp, i64)>,
    /// Scale-up events, followed by scale-down events, each with its change in replicas.
    scale_ups: Vec<(Timestamp, i64)>,
    scale_downs: Vec<(Timestamp, i64)>,
}

/// A condition's reason and message.
type Reason = (&'static str, &'static str);

/// The replica count after stabilization and rate limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Normalized {
    pub(super) replicas: i64,
    pub(super) able: Reason,
    pub(super) is_limited: bool,
    pub(super) limited: Reason,
}

const READY: Reason = ("ReadyForNewScale", "recommended size matches current size");
const STABILIZED_UP: Reason = (
    "ScaleUpStabilized",
    "recent recommendations were lower than current one, applying the lowest recent recommendation",
);
const STABILIZED_DOWN: Reason = (
    "ScaleDownStabilized",
    "recent recommendations were higher than current one, applying the highest recent recommendation",
);
const WITHIN: Reason = ("DesiredWithinRange", "the desired count is within the acceptable range");
const TOO_FAST_UP: Reason =
    ("ScaleUpLimit", "the desired replica count is increasing faster than the maximum scale rate");
const TOO_FAST_DOWN: Reason =
    ("ScaleDownLimit", "the desired replica count is decreasing faster than the maximum scale rate");
const TOO_MANY: Reason = ("TooManyReplicas", "the desired replica count is more than the maximum replica count");
const TOO_FEW: Reason = ("TooFewReplicas", "the desired replica count is less than the minimum replica count");

impl ScalingHistory {
    /// Prunes old history, and seeds an empty one with the current replica count.
    pub(super) fn begin(&mut self, current: i64, now: Timestamp) {
        for list in [&mut self.recommendations, &mut self.scale_ups, &mut self.scale_downs] {
            // An entry from before the clock was set back would stay in every window.
            list.retain(|(at, _)| *at <= now && now.duration_since(*at) <= RETENTION);
        }
        if self.recommendations.is_empty() {
            self.recommendations.push((now, current));
        }
    }

    /// Records a scale event.
    pub fn scaled(&mut self, from: i64, to: i64, now: Timestamp) {
        match to > from {
            true => self.scale_ups.push((now, to - from)),
            false => self.scale_downs.push((now, from - to)),
        }
    }

    /// Applies stabilization and rate limits to a recommendation.
    pub(super) fn normalize(
        &mut self,
        behavior: Option<&HorizontalPodAutoscalerBehavior>,
        (current, recommendation): (i64, i64),
        (min, max): (i64, i64),
        now: Timestamp,
    ) -> Normalized {
        let (stabilized, able) = match behavior {
            None => (self.highest(recommendation, now, DEFAULT_DOWN_WINDOW), STABILIZED_DOWN),
            Some(rules) => self.stabilized(rules, (current, recommendation), now),
        };
        self.recommendations.push((now, recommendation));
        let (allowed, limited) = match behavior {
            None => default_bounds(current, stabilized, min, max),
            Some(rules) => self.bounds(rules, (current, stabilized), (min, max), now),
        };
        let able = if stabilized == recommendation { READY } else { able };
        let (replicas, is_limited) =
            (stabilized.clamp(allowed.0, allowed.1), stabilized.clamp(allowed.0, allowed.1) != stabilized);
        Normalized { replicas, able, is_limited, limited: if is_limited { limited } else { WITHIN } }
    }

    fn recent(&self, now: Timestamp, window: SignedDuration) -> impl Iterator<Item = i64> + '_ {
        self.recommendations
            .iter()
            .filter(move |(at, _)| now.duration_since(*at) < window)
            .map(|(_, recommendation)| *recommendation)
    }

    fn highest(&self, recommendation: i64, now: Timestamp, window: SignedDuration) -> i64 {
        self.recent(now, window).fold(recommendation, i64::max)
    }

    /// Moves the replica count only as far as all recommendations in the window allow.
    fn stabilized(&self, rules: &Value, (current, recommendation): (i64, i64), now: Timestamp) -> (i64, Reason) {
        let window = |direction: &str| {
            let seconds = rules.pointer(&format!("/{direction}/stabilizationWindowSeconds")).and_then(Value::as_i64);
            seconds.map(SignedDuration::from_secs)
        };
        let up = window("scaleUp").unwrap_or(SignedDuration::ZERO);
        let lowest = self.recent(now, up).fold(recommendation, i64::min);
        let highest = self.highest(recommendation, now, window("scaleDown").unwrap_or(DEFAULT_DOWN_WINDOW));
        (current.max(lowest).min(highest), if recommendation >= current { STABILIZED_UP } else { STABILIZED_DOWN })
    }

    /// Returns the allowed range of replicas, and the reason for the limit.
    fn bounds(
        &self,
        behavior: &HorizontalPodAutoscalerBehavior,
        (current, recommendation): (i64, i64),
        (min, max): (i64, i64),
        now: Timestamp,
    ) -> ((i64, i64), Reason) {
        let step = |rules: &HPAScalingRules, proposed: fn(i64, &HPAScalingPolicy) -> i64| {
            let sizes = rules.policies().iter().map(|policy| {
                let period = SignedDuration::from_secs(policy.period_seconds());
                let moved = |list: &[(Timestamp, i64)]| {
                    list.iter().filter(|(at, _)| now.duration_since(*at) < period).map(|(_, by)| by).sum::<i64>()
                };
                proposed(current - moved(&self.scale_ups) + moved(&self.scale_downs), policy)
            });
            let picks_most = (rules.select_policy() != "Min") == (recommendation > current);
            match (rules.select_policy(), picks_most) {
                ("Disabled", _) => None,
                (_, true) => sizes.max(),
                (_, false) => sizes.min(),
            }
        };
        if recommendation > current {
            let limit = step(behavior.scale_up(), more).unwrap_or(current).max(current);
            return if max > limit { ((i64::MIN, limit), TOO_FAST_UP) } else { ((i64::MIN, max), TOO_MANY) };
        }
        if recommendation < current {
            let limit = step(behavior.scale_down(), fewer).unwrap_or(current).min(current);
            return if min < limit { ((limit, i64::MAX), TOO_FAST_DOWN) } else { ((min, i64::MAX), TOO_FEW) };
        }
        ((i64::MIN, i64::MAX), WITHIN)
    }
}

fn more(from: i64, policy: &HPAScalingPolicy) -> i64 {
    let value = policy.value();
    match policy.type_() {
        // Round up, or a small replica count would never grow.
        "Percent" => (from as f64 * (1.0 + value as f64 / 100.0)).ceil() as i64,
        _ => from + value,
    }
}

fn fewer(from: i64, policy: &HPAScalingPolicy) -> i64 {
    let value = policy.value();
    match policy.type_() {
        "Percent" => (from as f64 * (1.0 - value as f64 / 100.0)) as i64,
        _ => from - value,
    }
}

fn default_bounds(current: i64, recommendation: i64, min: i64, max: i64) -> ((i64, i64), Reason) {
    let limit = (current * 2).max(ALWAYS_ALLOWED);
    let why = match recommendation < min {
        true => TOO_FEW,
        false if max > limit => TOO_FAST_UP,
        false => TOO_MANY,
    };
    // The minimum exceeds the step limit only if it was raised since the last run.
    ((min, max.min(limit).max(min)), why)
}
