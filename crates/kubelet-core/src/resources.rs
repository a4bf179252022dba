//! QoS classes, and the conversion of requests and limits to cgroup settings.
//!
//! See <https://kubernetes.io/docs/concepts/workloads/pods/pod-qos/>.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use api::quantity::Quantity;
use api_json::Value;
use container_types::Resources;

use crate::model::{Container, Pod, Resources as ResourceRequirements};

pub mod resize;
pub(crate) mod total;

/// The CFS period in microseconds. Upstream's default.
const CPU_PERIOD: u64 = 100_000;

/// The kernel's minimum CFS quota, in microseconds.
const CPU_QUOTA_MIN: i64 = 1_000;

/// The kernel's range of CPU shares.
const CPU_SHARES: (i64, i64) = (2, 262_144);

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
pub fn quantity(list: &BTreeMap<String, Value>, resource: &str) -> Option<Quantity> {
    Quantity::from_json(list.get(resource)?).ok()
}

fn positive(list: &BTreeMap<String, Value>, resource: &str) -> Option<Quantity> {
    quantity(list, resource).filter(|quantity| quantity.nanos() > 0)
}

/// Returns a pod's QoS class.
#[must_use]
pub fn qos(pod: &Pod) -> Qos {
    let whole = pod.spec.resources.iter().filter(|one| !one.limits.is_empty() || !one.requests.is_empty());
    let mut all: Vec<&ResourceRequirements> = whole.collect();
    if all.is_empty() {
        all = pod.spec.init_containers.iter().chain(&pod.spec.containers).map(|one| &one.resources).collect();
    }
    let some = |one: &&ResourceRequirements| {
        let given =
            |list: &BTreeMap<String, Value>| ["cpu", "memory"].iter().any(|name| positive(list, name).is_some());
        given(&one.requests) || given(&one.limits)
    };
    if !all.iter().any(some) {
        return Qos::BestEffort;
    }
    let fixed = |one: &ResourceRequirements| {
        ["cpu", "memory"].iter().all(|name| {
            let limit = positive(&one.limits, name);
            // The API server defaults a missing request to the limit.
            limit.is_some() && positive(&one.requests, name).is_none_or(|request| Some(request) == limit)
        })
    };
    if all.iter().all(|one| fixed(one)) { Qos::Guaranteed } else { Qos::Burstable }
}

/// Returns a pod's memory limit in bytes, or `None` if any container is unlimited.
#[must_use]
pub fn memory_limit(pod: &Pod) -> Option<i64> {
    let whole = pod.spec.resources.as_ref().and_then(|whole| positive(&whole.limits, "memory"));
    let mut all = pod.spec.init_containers.iter().chain(&pod.spec.containers);
    let bound = whole.is_some() || all.all(|one| positive(&one.resources.limits, "memory").is_some());
    let total = bound.then(|| total::total(pod, |one| &one.limits).remove("memory"))?;
    total.map(|memory| memory.value()).filter(|memory| *memory > 0)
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
    let leaf = format!("pod{}", pod.metadata.uid);
    match qos(pod) {
        Qos::Guaranteed => root.join(leaf),
        Qos::Burstable => root.join("burstable").join(leaf),
        Qos::BestEffort => root.join("besteffort").join(leaf),
    }
}

/// Returns a container's cgroup settings.
#[must_use]
pub fn container_resources(pod: &Pod, container: &Container, memory_capacity: i64, pids_max: Option<i64>) -> Resources {
    let ResourceRequirements { limits, requests } = &container.resources;
    let milli = |list, name| positive(list, name).map(|quantity| quantity.milli_value());
    let limit = milli(limits, "cpu");
    let whole = pod.spec.resources.as_ref();
    let pod_limit = |name| whole.and_then(|whole| positive(&whole.limits, name));
    let quota_of = limit.or_else(|| pod_limit("cpu").map(|cpu| cpu.milli_value()));
    let memory = positive(limits, "memory").or_else(|| pod_limit("memory")).map(|memory| memory.value());
    Resources {
        cpu_shares: Some(shares(milli(requests, "cpu").or(quota_of).unwrap_or_default())),
        cpu_quota: quota_of.map(|milli| (milli.saturating_mul(CPU_PERIOD as i64) / 1_000).max(CPU_QUOTA_MIN)),
        cpu_period: quota_of.map(|_| CPU_PERIOD),
        memory_bytes_max: memory,
        pids_max,
        huge_pages: Some(huge_pages(limits.keys().filter_map(|name| Some((name, quantity(limits, name)?))))),
        oom_score_adj: Some(oom_score_adj(pod, container, memory_capacity)),
    }
}

