//! QoS classes, and the conversion of requests and limits to cgroup settings.
//!
//! See <https://kubernetes.io/docs/concepts/workloads/pods/pod-qos/>.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use api::quantity::Quantity;
use api_json::Map;
use api_views::{Container, Pod, ResourceRequirements};
use container_types::Resources;

use crate::node::ResourceList;
use crate::pod_spec::{PodContainers, is_sidecar};

pub mod resize;
pub(crate) mod total;

/// A [`Quantity`] counts billionths of a unit.
pub(crate) const NANOS_PER_UNIT: i128 = 1_000_000_000;

pub(crate) const MILLIS_PER_CPU: i64 = 1_000;

/// The resources that determine the QoS class.
const QOS_RESOURCES: [&str; 2] = ["cpu", "memory"];

/// The CFS period in microseconds. Upstream's default.
const CPU_PERIOD: u64 = 100_000;

/// The kernel's minimum CFS quota, in microseconds.
const CPU_QUOTA_MIN: i64 = 1_000;

/// The kernel's range of CPU shares.
const CPU_SHARES_MIN: i64 = 2;
const CPU_SHARES_MAX: i64 = 262_144;

const SHARES_PER_CPU: i64 = 1_024;

/// An OOM score is in thousandths of the node's memory.
const OOM_SCALE: i64 = 1_000;

/// OOM score adjustments by QoS class, as upstream.
const OOM_GUARANTEED: i64 = -997;
const OOM_BEST_EFFORT: i64 = 1_000;

/// The priority of `system-node-critical`. Its pods get the OOM score of Guaranteed pods.
const NODE_CRITICAL: i64 = crate::eviction::CRITICAL + 1_000;

/// `qosClass`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Qos {
    /// Every container has CPU and memory limits that equal its requests.
    Guaranteed,
    /// At least one request or limit is set.
    Burstable,
    /// No requests or limits are set.
    BestEffort,
}

impl Qos {
    /// Returns the API's name for the class.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Guaranteed => "Guaranteed",
            Self::Burstable => "Burstable",
            Self::BestEffort => "BestEffort",
        }
    }
}

/// Returns a quantity from a resource list, or `None` if it is missing or malformed.
#[must_use]
pub fn quantity(list: &Map, resource: &str) -> Option<Quantity> {
    Quantity::from_json(list.get(resource)?).ok()
}

/// Returns the amount of a resource in one of the node's lists, such as its allocatable resources.
pub(crate) fn node_quantity(list: &ResourceList, resource: &str) -> Option<Quantity> {
    Quantity::from_json(list.get(resource)?).ok()
}

/// Returns a quantity from a resource list. Zero counts as unset.
fn positive(list: &Map, resource: &str) -> Option<Quantity> {
    quantity(list, resource).filter(|quantity| quantity.nanos() > 0)
}

/// Returns a pod's QoS class.
#[must_use]
pub fn qos(pod: &Pod) -> Qos {
    let requirements: Vec<&ResourceRequirements> = match pod.spec().resources_opt() {
        Some(pod_level) if !pod_level.limits().is_empty() || !pod_level.requests().is_empty() => vec![pod_level],
        _ => pod.regular_containers().map(|container| container.resources()).collect(),
    };

    if requirements.iter().copied().all(is_best_effort) {
        Qos::BestEffort
    } else if requirements.iter().copied().all(is_guaranteed) {
        Qos::Guaranteed
    } else {
        Qos::Burstable
    }
}

fn is_best_effort(resources: &ResourceRequirements) -> bool {
    let is_unset =
        |name| positive(resources.requests(), name).is_none() && positive(resources.limits(), name).is_none();
    QOS_RESOURCES.into_iter().all(is_unset)
}

fn is_guaranteed(resources: &ResourceRequirements) -> bool {
    QOS_RESOURCES.into_iter().all(|name| {
        let Some(limit) = positive(resources.limits(), name) else { return false };
        // The API server defaults a missing request to the limit.
        positive(resources.requests(), name).is_none_or(|request| request == limit)
    })
}

/// Returns a pod's memory limit in bytes, or `None` if any container is unlimited.
#[must_use]
pub fn memory_limit(pod: &Pod) -> Option<i64> {
    if !total::is_limited(pod, "memory") {
        return None;
    }

    let bytes = total::total(pod, |resources| resources.limits()).get("memory")?.value();
    (bytes > 0).then_some(bytes)
}

