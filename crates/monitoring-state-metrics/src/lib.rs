//! Object state metrics with the names, labels and values of kube-state-metrics, so that existing dashboards and rules
//! work. [`KINDS`] lists them, and [`KindMetrics::collect`] computes them. See
//! <https://github.com/kubernetes/kube-state-metrics/tree/main/docs/metrics>.
//!
//! Annotation metrics and those that upstream disables by default are omitted. All of an object's labels are exported.

mod cluster;
mod network;
mod pod;
mod read;
mod storage;
mod workload;

use api::kinds::Kind;
use api_json::Value;
use read::Read;

/// The metrics of one kind.
#[derive(Debug)]
pub struct KindMetrics {
    /// The kind.
    pub kind: &'static Kind,
    /// The labels on all of its metrics, each with the JSON pointer of its value.
    labels: &'static [(&'static str, &'static str)],
    families: &'static [&'static [Family]],
}

/// A metric family.
#[derive(Debug)]
pub struct Family {
    /// The metric name.
    pub name: &'static str,
    read: Read,
}

impl Family {
    const fn of(name: &'static str, read: Read) -> Self {
        Self { name, read }
    }

    /// Returns whether the metric is a counter.
    #[must_use]
    pub fn is_counter(&self) -> bool {
        self.name.ends_with("_total")
    }
}

/// The metrics of all kinds. Pods come first, because each node records its own.
pub const KINDS: &[KindMetrics] = &[
    pod::PODS,
    workload::DEPLOYMENTS,
    workload::REPLICA_SETS,
    workload::STATEFUL_SETS,
    workload::DAEMON_SETS,
    workload::JOBS,
    workload::CRON_JOBS,
    workload::AUTOSCALERS,
    cluster::NODES,
    cluster::NAMESPACES,
    cluster::QUOTAS,
    cluster::LIMIT_RANGES,
    cluster::BUDGETS,
    cluster::CONFIG_MAPS,
    cluster::SECRETS,
    storage::CLAIMS,
    storage::VOLUMES,
    storage::CLASSES,
    network::SERVICES,
    network::INGRESSES,
    network::POLICIES,
];

impl KindMetrics {
    /// Returns the kind's metric families, in order.
    pub fn families(&self) -> impl Iterator<Item = &'static Family> {
        self.families.iter().copied().flatten()
    }

    /// Calls `take` for each sample of an object, with the family's index, the labels (some may be empty) and the
    /// value.
    pub fn collect(&self, object: &Value, mut take: impl FnMut(usize, &[(&str, &str)], f64)) {
        let text = |at: &str| object.pointer(at).and_then(Value::as_str).unwrap_or_default();
        let own: Vec<(&str, &str)> = self.labels.iter().map(|(label, at)| (*label, text(at))).collect();
        for (index, family) in self.families().enumerate() {
            family.read.of(object, &mut |labels, value| {
                let mut all = Vec::with_capacity(own.len() + labels.len());
                all.extend_from_slice(&own);
                all.extend_from_slice(labels);
                take(index, &all, value);
            });
        }
    }
}

#[cfg(test)]
mod tests;
