//! Turns changes of pods and volumes into timeline entries.
//!
//! Events would be simpler to read, but they are best effort, and any tenant can write one with any text.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use api::kinds::persistent_volume::PERSISTENT_VOLUME;
use api::kinds::pod::NODE_INDEX;
use api_views::{PersistentVolume, Pod};
use apiserver::object;
use memchr::memmem;
use node_base::handles::timeline::{Entry, EntryKind};
use store::{Event, Key, Record};
use volume_core::objects::{controller_of, node_of};

/// The condition that every kind of eviction sets first.
const DISRUPTION: &str = "DisruptionTarget";

/// How many evicted pods are remembered, and for how long, to recognize their replacements.
const EVICTED_MAX: usize = 1000;
const REPLACEMENT_TIME: Duration = Duration::from_secs(600);

struct EvictedPod {
    name: String,
    node: String,
    controller_uid: String,
    time: Instant,
}

/// Remembers the evicted pods that have no replacement yet.
pub(super) struct WorkloadTracker {
    volume_prefix: Key,
    evicted: VecDeque<EvictedPod>,
}

impl Default for WorkloadTracker {
    fn default() -> Self {
        Self { volume_prefix: object::prefix(&PERSISTENT_VOLUME, ""), evicted: VecDeque::new() }
    }
}

impl WorkloadTracker {
    /// Returns the entry for a change of a pod or a volume, if it has one.
    pub(super) fn update(&mut self, event: &Event, now: Instant) -> Option<Entry> {
        let old = event.old.as_deref()?;
        let new = event.new.as_deref()?;

        if new.key.starts_with(&*self.volume_prefix) {
            return volume_moved(
                PersistentVolume::of(&object::decode(old)),
                PersistentVolume::of(&object::decode(new)),
            );
        }

        while self.evicted.front().is_some_and(|pod| now.duration_since(pod.time) > REPLACEMENT_TIME) {
            self.evicted.pop_front();
        }

        // Pods change often, so only a few are decoded.
        let may_be_replacement = !self.evicted.is_empty() && !is_bound(old) && is_bound(new);
        if !may_be_replacement && !mentions_disruption(new) {
            return None;
        }

        self.pod_changed(Pod::of(&object::decode(old)), Pod::of(&object::decode(new)), now)
    }

    /// Returns an entry if the pod has just been evicted, or has just been bound as the replacement of an evicted pod
    /// of the same controller. Remembers evicted pods for that purpose.
    pub(super) fn pod_changed(&mut self, old: &Pod, new: &Pod, now: Instant) -> Option<Entry> {
        let name = format!("{}/{}", new.metadata().namespace(), new.metadata().name());
        let node = new.spec().node_name();
        let controller_uid = controller_of(new.metadata()).map(|owner| owner.uid());
        if node.is_empty() {
            return None;
        }

        if old.spec().node_name().is_empty() {
            let position = self.evicted.iter().position(|pod| Some(pod.controller_uid.as_str()) == controller_uid)?;
            let evicted = self.evicted.remove(position)?;

            let message = format!("pod {name} on {node} replaces {} from {}", evicted.name, evicted.node);
            return Some(Entry::new(EntryKind::Moved, node, message));
        }

        let cause = eviction_cause(new).filter(|_| eviction_cause(old).is_none())?;
        let entry = Entry::new(EntryKind::Evicted, node, format!("pod {name} was evicted from {node} {cause}"));

        if let Some(uid) = controller_uid
            && self.evicted.len() < EVICTED_MAX
        {
            self.evicted.push_back(EvictedPod {
                name,
                node: node.to_owned(),
                controller_uid: uid.to_owned(),
                time: now,
            });
        }
        Some(entry)
    }
}

pub(super) fn volume_moved(old: &PersistentVolume, new: &PersistentVolume) -> Option<Entry> {
    let from = node_of(old);
    let to = node_of(new);
    if from == to || from.is_empty() || to.is_empty() {
        return None;
    }

    let name = match new.spec().claim_ref_opt() {
        Some(claim) => format!("{}/{}", claim.namespace(), claim.name()),
        None => new.metadata().name().to_owned(),
    };
    Some(Entry::new(EntryKind::Moved, to, format!("volume {name} moved from {from} to {to}")))
}

fn eviction_cause(pod: &Pod) -> Option<&'static str> {
    let mut conditions = pod.status().conditions().iter();
    let condition = conditions.find(|condition| condition.type_() == DISRUPTION && condition.status() == "True")?;

    Some(match condition.reason() {
        "DeletionByTaintManager" => "because the node is down or tainted",
        "EvictionByEvictionAPI" => "by a drain or another request",
        "PreemptionByScheduler" => "for a pod with a higher priority",
        "TerminationByKubelet" => "because the node is short of resources or shutting down",
        _ => "by a controller",
    })
}

fn mentions_disruption(record: &Record) -> bool {
    [&record.body.head, &record.body.tail].iter().any(|part| memmem::find(part, DISRUPTION.as_bytes()).is_some())
}

fn is_bound(record: &Record) -> bool {
    record.indexes.iter().any(|(index, node)| &**index == NODE_INDEX && !node.is_empty())
}