/// Returns the huge page limits in bytes, by page size.
fn huge_pages<'a>(limits: impl Iterator<Item = (&'a String, Quantity)>) -> BTreeMap<u64, u64> {
    let bytes = |amount: &Quantity| u64::try_from(amount.value()).ok();
    let sized = |(name, amount): (&String, Quantity)| {
        let size: Quantity = name.strip_prefix("hugepages-")?.parse().ok()?;
        Some((bytes(&size)?, bytes(&amount)?))
    };
    limits.filter_map(sized).collect()
}

/// Returns a pod's cgroup: `<root>/pod<uid>`, under `burstable` or `besteffort` for those classes.
#[must_use]
pub fn cgroup_parent(root: &Path, pod: &Pod) -> PathBuf {
    let leaf = format!("pod{}", pod.metadata().uid());
    match qos(pod) {
        Qos::Guaranteed => root.join(leaf),
        Qos::Burstable => root.join("burstable").join(leaf),
        Qos::BestEffort => root.join("besteffort").join(leaf),
    }
}

/// Returns a container's cgroup settings.
#[must_use]
pub fn container_resources(pod: &Pod, container: &Container, memory_capacity: i64, pids_max: Option<i64>) -> Resources {
    let limits = container.resources().limits();
    let requests = container.resources().requests();
    let limit = |name| positive(limits, name).or_else(|| positive(pod.spec().resources().limits(), name));

    let cpu_limit = limit("cpu").map(|cpu| cpu.milli_value());
    let cpu_request = positive(requests, "cpu").map(|cpu| cpu.milli_value());

    Resources {
        cpu_shares: Some(shares(cpu_request.or(cpu_limit).unwrap_or_default())),
        cpu_quota: cpu_limit.map(quota),
        cpu_period: cpu_limit.and(Some(CPU_PERIOD)),
        memory_bytes_max: limit("memory").map(|memory| memory.value()),
        pids_max,
        huge_pages: Some(huge_pages(limits.keys().filter_map(|name| Some((name, quantity(limits, name)?))))),
        oom_score_adj: Some(oom_score_adj(pod, container, memory_capacity)),
    }
}

/// Returns the settings of the pod cgroup. A limit is set only if the pod or every container has it.
#[must_use]
pub fn pod_resources(pod: &Pod) -> Resources {
    let limits = total::limits(pod);
    let cpu_limit = limits.get("cpu").map(Quantity::milli_value);
    let cpu_request = total::requests(pod).get("cpu").map(Quantity::milli_value);

    Resources {
        cpu_shares: Some(shares(cpu_request.or(cpu_limit).unwrap_or_default())),
        cpu_quota: cpu_limit.map(quota),
        cpu_period: cpu_limit.and(Some(CPU_PERIOD)),
        memory_bytes_max: limits.get("memory").map(Quantity::value),
        huge_pages: Some(huge_pages(limits.iter().map(|(name, amount)| (name, amount.clone())))),
        ..Resources::default()
    }
}

/// Returns the CPU shares of the parent cgroup of all pods and of the QoS class cgroups.
///
/// The root's ancestors get the root's share, because only the topmost cgroup competes with the host's other processes.
#[must_use]
pub fn qos_cgroups<'a>(root: &Path, cpu_milli: i64, pods: impl Iterator<Item = &'a Pod>) -> Vec<(PathBuf, Resources)> {
    let burstable = pods.filter(|pod| qos(pod) == Qos::Burstable);
    let burstable_milli = burstable.map(cpu_request_milli).fold(0, i64::saturating_add);

    let share = |milli: i64| Resources { cpu_shares: Some(shares(milli)), ..Resources::default() };
    let ancestors = root.ancestors().filter(|cgroup| cgroup.file_name().is_some());
    let mut cgroups: Vec<_> = ancestors.map(|cgroup| (cgroup.to_owned(), share(cpu_milli))).collect();
    cgroups.push((root.join("burstable"), share(burstable_milli)));
    cgroups.push((root.join("besteffort"), share(0)));
    cgroups
}

/// Returns a pod's CPU request including overhead.
fn cpu_request_milli(pod: &Pod) -> i64 {
    let requested = total::total(pod, |resources| resources.requests()).get("cpu").map_or(0, Quantity::milli_value);
    let overhead = positive(pod.spec().overhead(), "cpu").map_or(0, |cpu| cpu.milli_value());
    requested.saturating_add(overhead)
}

/// Converts a CPU limit to microseconds per period.
fn quota(milli: i64) -> i64 {
    (milli.saturating_mul(CPU_PERIOD as i64) / MILLIS_PER_CPU).max(CPU_QUOTA_MIN)
}

