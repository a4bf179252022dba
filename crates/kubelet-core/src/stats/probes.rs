//! `/metrics/probes`: the results of each container's probes.

use std::collections::BTreeMap;

use container_types::PodRef;

use super::exposition::Page;
use crate::probe::{ProbeKind, ProbeResult};

/// The labels that distinguish a pod's counters.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Series {
    container: String,
    probe_type: &'static str,
    result: &'static str,
}

/// Counters of probe results, by pod UID.
#[derive(Debug, Default)]
pub struct ProbeCounters(BTreeMap<String, (PodRef, BTreeMap<Series, u64>)>);

impl ProbeCounters {
    /// Counts one result.
    pub fn count(&mut self, pod: PodRef, container: &str, kind: ProbeKind, result: &ProbeResult) {
        let result = match result {
            ProbeResult::Success | ProbeResult::Warning(_) => "successful",
            ProbeResult::Failure(_) => "failed",
            ProbeResult::Error(_) => "unknown",
        };
        let series = Series { container: container.to_owned(), probe_type: kind.as_str(), result };

        let (_, counts) = self.0.entry(pod.uid.clone()).or_insert((pod, BTreeMap::new()));
        *counts.entry(series).or_default() += 1;
    }

    /// Removes the counters of a deleted pod.
    pub fn remove(&mut self, uid: &str) {
        self.0.remove(uid);
    }

    /// Renders the counters in the Prometheus text format.
    #[must_use]
    pub fn render(&self) -> String {
        let mut page = Page::default();
        let mut family = page.family("prober_probe_total", "counter", "Probe results");

        for (pod, counts) in self.0.values() {
            for (Series { container, probe_type, result }, count) in counts {
                let labels = [
                    ("container", container.as_str()),
                    ("namespace", &pod.namespace),
                    ("pod", &pod.name),
                    ("pod_uid", &pod.uid),
                    ("probe_type", probe_type),
                    ("result", result),
                ];
                family.add(&labels, count);
            }
        }

        page.text()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_results_until_pod_is_removed() {
        let pod = |uid: &str| PodRef { uid: uid.into(), namespace: "n".into(), name: "p".into() };
        let mut counters = ProbeCounters::default();
        for result in [ProbeResult::Success, ProbeResult::Warning(String::new()), ProbeResult::Failure(String::new())] {
            counters.count(pod("1"), "c", ProbeKind::Liveness, &result);
            counters.count(pod("2"), "c", ProbeKind::Liveness, &result);
        }
        counters.remove("2");
        let series = r#"prober_probe_total{container="c",namespace="n",pod="p",pod_uid="1",probe_type="Liveness""#;
        let expect = [format!(r#"{series},result="failed"}} 1"#), format!(r#"{series},result="successful"}} 2"#)];
        assert_eq!(counters.render().lines().skip(2).collect::<Vec<_>>(), expect);
    }
}
