//! Limits the rate of scaling with stabilization windows and scaling policies.
//! Spec: <https://kubernetes.io/docs/tasks/run-application/horizontal-pod-autoscale/#configurable-scaling-behavior>.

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
    /// The time of each scale-up, and the replicas that it added.
    scale_ups: Vec<(Timestamp, i64)>,
    /// The time of each scale-down, and the replicas that it removed.
    scale_downs: Vec<(Timestamp, i64)>,
}

/// A condition's reason and message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Reason {
    pub(super) name: &'static str,
    pub(super) message: &'static str,
}

/// The target's replica count and the autoscaler's bounds.
#[derive(Clone, Copy)]
pub(super) struct Counts {
    pub(super) current: i64,
    pub(super) min: i64,
    pub(super) max: i64,
}

/// The replica counts that one step can reach, and the reason to report if a recommendation is outside them.
struct AllowedRange {
    min: i64,
    max: i64,
    reason: Reason,
}

/// The replica count after stabilization and rate limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Normalized {
    pub(super) replicas: i64,
    pub(super) able: Reason,
    pub(super) is_limited: bool,
    pub(super) limited: Reason,
}

const READY: Reason = Reason { name: "ReadyForNewScale", message: "recommended size matches current size" };
const STABILIZED_UP: Reason = Reason {
    name: "ScaleUpStabilized",
    message: "recent recommendations were lower than current one, applying the lowest recent recommendation",
};
const STABILIZED_DOWN: Reason = Reason {
    name: "ScaleDownStabilized",
    message: "recent recommendations were higher than current one, applying the highest recent recommendation",
};
const WITHIN: Reason =
    Reason { name: "DesiredWithinRange", message: "the desired count is within the acceptable range" };
const TOO_FAST_UP: Reason = Reason {
    name: "ScaleUpLimit",
    message: "the desired replica count is increasing faster than the maximum scale rate",
};
const TOO_FAST_DOWN: Reason = Reason {
    name: "ScaleDownLimit",
    message: "the desired replica count is decreasing faster than the maximum scale rate",
};
const TOO_MANY: Reason =
    Reason { name: "TooManyReplicas", message: "the desired replica count is more than the maximum replica count" };