/// Converts millicores to cgroup v1 CPU shares.
fn shares(milli: i64) -> u64 {
    (milli.saturating_mul(SHARES_PER_CPU) / MILLIS_PER_CPU).clamp(CPU_SHARES_MIN, CPU_SHARES_MAX).unsigned_abs()
}

/// Returns a container's OOM score adjustment. Among Burstable containers, those with larger memory requests are killed
/// later.
fn oom_score_adj(pod: &Pod, container: &Container, memory_capacity: i64) -> i32 {
    let is_node_critical = pod.spec().priority() >= NODE_CRITICAL;
    let score = match qos(pod) {
        _ if is_node_critical => OOM_GUARANTEED,
        Qos::Guaranteed => OOM_GUARANTEED,
        Qos::BestEffort => OOM_BEST_EFFORT,
        Qos::Burstable => burstable_score(pod, container, memory_capacity),
    };

    i32::try_from(score).unwrap_or_default()
}

/// Returns the `oom_score_adj` of a container in a Burstable pod. The more memory it requests, the later it is killed.
fn burstable_score(pod: &Pod, container: &Container, memory_capacity: i64) -> i64 {
    let shared = unrequested_memory_per_container(pod);
    let score = |scored: &Container| {
        score_for_request(memory_request(scored.resources()).saturating_add(shared), memory_capacity)
    };

    // A sidecar's score is capped at the highest score of the main containers, so that it is not the first to be
    // killed.
    let runs_as_sidecar =
        pod.spec().init_containers().iter().any(|init| init.name() == container.name() && is_sidecar(init));
    if runs_as_sidecar && let Some(first_killed) = pod.spec().containers().iter().map(score).max() {
        return score(container).min(first_killed);
    }

    score(container)
}

fn memory_request(resources: &ResourceRequirements) -> i64 {
    positive(resources.requests(), "memory").map_or(0, |memory| memory.value())
}

/// Returns each container's share of the pod-level memory request that no container requests for itself.
fn unrequested_memory_per_container(pod: &Pod) -> i64 {
    let Some(pod_level) = pod.spec().resources_opt().map(memory_request).filter(|bytes| *bytes > 0) else { return 0 };

    let requested =
        total::of_containers(pod, |resources| resources.requests()).get("memory").map_or(0, Quantity::value);
    let count = i64::try_from(pod.spec().init_containers().len() + pod.spec().containers().len()).unwrap_or(i64::MAX);
    (pod_level - requested) / count.max(1)
}

/// Returns an `oom_score_adj` that falls as `request` takes a larger share of the node's memory.
fn score_for_request(request: i64, memory_capacity: i64) -> i64 {
    let share = i128::from(request) * i128::from(OOM_SCALE) / i128::from(memory_capacity.max(1));
    let score = OOM_SCALE - i64::try_from(share).unwrap_or(OOM_SCALE);

    // Keep the score between Guaranteed and BestEffort.
    score.clamp(OOM_SCALE + OOM_GUARANTEED, OOM_BEST_EFFORT - 1)
}

#[cfg(test)]
mod tests {
    use api_json::{Value, json};

    use super::*;

    fn pod(resources: &[Value]) -> Pod {
        let containers =
            resources.iter().enumerate().map(|(at, one)| json!({"name": format!("c{at}"), "resources": one}));
        Pod::from(json!({"metadata": {"uid": "u"}, "spec": {"containers": containers.collect::<Vec<_>>()}}))
    }

