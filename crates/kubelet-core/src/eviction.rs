//! Evicts pods that exceed their local ephemeral storage limits.
//!
//! [`required_measurements`] returns what to measure, and [`plan`] returns the pods to evict.
//!
//! See <https://kubernetes.io/docs/concepts/configuration/manage-resources-containers/#local-ephemeral-storage>.

use std::collections::{BTreeMap, BTreeSet};

use api::gotext::quote;
use api::kinds::priority_class::USER_VALUE_MAX;
use api::quantity::Quantity;
use api_views::{Pod, ResourceRequirements, Volume};

use crate::pod_spec::{PodContainers, size_limit};
use crate::resources::quantity;
use crate::resources::total::total;

/// The `status.reason` of an evicted pod, and the reason of its Event.
pub const REASON: &str = "Evicted";

/// The start of the message of an eviction for node pressure.
pub(crate) const NODE_PRESSURE: &str = "The node was low on resource";

/// Grace period of an evicted pod in seconds, as upstream.
const GRACE_SECONDS: i64 = 1;

/// The priority of `system-cluster-critical`. Pods at or above it are never evicted.
pub(crate) const CRITICAL: i64 = 2 * USER_VALUE_MAX;

const STORAGE: &str = "ephemeral-storage";

pub mod cleanup;
pub mod images;
pub mod pressure;
pub mod thresholds;

/// The parts of a pod whose disk usage must be measured.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Measurements {
    /// Volumes, by name.
    pub volumes: BTreeSet<String>,
    /// Whether to also measure the containers, their logs and the pod's small files.
    pub containers: bool,
}

/// A pod's disk usage in bytes, or in inodes. Parts that were not measured are absent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Volumes, by name.
    pub volumes: BTreeMap<String, i64>,
    /// The latest attempt of each container, by name.
    pub containers: BTreeMap<String, ContainerUsage>,
    /// Per-pod files that containers can write to, such as `/etc/hosts`.
    pub files: i64,
}

impl Usage {
    /// Returns the usage of the containers, the pod's files and the given volumes.
    fn bytes_with<'a>(&'a self, volumes: impl Iterator<Item = &'a i64>) -> i64 {
        let containers = self.containers.values().flat_map(|container| [&container.layer, &container.logs]);
        volumes.chain(containers).copied().fold(self.files, i64::saturating_add)
    }
}

/// A container's disk usage in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ContainerUsage {
    /// The writable layer.
    pub layer: i64,
    /// The log files.
    pub logs: i64,
}

/// A pod and its disk usage.
#[derive(Clone, Copy, Debug)]
pub struct Candidate<'a> {
    /// A pod that has not terminated.
    pub pod: &'a Pod,
    /// The measured usage.
    pub usage: &'a Usage,
}

/// The input of [`plan`].
#[derive(Clone, Copy, Debug)]
pub struct Input<'a> {
    /// The running pods.
    pub pods: &'a [Candidate<'a>],
    /// Whether writable layers are on a different filesystem than volumes and logs. If so, they do not count toward
    /// container limits.
    pub dedicated_image_fs: bool,
}

/// A decision to evict a pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Eviction {
    /// `metadata.uid`.
    pub uid: String,
    /// `status.reason`.
    pub reason: &'static str,
    /// `status.message`.
    pub message: String,
    /// The termination grace period.
    pub grace_seconds: i64,
}

/// Returns what must be measured to enforce a pod's limits. The result is empty if the pod has no limits.
#[must_use]
pub fn required_measurements(pod: &Pod) -> Measurements {
    let limits_storage = |resources: &ResourceRequirements| quantity(resources.limits(), STORAGE).is_some();
    let has_storage_limit = pod.spec().resources_opt().is_some_and(limits_storage)
        || pod.regular_containers().any(|container| limits_storage(container.resources()));

    let mut volumes = BTreeSet::new();
    for volume in pod.spec().volumes() {
        let has_size_limit = size_limit(volume.empty_dir()).is_some();
        if has_size_limit || (has_storage_limit && is_ephemeral(volume)) {
            volumes.insert(volume.name().to_owned());
        }
    }

    Measurements { volumes, containers: has_storage_limit }
}

