//! Selects the pod to evict under node pressure.
//!
//! See
//! <https://kubernetes.io/docs/concepts/scheduling-eviction/node-pressure-eviction/#pod-selection-for-kubelet-eviction>.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use api_views::{Container, Pod};

use super::{Eviction, GRACE_SECONDS, REASON, Usage, is_critical};
use crate::eviction_thresholds::{Shortage, Signal, amount};
use crate::resources::quantity;
use crate::resources::total::total;

/// A pod that uses less than this fraction of a threshold is too small to relieve the pressure.
const SIGNIFICANT_DIVISOR: i64 = 10;

/// A pod's usage of the starved resource.
#[derive(Clone, Debug)]
pub struct PodUsage {
    /// A pod that has not terminated.
    pub pod: Pod,
    /// The pod's total usage.
    pub used: i64,
    /// Usage by container, where known.
    pub containers: BTreeMap<String, i64>,
}

impl PodUsage {
    /// Counts the parts of a pod's disk usage that are on the starved disk.
    #[must_use]
    pub fn on_disk(pod: Pod, usage: &Usage, signal: Signal, has_image_disk: bool) -> Self {
        let mut containers = BTreeMap::new();
        for (name, container) in &usage.containers {
            let layer = if signal.covers_images(has_image_disk) { container.layer } else { 0 };
            let logs = if signal.covers_pod_files() { container.logs } else { 0 };
            containers.insert(name.clone(), layer.saturating_add(logs));
        }

        let pod_files = usage.volumes.values().chain([&usage.files]).filter(|_| signal.covers_pod_files());
        let used = containers.values().chain(pod_files).copied().fold(0, i64::saturating_add);
        Self { pod, used, containers }
    }

    /// Returns whether evicting the pod would noticeably relieve a shortage.
    #[must_use]
    pub fn is_significant(&self, shortage: &Shortage) -> bool {
        self.used >= shortage.threshold / SIGNIFICANT_DIVISOR
    }
}

/// Returns the next pod to evict. Pods that exceed their request come first, then those with the lowest priority, then
/// those furthest over their request.
#[must_use]
pub fn next(shortage: &Shortage, pods: &[PodUsage]) -> Option<Eviction> {
    let excess = |usage: &PodUsage| {
        let requested = total(&usage.pod, |resources| resources.requests()).remove(shortage.resource());
        usage.used.saturating_sub(requested.map_or(0, |requested| requested.value()))
    };
    let rank = |usage: &&PodUsage| {
        let priority = usage.pod.spec().priority();
        let is_within_request = excess(usage) <= 0;
        (is_within_request, priority, Reverse(excess(usage)))
    };

    let usage = pods.iter().filter(|usage| !is_critical(&usage.pod)).min_by_key(rank)?;
    let uid = usage.pod.metadata().uid().to_owned();
    Some(Eviction { uid, reason: REASON, message: message(shortage, usage), grace_seconds: GRACE_SECONDS })
}

/// Returns the status message of a pod that is evicted because of `shortage`.
fn message(shortage: &Shortage, usage: &PodUsage) -> String {
    let resource = shortage.resource();
    let threshold = amount(shortage.threshold);
    let free = amount(shortage.free);

    let mut text =
        format!("{}: {resource}. Threshold quantity: {threshold}, available: {free}. ", super::NODE_PRESSURE);

    // Containers cannot request inodes or process IDs.
    if matches!(shortage.signal, Signal::Inodes | Signal::ImageInodes | Signal::Pids) {
        return text;
    }

    for container in usage.pod.spec().containers().iter().chain(usage.pod.spec().init_containers()) {
        text += &consumer(container, usage, resource).unwrap_or_default();
    }

    text
}

/// Returns the part of the message for a container that exceeds its request.
fn consumer(container: &Container, usage: &PodUsage, resource: &str) -> Option<String> {
    let used = *usage.containers.get(container.name())?;
    let requested = quantity(container.resources().requests(), resource);
    if used <= requested.as_ref().map_or(0, |requested| requested.value()) {
        return None;
    }

    let name = container.name();
    let used = amount(used);
    let request = requested.as_ref().map_or_else(|| "0".to_owned(), ToString::to_string);
    Some(format!("Container {name} was using {used}, request is {request}, has larger consumption of {resource}. "))
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;
    use crate::eviction::ContainerUsage;

    const MIB: i64 = 1 << 20;

    fn load(name: &str, priority: i64, requested: &str, used: i64) -> PodUsage {
        let container = json!({"name": "c", "resources": {"requests": {"memory": requested}}});
        let pod = json!({"metadata": {"uid": name}, "spec": {"priority": priority, "containers": [container]}});
        let pod = Pod::from(pod);
        PodUsage { pod, used: used * MIB, containers: BTreeMap::from([("c".to_owned(), used * MIB)]) }
    }

    fn check(loads: &[PodUsage], expect: Option<&str>) {
        let shortage = Shortage { signal: Signal::Memory, threshold: 100 * MIB, free: 50 * MIB };
        let found = next(&shortage, loads);
        assert_eq!(found.as_ref().map(|one| one.uid.as_str()), expect, "{loads:?}");
    }

    #[test]
    fn counts_only_the_starved_disk() {
        let containers = [("c".to_owned(), ContainerUsage { layer: 1, logs: 20 })].into();
        let usage = Usage { containers, volumes: [("v".to_owned(), 300)].into(), files: 4000 };

        for (signal, has_image_disk, expected) in
            [(Signal::Disk, false, 4321), (Signal::Inodes, true, 4320), (Signal::ImageDisk, true, 1)]
        {
            let pod = load("a", 0, "0", 0).pod;
            assert_eq!(PodUsage::on_disk(pod, &usage, signal, has_image_disk).used, expected, "{signal:?}");
        }
    }

    #[test]
    fn evicts_pods_over_their_request_first() {
        check(&[load("keeps", 0, "100Mi", 90), load("past", 1000, "10Mi", 11)], Some("past"));
        check(&[load("important", 1000, "1Mi", 90), load("less", 0, "1Mi", 11)], Some("less"));
        check(&[load("little", 0, "50Mi", 60), load("much", 0, "1Mi", 40)], Some("much"));
        check(&[load("critical", 2_000_000_000, "1Mi", 90)], None);
        check(&[load("keeps", 0, "100Mi", 90)], Some("keeps"));
        check(&[], None);
    }

    #[test]
    fn message_matches_upstream() {
        let shortage = Shortage { signal: Signal::Memory, threshold: 100 * MIB, free: 50 * MIB };
        let message = next(&shortage, &[load("a", 0, "10Mi", 500)]).expect("one").message;
        let expect = "The node was low on resource: memory. Threshold quantity: 100Mi, available: 50Mi. Container c was using 500Mi, \
                      request is 10Mi, has larger consumption of memory. ";
        assert_eq!(message, expect);
    }
}
