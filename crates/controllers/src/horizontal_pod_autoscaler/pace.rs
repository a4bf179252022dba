//! Limits the rate of scaling with stabilization windows and scaling policies.
//! Spec: <https://kubernetes.io/docs/tasks/run-application/horizontal-pod-autoscale/#configurable-scaling-behavior>.

use api::kinds::{
    read::{items, text},
    workload::count,
};
use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

/// The default stabilization window for scaling down.
const CALM_DOWN: SignedDuration = SignedDuration::from_mins(5);

/// How long history is retained. The API allows no longer window or period.
const MEMORY: SignedDuration = SignedDuration::from_hours(1);

/// Without `spec.behavior`, one step can double the replicas or scale up to this many.
const ALWAYS_ALLOWED: i64 = 4;

/// One autoscaler's recent recommendations and scale events.
///
/// Only the leader holds this state. A new leader starts with the current replica count as its only recommendation, so
/// it does not scale down until the window has passed again. It allows a full policy step at once, regardless of
/// earlier scaling.
#[derive(Clone, Debug, Default)]
pub struct Memory {
    wishes: Vec<(Timestamp, i64)>,
    /// Scale-up events, followed by scale-down events, each with its change in replicas.
    grown: Vec<(Timestamp, i64)>,
    shrunk: Vec<(Timestamp, i64)>,
}

/// A condition's reason and message.
type Why = (&'static str, &'static str);

/// The replica count after stabilization and rate limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Paced {
    pub(super) replicas: i64,
    pub(super) able: Why,
    pub(super) is_limited: bool,
    pub(super) limited: Why,
}

const READY: Why = ("ReadyForNewScale", "recommended size matches current size");
const CALMED_UP: Why = (
    "ScaleUpStabilized",
    "recent recommendations were lower than current one, applying the lowest recent recommendation",
);
const CALMED_DOWN: Why = (
    "ScaleDownStabilized",
    "recent recommendations were higher than current one, applying the highest recent recommendation",
);
const WITHIN: Why = ("DesiredWithinRange", "the desired count is within the acceptable range");
const TOO_FAST_UP: Why = ("ScaleUpLimit", "the desired replica count is increasing faster than the maximum scale rate");
const TOO_FAST_DOWN: Why =
    ("ScaleDownLimit", "the desired replica count is decreasing faster than the maximum scale rate");
const TOO_MANY: Why = ("TooManyReplicas", "the desired replica count is more than the maximum replica count");
const TOO_FEW: Why = ("TooFewReplicas", "the desired replica count is less than the minimum replica count");

impl Memory {
    /// Prunes old history, and seeds an empty one with the current replica count.
    pub(super) fn begin(&mut self, current: i64, now: Timestamp) {
        for list in [&mut self.wishes, &mut self.grown, &mut self.shrunk] {
            list.retain(|(at, _)| now.duration_since(*at) <= MEMORY);
        }
        if self.wishes.is_empty() {
            self.wishes.push((now, current));
        }
    }

    /// Records a scale event.
    pub fn scaled(&mut self, from: i64, to: i64, now: Timestamp) {
        match to > from {
            true => self.grown.push((now, to - from)),
            false => self.shrunk.push((now, from - to)),
        }
    }

    /// Applies stabilization and rate limits to a recommendation.
    pub(super) fn pace(
        &mut self,
        behavior: Option<&Value>,
        (current, wish): (i64, i64),
        (least, most): (i64, i64),
        now: Timestamp,
    ) -> Paced {
        let behavior = behavior.filter(|behavior| behavior.is_object());
        let (calmed, able) = match behavior {
            None => (self.highest(wish, now, CALM_DOWN), CALMED_DOWN),
            Some(rules) => self.calmed(rules, (current, wish), now),
        };
        self.wishes.push((now, wish));
        let (allowed, limited) = match behavior {
            None => usual_bounds(current, calmed, least, most),
            Some(rules) => self.bounds(rules, (current, calmed), (least, most), now),
        };
        let able = if calmed == wish { READY } else { able };
        let (replicas, is_limited) = (calmed.clamp(allowed.0, allowed.1), calmed.clamp(allowed.0, allowed.1) != calmed);
        Paced { replicas, able, is_limited, limited: if is_limited { limited } else { WITHIN } }
    }