/// Returns what must be measured to get a pod's total disk usage.
#[must_use]
pub fn all(pod: &Pod) -> Measurements {
    let volumes = pod.spec().volumes().iter().filter(|volume| is_ephemeral(volume));
    Measurements { volumes: volumes.map(|volume| volume.name().to_owned()).collect(), containers: true }
}

/// Returns whether a volume is on the node's disk and is deleted with the pod.
fn is_ephemeral(volume: &Volume) -> bool {
    volume.config_map_opt().is_some() || volume.empty_dir_opt().is_some_and(|dir| dir.medium().is_empty())
}

/// Returns the pods to evict now.
#[must_use]
pub fn plan(input: &Input<'_>) -> Vec<Eviction> {
    let mut evictions = Vec::new();
    for candidate in input.pods.iter().filter(|candidate| !is_critical(candidate.pod)) {
        let violation = volume_violation(candidate)
            .or_else(|| pod_violation(candidate))
            .or_else(|| container_violation(candidate, input.dedicated_image_fs));

        if let Some(message) = violation {
            let uid = candidate.pod.metadata().uid().to_owned();
            evictions.push(Eviction { uid, reason: REASON, message, grace_seconds: GRACE_SECONDS });
        }
    }

    evictions
}

/// Returns whether the pod is a static pod.
pub(crate) fn is_static(pod: &Pod) -> bool {
    pod.metadata().annotations().contains_key("kubernetes.io/config.source")
}

/// Returns whether the pod is never evicted.
#[must_use]
pub fn is_critical(pod: &Pod) -> bool {
    // No controller would replace an evicted static pod.
    is_static(pod) || pod.spec().priority() >= CRITICAL
}

fn exceeds(used: i64, limit: &Quantity) -> bool {
    limit.nanos() > 0 && used > limit.value()
}

/// Returns the eviction message if an `emptyDir` exceeds its `sizeLimit`.
fn volume_violation(candidate: &Candidate<'_>) -> Option<String> {
    candidate.pod.spec().volumes().iter().find_map(|volume| {
        let limit = size_limit(volume.empty_dir())?;
        let used = *candidate.usage.volumes.get(volume.name())?;
        if !exceeds(used, &limit) {
            return None;
        }

        let limit = quote(&limit.to_string());
        Some(format!("Usage of EmptyDir volume {} exceeds the limit {limit}. ", quote(volume.name())))
    })
}

/// Returns the eviction message if the pod exceeds the sum of its limits.
fn pod_violation(candidate: &Candidate<'_>) -> Option<String> {
    let mut limit = total(candidate.pod, |resources| resources.limits()).remove(STORAGE)?;
    if let Some(overhead) = quantity(candidate.pod.spec().overhead(), STORAGE) {
        limit = limit.plus(&overhead);
    }

    let ephemeral = candidate.pod.spec().volumes().iter().filter(|volume| is_ephemeral(volume));
    let volumes = ephemeral.filter_map(|volume| candidate.usage.volumes.get(volume.name()));
    if candidate.usage.bytes_with(volumes) <= limit.value() {
        return None;
    }

    Some(format!("Pod ephemeral local storage usage exceeds the total limit of containers {limit}. "))
}

/// Returns the eviction message if a container exceeds its own limit.
fn container_violation(candidate: &Candidate<'_>, dedicated_image_fs: bool) -> Option<String> {
    candidate.pod.spec().containers().iter().find_map(|container| {
        let limit = quantity(container.resources().limits(), STORAGE)?;
        let used = candidate.usage.containers.get(container.name())?;
        let bytes = if dedicated_image_fs { used.logs } else { used.logs.saturating_add(used.layer) };
        if !exceeds(bytes, &limit) {
            return None;
        }

        let limit = quote(&limit.to_string());
        Some(format!("Container {} exceeded its local ephemeral storage limit {limit}. ", container.name()))
    })
}

#[cfg(test)]
mod tests {
    use api_json::{Value, json};

    use super::*;

    const MIB: i64 = 1 << 20;

    fn limited(name: &str, limit: &str) -> Value {
        json!({"name": name, "resources": {"limits": {"ephemeral-storage": limit}}})
    }

