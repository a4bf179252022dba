//! The scheduler's metrics, under kube-scheduler's names. They outlive each term of leadership.

use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

/// Larger attempt counts share one label value.
const ATTEMPTS_MAX: u32 = 15;

/// The `profile` and `result` labels.
type AttemptLabels = [(&'static str, &'static str); 2];

/// The scheduler's metrics since this process started.
#[derive(Debug)]
pub struct SchedulerMetrics {
    attempts: Family<AttemptLabels, Counter>,
    attempt_duration: Family<AttemptLabels, Histogram>,
    pod_duration: Family<[(&'static str, String); 1], Histogram>,
    /// Seconds spent filtering and scoring nodes in each attempt.
    pub algorithm_duration: Histogram,
    /// The victims of each preemption.
    pub preemption_victims: Histogram,
    /// Pods in the active queue, backing off, and unschedulable.
    pending: [Gauge; 3],
}

impl Default for SchedulerMetrics {
    fn default() -> Self {
        let short = || Histogram::new(exponential_buckets(0.001, 2.0, 15));
        Self {
            attempts: Family::default(),
            attempt_duration: Family::new_with_constructor(short),
            pod_duration: Family::new_with_constructor(|| Histogram::new(exponential_buckets(0.01, 2.0, 20))),
            algorithm_duration: short(),
            preemption_victims: Histogram::new(exponential_buckets(1.0, 2.0, 7)),
            pending: Default::default(),
        }
    }
}

impl SchedulerMetrics {
    /// Records an attempt, including its binding. `result` is `scheduled`, `unschedulable` or `error`.
    pub fn observe_attempt(&self, profile: &'static str, result: &'static str, took: Duration) {
        let labels = [("profile", profile), ("result", result)];
        self.attempts.get_or_create(&labels).inc();
        self.attempt_duration.get_or_create(&labels).observe(took.as_secs_f64());
    }

    /// Records the time from a pod's first attempt until it was bound.
    pub fn observe_pod(&self, attempts: u32, took: Duration) {
        let attempts = if attempts < ATTEMPTS_MAX { attempts.to_string() } else { format!("{ATTEMPTS_MAX}+") };
        self.pod_duration.get_or_create(&[("attempts", attempts)]).observe(took.as_secs_f64());
    }

    /// Sets the numbers of active, backing-off and unschedulable pods.
    pub fn set_pending(&self, counts: [usize; 3]) {
        for (gauge, count) in self.pending.iter().zip(counts) {
            gauge.set(i64::try_from(count).unwrap_or(i64::MAX));
        }
    }

    /// Adds the metrics to a registry.
    pub fn register(&self, registry: &mut Registry) {
        let registry = registry.sub_registry_with_prefix("scheduler");
        registry.register("schedule_attempts", "Scheduling attempts by result", self.attempts.clone());

        let help = "Duration of a scheduling attempt, including the binding";
        registry.register("scheduling_attempt_duration_seconds", help, self.attempt_duration.clone());

        let help = "Time to filter and score the nodes for a pod";
        registry.register("scheduling_algorithm_duration_seconds", help, self.algorithm_duration.clone());

        let help = "Time from a pod's first attempt until it is bound";
        registry.register("pod_scheduling_sli_duration_seconds", help, self.pod_duration.clone());

        registry.register("preemption_victims", "Pods evicted by a preemption", self.preemption_victims.clone());

        let pending = Family::<[(&str, &str); 1], Gauge>::default();
        for (queue, gauge) in ["active", "backoff", "unschedulable"].into_iter().zip(&self.pending) {
            pending.get_or_create(&[("queue", queue)]).set(gauge.get());
        }
        registry.register("pending_pods", "Pods waiting to be scheduled, by queue", pending);
    }
}