/// Returns the settings of the pod cgroup. A limit is set only if the pod or every container has it.
#[must_use]
pub fn pod_resources(pod: &Pod) -> Resources {
    let (requests, limits) = (total::requests(pod), total::limits(pod));
    let limit = |name: &str| limits.get(name);
    let requested = requests.get("cpu").or(limit("cpu")).map_or(0, Quantity::milli_value);
    let quota = limit("cpu").map(Quantity::milli_value);
    Resources {
        cpu_shares: Some(shares(requested)),
        cpu_quota: quota.map(|milli| (milli.saturating_mul(CPU_PERIOD as i64) / 1_000).max(CPU_QUOTA_MIN)),
        cpu_period: quota.map(|_| CPU_PERIOD),
        memory_bytes_max: limit("memory").map(Quantity::value),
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
    let milli = |cpu: Option<&Quantity>| cpu.map_or(0, Quantity::milli_value);
    let requested = burstable.map(|pod| {
        let overhead = milli(positive(&pod.spec.overhead, "cpu").as_ref());
        milli(total::total(pod, |one| &one.requests).get("cpu")).saturating_add(overhead)
    });
    let share = |milli: i64| Resources { cpu_shares: Some(shares(milli)), ..Resources::default() };
    let above = root.ancestors().filter(|cgroup| cgroup.file_name().is_some());
    let mut cgroups: Vec<_> = above.map(|cgroup| (cgroup.to_owned(), share(cpu_milli))).collect();
    cgroups.push((root.join("burstable"), share(requested.fold(0, i64::saturating_add))));
    cgroups.push((root.join("besteffort"), share(0)));
    cgroups
}

fn shares(milli: i64) -> u64 {
    let (least, most) = CPU_SHARES;
    (milli.saturating_mul(1_024) / 1_000).clamp(least, most).unsigned_abs()
}

/// Returns a container's OOM score adjustment. Among Burstable containers, those with larger memory requests are killed
/// later.
fn oom_score_adj(pod: &Pod, container: &Container, memory_capacity: i64) -> i32 {
    let score = match qos(pod) {
        _ if pod.spec.priority.is_some_and(|priority| priority >= NODE_CRITICAL) => OOM_GUARANTEED,
        Qos::Guaranteed => OOM_GUARANTEED,
        Qos::BestEffort => OOM_BEST_EFFORT,
        Qos::Burstable => {
            let shared = unrequested_memory_per_container(pod);
            let score = |container: &Container| {
                burstable(memory_request(&container.resources).saturating_add(shared), memory_capacity)
            };
            // A sidecar must not be killed before every main container.
            let sidecar = pod.spec.init_containers.iter().any(|one| one.name == container.name && one.is_sidecar());
            let first_killed = pod.spec.containers.iter().map(score).max().filter(|_| sidecar);
            score(container).min(first_killed.unwrap_or(i64::MAX))
        }
    };
    i32::try_from(score).unwrap_or_default()
}

fn memory_request(resources: &ResourceRequirements) -> i64 {
    positive(&resources.requests, "memory").map_or(0, |memory| memory.value())
}

/// Returns each container's share of the pod-level memory request that no container requests for itself.
fn unrequested_memory_per_container(pod: &Pod) -> i64 {
    let Some(pod_level) = pod.spec.resources.as_ref().map(memory_request).filter(|bytes| *bytes > 0) else { return 0 };
    let requested = total::of_containers(pod, |one| &one.requests).get("memory").map_or(0, Quantity::value);
    let count = i64::try_from(pod.spec.init_containers.len() + pod.spec.containers.len()).unwrap_or(i64::MAX);
    (pod_level - requested) / count.max(1)
}

fn burstable(request: i64, memory_capacity: i64) -> i64 {
    let share = i128::from(request) * 1_000 / i128::from(memory_capacity.max(1));
    let score = 1_000 - i64::try_from(share).unwrap_or(1_000);
    // Keep the score between Guaranteed and BestEffort.
    score.clamp(1_000 + OOM_GUARANTEED, OOM_BEST_EFFORT - 1)
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    fn pod(resources: &[Value]) -> Pod {
        let containers =
            resources.iter().enumerate().map(|(at, one)| json!({"name": format!("c{at}"), "resources": one}));
        Pod::read(&json!({"metadata": {"uid": "u"}, "spec": {"containers": containers.collect::<Vec<_>>()}})).unwrap()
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
            let found = container_resources(&pod, &pod.spec.containers[0], 8 << 30, Some(100));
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
            pod.spec
                .init_containers
                .push(api_json::from_value(json!({"name": "s", "restartPolicy": "Always"})).unwrap());
            pod.spec.resources = api_json::from_value(pod_level).unwrap();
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
        let of = |at: usize| container_resources(&pod, &pod.spec.containers[at], 8 << 30, None).huge_pages;
        assert_eq!(of(0), Some([(2 << 20, 4 << 20)].into()));
        assert_eq!(of(3), Some(BTreeMap::new()));
        assert_eq!(pod_resources(&pod).huge_pages, Some([(2 << 20, 10 << 20), (1 << 30, 1 << 30)].into()));
    }

    #[test]
    fn node_critical_pods_are_oom_killed_last() {
        for (priority, expect) in [(2_000_001_000, -997), (2_000_000_000, 1000)] {
            let mut pod = pod(&[json!({})]);
            pod.spec.priority = Some(priority);
            assert_eq!(oom_score_adj(&pod, &pod.spec.containers[0], 1 << 30), expect);
        }
    }
}