    /// Builds the usage of volumes and containers (layer, logs) from sizes in MiB.
    fn usage(volumes: &[(&str, i64)], containers: &[(&str, i64, i64)]) -> Usage {
        let container = |(name, layer, logs): &(&str, i64, i64)| {
            ((*name).to_owned(), ContainerUsage { layer: layer * MIB, logs: logs * MIB })
        };
        Usage {
            volumes: volumes.iter().map(|(name, used)| ((*name).to_owned(), used * MIB)).collect(),
            containers: containers.iter().map(container).collect(),
            files: 0,
        }
    }

    fn check(spec: Value, usage: &Usage, dedicated_image_fs: bool, expect: Option<&str>) {
        let pod = Pod::from(json!({"metadata": {"uid": "u"}, "spec": spec}));
        let found = plan(&Input { pods: &[Candidate { pod: &pod, usage }], dedicated_image_fs });
        let expect = expect.map(|message| Eviction {
            uid: "u".into(),
            reason: REASON,
            message: message.into(),
            grace_seconds: 1,
        });
        assert_eq!(found, Vec::from_iter(expect), "{spec} {usage:?}");
    }

    #[test]
    fn enforces_empty_dir_size_limit() {
        let dir = |limit: &str| json!({"volumes": [{"name": "scratch", "emptyDir": {"sizeLimit": limit}}]});
        let message = "Usage of EmptyDir volume \"scratch\" exceeds the limit \"1Mi\". ";
        check(dir("1Mi"), &usage(&[("scratch", 5)], &[]), false, Some(message));
        check(dir("1Mi"), &usage(&[("scratch", 1)], &[]), false, None);
        check(dir("1Mi"), &usage(&[], &[]), false, None);
        check(dir("0"), &usage(&[("scratch", 5)], &[]), false, None);
        let mut critical = dir("1Mi");
        critical["priority"] = 2_000_001_000.into();
        check(critical, &usage(&[("scratch", 5)], &[]), false, None);
    }

    #[test]
    fn enforces_container_and_pod_limits() {
        let one = json!({"containers": [limited("a", "4Mi"), limited("b", "4Mi")]});
        let own = Some("Container a exceeded its local ephemeral storage limit \"4Mi\". ");
        check(one.clone(), &usage(&[], &[("a", 3, 2), ("b", 1, 0)]), false, own);
        check(one.clone(), &usage(&[], &[("a", 3, 2), ("b", 1, 0)]), true, None);
        check(one.clone(), &usage(&[], &[("a", 3, 1), ("b", 1, 0)]), false, None);
        let all = Some("Pod ephemeral local storage usage exceeds the total limit of containers 8Mi. ");
        check(one, &usage(&[], &[("a", 4, 0), ("b", 4, 1)]), true, all);
        let with = |volume: Value| json!({"containers": [limited("a", "4Mi"), {"name": "b"}], "volumes": [volume]});
        let used = usage(&[("v", 4)], &[("b", 1, 0)]);
        let all = Some("Pod ephemeral local storage usage exceeds the total limit of containers 4Mi. ");
        check(with(json!({"name": "v", "emptyDir": {}})), &used, false, all);
        check(with(json!({"name": "v", "emptyDir": {"medium": "Memory"}})), &used, false, None);
    }

    #[test]
    fn measures_only_what_has_a_limit() {
        let check = |spec: Value, volumes: &[&str], containers: bool| {
            let pod = Pod::from(json!({"spec": spec}));
            let volumes = volumes.iter().map(|name| (*name).to_owned()).collect();
            assert_eq!(required_measurements(&pod), Measurements { volumes, containers });
        };
        let volumes = json!([
            {"name": "free", "emptyDir": {}},
            {"name": "bound", "emptyDir": {"sizeLimit": "1Gi"}},
            {"name": "map", "configMap": {"name": "m"}},
            {"name": "host", "hostPath": {"path": "/"}},
        ]);
        check(json!({"volumes": volumes, "containers": [{"name": "a"}]}), &["bound"], false);
        check(json!({"volumes": volumes, "containers": [limited("a", "1Gi")]}), &["bound", "free", "map"], true);
        check(json!({"containers": [{"name": "a"}]}), &[], false);
    }
}