const TOO_FEW: Reason =
    Reason { name: "TooFewReplicas", message: "the desired replica count is less than the minimum replica count" };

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
        if to > from {
            self.scale_ups.push((now, to - from));
        } else {
            self.scale_downs.push((now, from - to));
        }
    }

    /// Applies stabilization and rate limits to a recommendation.
    pub(super) fn normalize(
        &mut self,
        behavior: Option<&HorizontalPodAutoscalerBehavior>,
        counts: Counts,
        recommendation: i64,
        now: Timestamp,
    ) -> Normalized {
        let stabilized = match behavior {
            None => self.highest(recommendation, now, DEFAULT_DOWN_WINDOW),
            Some(behavior) => self.stabilized(behavior, counts.current, recommendation, now),
        };

        // Record the raw recommendation. A stabilized one would renew itself, and never leave the window.
        self.recommendations.push((now, recommendation));

        let able = if stabilized == recommendation {
            READY
        } else if behavior.is_some() && recommendation >= counts.current {
            STABILIZED_UP
        } else {
            STABILIZED_DOWN
        };

        let allowed = match behavior {
            None => default_range(counts, stabilized),
            Some(behavior) => self.allowed_range(behavior, counts, stabilized, now),
        };
        let replicas = stabilized.clamp(allowed.min, allowed.max);
        let is_limited = replicas != stabilized;
        Normalized { replicas, able, is_limited, limited: if is_limited { allowed.reason } else { WITHIN } }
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
    fn stabilized(
        &self,
        behavior: &HorizontalPodAutoscalerBehavior,
        current: i64,
        recommendation: i64,
        now: Timestamp,
    ) -> i64 {
        let window = |rules: &HPAScalingRules| rules.stabilization_window_seconds_opt().map(SignedDuration::from_secs);
        let up_window = window(behavior.scale_up()).unwrap_or(SignedDuration::ZERO);
        let down_window = window(behavior.scale_down()).unwrap_or(DEFAULT_DOWN_WINDOW);

        let lowest = self.recent(now, up_window).fold(recommendation, i64::min);
        let highest = self.highest(recommendation, now, down_window);
        current.max(lowest).min(highest)
    }

    /// Returns the replica counts that the scaling policies and the bounds allow in the direction of the
    /// recommendation.
    fn allowed_range(
        &self,
        behavior: &HorizontalPodAutoscalerBehavior,
        counts: Counts,
        recommendation: i64,
        now: Timestamp,
    ) -> AllowedRange {
        let Counts { current, min, max } = counts;

        if recommendation > current {
            let limit = self.scale_up_limit(behavior.scale_up(), current, now);
            let reason = if max > limit { TOO_FAST_UP } else { TOO_MANY };
            return AllowedRange { min: i64::MIN, max: max.min(limit), reason };
        }
        if recommendation < current {
            let limit = self.scale_down_limit(behavior.scale_down(), current, now);
            let reason = if min < limit { TOO_FAST_DOWN } else { TOO_FEW };
            return AllowedRange { min: min.max(limit), max: i64::MAX, reason };
        }
        AllowedRange { min: i64::MIN, max: i64::MAX, reason: WITHIN }
    }

    fn scale_up_limit(&self, rules: &HPAScalingRules, current: i64, now: Timestamp) -> i64 {
        let limits = rules.policies().iter().map(|policy| step_up(self.at_period_start(policy, current, now), policy));
        let limit = match rules.select_policy() {
            "Disabled" => None,
            "Min" => limits.min(),
            _ => limits.max(),
        };
        limit.unwrap_or(current).max(current)
    }

    fn scale_down_limit(&self, rules: &HPAScalingRules, current: i64, now: Timestamp) -> i64 {
        let limits =
            rules.policies().iter().map(|policy| step_down(self.at_period_start(policy, current, now), policy));
        let limit = match rules.select_policy() {
            "Disabled" => None,
            // The smallest change leaves the most replicas.
            "Min" => limits.max(),
            _ => limits.min(),
        };
        limit.unwrap_or(current).min(current)
    }

    /// Returns the replica count at the start of a policy's period.
    fn at_period_start(&self, policy: &HPAScalingPolicy, current: i64, now: Timestamp) -> i64 {
        let period = SignedDuration::from_secs(policy.period_seconds());
        let change = |events: &[(Timestamp, i64)]| -> i64 {
            events.iter().filter(|(at, _)| now.duration_since(*at) < period).map(|(_, replicas)| replicas).sum()
        };
        current - change(&self.scale_ups) + change(&self.scale_downs)
    }
}

fn step_up(from: i64, policy: &HPAScalingPolicy) -> i64 {
    let value = policy.value();
    match policy.type_() {
        // Round up, or a small replica count would never grow. No percentage of zero would grow at all.
        "Percent" => ((from as f64 * (1.0 + value as f64 / 100.0)).ceil() as i64).max(1),
        _ => from + value,
    }
}

fn step_down(from: i64, policy: &HPAScalingPolicy) -> i64 {
    let value = policy.value();
    match policy.type_() {
        "Percent" => (from as f64 * (1.0 - value as f64 / 100.0)) as i64,
        _ => from - value,
    }
}

/// Returns the replica counts that one step can reach without `spec.behavior`.
fn default_range(Counts { current, min, max }: Counts, recommendation: i64) -> AllowedRange {
    let limit = (current * 2).max(ALWAYS_ALLOWED);
    let reason = if recommendation < min {
        TOO_FEW
    } else if max > limit {
        TOO_FAST_UP
    } else {
        TOO_MANY
    };

    // The minimum exceeds the step limit only if it was raised since the last run.
    AllowedRange { min, max: max.min(limit).max(min), reason }
}
