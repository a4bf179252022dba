//! Helpers shared by the workload controllers: pod states, ownership, generated names and Events.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/pods/pod-lifecycle/>.

use api::kinds::Kind;
use api::kinds::pod::{self, POD};
use api::meta;
use api_json::{Value, json};
use api_views::{OwnerReference, Pod, PodTemplateSpec};
use jiff::{SignedDuration, Timestamp};

use crate::lister::Stored;
use crate::lister::{controller_of, owners_of};
use crate::resource_ext::ResourceExt;
use crate::view::Object;
use crate::{Action, Event, Patch, Preconditions, Target, View};

pub(crate) mod adoption;
mod controller_revision;
pub mod cron_job;
pub mod daemon_set;
pub mod deployment;
pub mod disruption;
pub mod horizontal_pod_autoscaler;
pub mod job;
pub mod replica_set;
pub mod stateful_set;
pub mod ttl_after_finished;

/// The alphabet of generated names. It has no vowels, so they cannot spell words.
const LETTERS: &[u8; 27] = b"bcdfghjklmnpqrstvwxz2456789";

/// The length of a generated pod name suffix.
const SUFFIX: usize = 5;

/// The maximum length of a name prefix, including the dash. Generated names must be DNS labels to serve as hostnames.
const STEM_BYTES: usize = 63 - SUFFIX;

/// A 32-bit FNV-1a hash. Object names depend on it, so it must never change.
#[derive(Clone, Copy)]
pub(crate) struct Hash(u32);

impl Hash {
    const OFFSET_BASIS: u32 = 0x811c_9dc5;
    const PRIME: u32 = 0x0100_0193;

    pub(crate) const fn new() -> Self {
        Self(Self::OFFSET_BASIS)
    }

    pub(crate) fn add(self, bytes: impl AsRef<[u8]>) -> Self {
        Self(bytes.as_ref().iter().fold(self.0, |hash, byte| (hash ^ u32::from(*byte)).wrapping_mul(Self::PRIME)))
    }

    /// Encodes the hash's decimal digits in the name alphabet.
    pub(crate) fn name(self) -> String {
        self.0.to_string().bytes().map(|digit| char::from(LETTERS[usize::from(digit) % LETTERS.len()])).collect()
    }

    /// Maps the hash to an index below `count`, or `None` if `count` is 0.
    pub(crate) fn below(self, count: usize) -> Option<usize> {
        (self.0 as usize).checked_rem(count)
    }

    /// Encodes the hash as the five letters that end a generated name.
    fn suffix(self) -> String {
        let base = LETTERS.len() as u32;
        let letter = |position: u32| char::from(LETTERS[(self.0 / base.pow(position) % base) as usize]);
        (0..SUFFIX as u32).map(letter).collect()
    }
}

/// Generates an unused name from the owner's name. The suffix depends on the view's revision, so applying a plan twice
/// creates the same object.
pub(crate) fn fresh_name(view: &dyn View, kind: &Kind, owner: &Value, batch_index: usize) -> String {
    let stem: String = format!("{}-", meta::name(owner)).chars().take(STEM_BYTES).collect();
    fresh_name_from(view, kind, owner, &stem, batch_index)
}

/// Like [`fresh_name`], with a custom prefix that must leave space for the suffix.
pub(crate) fn fresh_name_from(view: &dyn View, kind: &Kind, owner: &Value, stem: &str, batch_index: usize) -> String {
    let start = Hash::new().add(meta::uid(owner)).add(view.revision().to_string()).add(batch_index.to_string());

    for salt in 0..=u8::MAX {
        let name = format!("{stem}{}", start.add([0, salt]).suffix());
        if view.get(kind, meta::namespace(owner), &name).is_none() {
            return name;
        }
    }
    format!("{stem}{}", start.name())
}