    fn recent(&self, now: Timestamp, window: SignedDuration) -> impl Iterator<Item = i64> + '_ {
        self.wishes.iter().filter(move |(at, _)| now.duration_since(*at) < window).map(|(_, wish)| *wish)
    }

    fn highest(&self, wish: i64, now: Timestamp, window: SignedDuration) -> i64 {
        self.recent(now, window).fold(wish, i64::max)
    }

    /// Moves the replica count only as far as all recommendations in the window allow.
    fn calmed(&self, rules: &Value, (current, wish): (i64, i64), now: Timestamp) -> (i64, Why) {
        let window = |direction: &str| {
            let seconds = rules.pointer(&format!("/{direction}/stabilizationWindowSeconds")).and_then(Value::as_i64);
            seconds.map(SignedDuration::from_secs)
        };
        let up = window("scaleUp").unwrap_or(SignedDuration::ZERO);
        let lowest = self.recent(now, up).fold(wish, i64::min);
        let highest = self.highest(wish, now, window("scaleDown").unwrap_or(CALM_DOWN));
        (current.max(lowest).min(highest), if wish >= current { CALMED_UP } else { CALMED_DOWN })
    }

    /// Returns the allowed range of replicas, and the reason for the limit.
    fn bounds(
        &self,
        rules: &Value,
        (current, wish): (i64, i64),
        (least, most): (i64, i64),
        now: Timestamp,
    ) -> ((i64, i64), Why) {
        let step = |direction: &str, proposed: fn(i64, &Value) -> i64| {
            let rules = &rules[direction];
            let sizes = items(rules, "/policies").iter().map(|policy| {
                let period = SignedDuration::from_secs(count(policy, "/periodSeconds"));
                let moved = |list: &[(Timestamp, i64)]| {
                    list.iter().filter(|(at, _)| now.duration_since(*at) < period).map(|(_, by)| by).sum::<i64>()
                };
                proposed(current - moved(&self.grown) + moved(&self.shrunk), policy)
            });
            let picks_most = (text(rules, "/selectPolicy") != "Min") == (direction == "scaleUp");
            match (text(rules, "/selectPolicy"), picks_most) {
                ("Disabled", _) => None,
                (_, true) => sizes.max(),
                (_, false) => sizes.min(),
            }
        };
        if wish > current {
            let limit = step("scaleUp", more).unwrap_or(current).max(current);
            return if most > limit { ((i64::MIN, limit), TOO_FAST_UP) } else { ((i64::MIN, most), TOO_MANY) };
        }
        if wish < current {
            let limit = step("scaleDown", fewer).unwrap_or(current).min(current);
            return if least < limit { ((limit, i64::MAX), TOO_FAST_DOWN) } else { ((least, i64::MAX), TOO_FEW) };
        }
        ((i64::MIN, i64::MAX), WITHIN)
    }
}

fn more(from: i64, policy: &Value) -> i64 {
    let value = count(policy, "/value");
    match text(policy, "/type") {
        // Round up, or a small replica count would never grow.
        "Percent" => (from as f64 * (1.0 + value as f64 / 100.0)).ceil() as i64,
        _ => from + value,
    }
}

fn fewer(from: i64, policy: &Value) -> i64 {
    let value = count(policy, "/value");
    match text(policy, "/type") {
        "Percent" => (from as f64 * (1.0 - value as f64 / 100.0)) as i64,
        _ => from - value,
    }
}

fn usual_bounds(current: i64, wish: i64, least: i64, most: i64) -> ((i64, i64), Why) {
    let limit = (current * 2).max(ALWAYS_ALLOWED);
    let why = match wish < least {
        true => TOO_FEW,
        false if most > limit => TOO_FAST_UP,
        false => TOO_MANY,
    };
    // The minimum exceeds the step limit only if it was raised since the last run.
    ((least, most.min(limit).max(least)), why)
}