    #[test]
    fn qos_class_follows_requests_and_limits() {
        let check = |resources: &[Value], expect: Qos, parent: &str| {
            let pod = pod(resources);
            assert_eq!(qos(&pod), expect, "{resources:?}");
            assert_eq!(cgroup_parent(Path::new("/r"), &pod), Path::new(parent));
        };
        let full = json!({"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "1000m", "memory": "1024Mi"}});
        check(&[json!({})], Qos::BestEffort, "/r/besteffort/podu");
        check(&[json!({"requests": {"cpu": "0"}})], Qos::BestEffort, "/r/besteffort/podu");
        check(&[json!({"requests": {"example.com/gpu": "1"}})], Qos::BestEffort, "/r/besteffort/podu");
        check(std::slice::from_ref(&full), Qos::Guaranteed, "/r/podu");
        check(&[json!({"limits": {"cpu": "1", "memory": "1Gi"}})], Qos::Guaranteed, "/r/podu");
        check(&[full.clone(), json!({})], Qos::Burstable, "/r/burstable/podu");
        check(&[json!({"limits": {"memory": "1Gi"}})], Qos::Burstable, "/r/burstable/podu");
        check(
            &[json!({"limits": {"cpu": 1, "memory": "1Gi"}, "requests": {"cpu": "500m"}})],
            Qos::Burstable,
            "/r/burstable/podu",
        );
    }

    #[test]
    fn cgroup_settings_match_upstream() {
        let check = |resources: Value, shares: u64, quota: Option<i64>, memory: Option<i64>, oom: i32| {
            let pod = pod(&[resources]);
            let found = container_resources(&pod, &pod.spec().containers()[0], 8 << 30, Some(100));
            let period = quota.map(|_| 100_000);
            assert_eq!((found.cpu_shares, found.cpu_quota, found.cpu_period), (Some(shares), quota, period));
            assert_eq!((found.memory_bytes_max, found.oom_score_adj), (memory, Some(oom)));
        };
        check(json!({}), 2, None, None, 1_000);
        check(json!({"requests": {"cpu": "250m"}}), 256, None, None, 999);
        check(json!({"limits": {"cpu": "1.5"}}), 1_536, Some(150_000), None, 999);
        check(json!({"limits": {"cpu": "1m"}}), 2, Some(1_000), None, 999);
        check(json!({"requests": {"memory": "2Gi"}}), 2, None, None, 750);
        check(json!({"requests": {"memory": "8Gi"}}), 2, None, None, 3);
        check(json!({"limits": {"cpu": "1", "memory": "64Mi"}}), 1_024, Some(100_000), Some(64 << 20), -997);
    }

    #[test]
    fn oom_score_counts_pod_level_memory_and_protects_sidecars() {
        let check = |pod_level: Value, expect: [i32; 3]| {
            let memory = |amount: &str| json!({"requests": {"memory": amount}});
            let mut pod = pod(&[memory("1Gi"), memory("2Gi")]);
            pod.spec_mut().set_init_containers(json!([{"name": "s", "restartPolicy": "Always"}]));
            pod.spec_mut().set_resources(pod_level);
            let scores: Vec<i32> = pod.all_containers().map(|(_, one)| oom_score_adj(&pod, one, 10 << 30)).collect();
            assert_eq!(scores, expect);
        };
        check(Value::Null, [900, 900, 800]);
        check(json!({"requests": {"memory": "6Gi"}}), [800, 800, 700]);
    }

    #[test]
    fn qos_cgroups_get_requested_cpu_shares() {
        let pods = [
            pod(&[json!({"requests": {"cpu": "250m"}})]),
            pod(&[json!({"requests": {"cpu": "1"}})]),
            pod(&[json!({})]),
        ];
        let cgroups = qos_cgroups(Path::new("/mesh/n1/pods"), 4_000, pods.iter());
        let shares = cgroups.iter().map(|(cgroup, due)| (cgroup.to_str().unwrap(), due.cpu_shares.unwrap()));
        let expect = [
            ("/mesh/n1/pods", 4_096),
            ("/mesh/n1", 4_096),
            ("/mesh", 4_096),
            ("/mesh/n1/pods/burstable", 1_280),
            ("/mesh/n1/pods/besteffort", 2),
        ];
        assert_eq!(shares.collect::<Vec<_>>(), expect);
    }

    #[test]
    fn huge_page_limits_follow_spec() {
        let pages =
            |size: &str, amount: &str| json!({"limits": {"memory": "1Gi", format!("hugepages-{size}"): amount}});
        let pod = pod(&[pages("2Mi", "4Mi"), pages("2Mi", "6Mi"), pages("1Gi", "1Gi"), json!({})]);
        let of = |at: usize| container_resources(&pod, &pod.spec().containers()[at], 8 << 30, None).huge_pages;
        assert_eq!(of(0), Some([(2 << 20, 4 << 20)].into()));
        assert_eq!(of(3), Some(BTreeMap::new()));
        assert_eq!(pod_resources(&pod).huge_pages, Some([(2 << 20, 10 << 20), (1 << 30, 1 << 30)].into()));
    }

    #[test]
    fn node_critical_pods_are_oom_killed_last() {
        for (priority, expect) in [(2_000_001_000, -997), (2_000_000_000, 1000)] {
            let mut pod = pod(&[json!({})]);
            pod.spec_mut().set_priority(priority);
            assert_eq!(oom_score_adj(&pod, &pod.spec().containers()[0], 1 << 30), expect);
        }
    }
}