/// Strips the generated suffix from an object name in an error message, so that the message is the same on every retry.
pub(crate) fn strip_generated_suffix(message: &str, owner: &Value) -> String {
    let quoted_stem: String = format!("\"{}-", meta::name(owner)).chars().take(STEM_BYTES + 1).collect();
    let Some(start) = message.find(&quoted_stem) else { return message.to_owned() };
    let (before, rest) = message.split_at(start + quoted_stem.len());

    let suffix_len = rest.bytes().take_while(|byte| LETTERS.contains(byte)).count();
    let after = &rest[suffix_len..];
    if suffix_len != SUFFIX || !after.starts_with('"') {
        return message.to_owned();
    }
    format!("{before}{after}")
}

/// Returns whether a pod is neither terminal nor being deleted.
pub(crate) fn is_active(pod: &Pod) -> bool {
    !pod::is_terminal(pod.as_value()) && !pod.is_being_deleted()
}

/// Returns whether a pod is being deleted but is not yet terminal.
pub(crate) fn is_terminating(pod: &Pod) -> bool {
    !pod::is_terminal(pod.as_value()) && pod.is_being_deleted()
}

/// Returns when a pod became ready, or `None` if it is not ready. A missing timestamp counts as the distant past.
pub(crate) fn ready_since(pod: &Pod) -> Option<Timestamp> {
    let ready = pod.condition("Ready").filter(|ready| ready.status() == "True")?;
    Some(meta::parse_time(ready.last_transition_time()).unwrap_or(Timestamp::MIN))
}

/// Returns when a ready pod becomes available.
pub(crate) fn available_at(view: &dyn View, pod: &Pod, min_ready_seconds: i64) -> Option<Timestamp> {
    let reported = ready_since(pod)?;
    if min_ready_seconds == 0 {
        return Some(Timestamp::MIN);
    }

    let mut since = view.rebase(reported);
    // The node's clock is or was ahead. The pod's creation was dated by another clock, and is a lower bound.
    if since < reported
        && let Some(created) = meta::parse_time(pod.metadata().creation_timestamp())
    {
        since = since.max(view.rebase(created));
    }

    Some(since.saturating_add(SignedDuration::from_secs(min_ready_seconds)).unwrap_or(Timestamp::MAX))
}

/// Returns whether `owner` is the object's controller.
pub(crate) fn is_controlled_by(object: &Value, owner: &Value) -> bool {
    controller_of(object).is_some_and(|reference| reference.uid() == meta::uid(owner))
}

/// Returns the objects of a kind that `owner` controls. An owner reference has no effect across namespaces.
pub(crate) fn controlled<T: Stored>(view: &dyn View, owner: &Value) -> Vec<T> {
    let kind = T::stored_kind();
    let of_kind =
        |object: &Object| meta::kind(object) == kind.kind() && meta::api_version(object) == kind.api_version();

    view.by_owner(meta::uid(owner))
        .filter(|object| of_kind(object) && meta::namespace(object) == meta::namespace(owner))
        .filter(|object| is_controlled_by(object, owner))
        .map(T::from)
        .collect()
}

/// Returns a controller owner reference to `owner`.
pub(crate) fn owner_reference(owner: &Value) -> Value {
    json!({
        "apiVersion": meta::api_version(owner), "kind": meta::kind(owner), "name": meta::name(owner),
        "uid": meta::uid(owner), "controller": true, "blockOwnerDeletion": true,
    })
}

/// Returns the labels sorted by key, as selectors require.
pub(crate) fn labels(object: &Value) -> Vec<(&str, &str)> {
    meta::labels(object).collect()
}

/// Adds `owner` as the orphan's controller, replacing any plain reference to it.
pub(crate) fn adopt(kind: &Kind, orphan: &Value, owner: &Value) -> Action {
    let mut owners = other_owners(orphan, owner);
    owners.push(owner_reference(owner));
    set_owners(kind, orphan, owners)
}

/// Removes the owner reference from an object that no longer matches.
pub(crate) fn release(kind: &Kind, object: &Value, owner: &Value) -> Action {
    set_owners(kind, object, other_owners(object, owner))
}

fn other_owners(object: &Value, owner: &Value) -> Vec<Value> {
    let others = owners_of(object).iter().filter(|reference| reference.uid() != meta::uid(owner));
    others.map(OwnerReference::to_value).collect()
}

fn set_owners(kind: &Kind, object: &Value, owners: Vec<Value>) -> Action {
    let owners = if owners.is_empty() { Value::Null } else { owners.into() };
    Action::Patch {
        target: Target::of(kind, object),
        part: "",
        patch: Patch::Merge(json!({ "metadata": { "ownerReferences": owners } })),
        only: Preconditions::unchanged(object),
    }
}

/// Returns the slow-start batch size. It doubles each run, and is one after a failure.
pub(crate) fn batch(existing: usize, missing: usize, failed: bool) -> usize {
    missing.min(if failed { 1 } else { existing + 1 })
}

/// Creates a pod from its owner's template.
pub(crate) fn pod_of(owner: &Value, template: &PodTemplateSpec, name: String) -> Action {
    let mut metadata = json!({ "name": name, "ownerReferences": [owner_reference(owner)] });
    metadata["generateName"] = format!("{}-", meta::name(owner)).into();
    for field in ["labels", "annotations", "finalizers"] {
        if let Some(value) = template.metadata().as_value().get(field) {
            metadata[field] = value.clone();
        }
    }

    let spec = template.spec();
    let namespace = meta::namespace(owner).to_owned();
    Action::Create { kind: POD.clone(), namespace, object: json!({ "metadata": metadata, "spec": spec }) }
}

/// An Event that is not yet attached to an object.
#[derive(Clone, Debug)]
pub(crate) struct PendingEvent {
    pub(crate) severity: &'static str,
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

impl PendingEvent {
    pub(crate) fn normal(reason: &'static str, message: String) -> Self {
        Self { severity: "Normal", reason, message }
    }

    pub(crate) fn warning(reason: &'static str, message: String) -> Self {
        Self { severity: "Warning", reason, message }
    }

    /// Returns the action that records this Event for an object.
    pub(crate) fn record(self, about: &impl AsRef<Value>, component: &'static str) -> Action {
        let Self { severity, reason, message } = self;
        Action::Event(Event { about: about.as_ref().clone(), component, severity, reason, message })
    }
}

/// Writes the status if it differs from the stored one.
pub(crate) fn write_status(kind: &Kind, object: &impl AsRef<Value>, status: Value) -> Option<Action> {
    let object = object.as_ref();
    if object.get("status") == Some(&status) {
        return None;
    }

    let mut new = object.clone();
    new["status"] = status;
    Some(Action::Update { kind: kind.clone(), part: "status", object: new })
}

/// Sets a count in a status. Zero is omitted, as in stored objects.
pub(crate) fn set_count(status: &mut Value, field: &str, count: i64) {
    let Some(status) = status.as_object_mut() else { return };
    if count == 0 {
        status.remove(field);
    } else {
        status.insert(field, count.into());
    }
}

/// Deletes a pod, then records the Event.
pub(crate) fn delete_pod_then(pod: &Pod, event: Action) -> Action {
    Action::delete(&POD, pod.as_value()).then(event)
}

/// Returns whether a pod is bound to a node.
pub(crate) fn is_bound(pod: &Pod) -> bool {
    !pod.spec().node_name().is_empty()
}

/// Returns the earlier of two wake-up times.
pub(crate) fn sooner(first: Option<Timestamp>, second: Option<Timestamp>) -> Option<Timestamp> {
    first.into_iter().chain(second).min()
}

/// Converts a length to a count for a status.
pub(crate) fn to_count(length: usize) -> i64 {
    i64::try_from(length).unwrap_or(i64::MAX)
}

/// The limits of a rolling update, in pods.
pub(crate) struct RollingLimits {
    pub(crate) max_surge: i64,
    pub(crate) max_unavailable: i64,
}

impl RollingLimits {
    pub(crate) fn new(max_surge: i64, max_unavailable: i64) -> Self {
        // With both at 0, the rollout could never take a step.
        if max_surge == 0 && max_unavailable == 0 {
            return Self { max_surge, max_unavailable: 1 };
        }
        Self { max_surge, max_unavailable }
    }
}
