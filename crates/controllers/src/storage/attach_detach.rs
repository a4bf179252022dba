//! Creates VolumeAttachments for the volumes of scheduled pods, and deletes them once the volume is unmounted.
//! Spec: <https://kubernetes.io/docs/reference/kubernetes-api/config-and-storage-resources/volume-attachment-v1/>.
//!
//! A volume is never detached from a node that is about to mount it. The controller first removes the volume from the
//! node's `volumesAttached`, then checks that `volumesInUse` does not list it. The kubelet does the same in the
//! opposite order. A node that is not ready has six minutes to unmount.

use std::collections::BTreeMap;

use api::kinds::csi_driver::CSI_DRIVER;
use api::kinds::node::NODE;
use api::kinds::persistent_volume::{PERSISTENT_VOLUME, index};
use api::kinds::pod::{CLAIM_INDEX, POD, claim_name, is_terminal};
use api::kinds::storage_class::LOCAL;
use api::kinds::volume_attachment::{BY_NODE, BY_VOLUME, VOLUME_ATTACHMENT};
use api::{condition, meta};
use api_json::{Value, json};
use api_views::{CSIDriver, Node, PersistentVolume, Pod, VolumeAttachment};
use jiff::{SignedDuration, Timestamp};
use sha2::{Digest, Sha256};

use crate::pod_gc::OUT_OF_SERVICE;
use crate::resource_ext::ResourceExt;
use crate::workload::{PendingEvent, is_bound, sooner};
use crate::{Action, Change, Controller, Key, Kinds, Patch, Plan, Preconditions, Target, View, Watch, change};

/// The attach/detach controller.
pub const CONTROLLER: Controller = Controller {
    name: COMPONENT,
    account: "attachdetach-controller",
    watches: &[
        Watch { kinds: Kinds::One(&PERSISTENT_VOLUME), keys: change::itself },
        Watch { kinds: Kinds::One(&POD), keys: of_pod },
        Watch { kinds: Kinds::One(&VOLUME_ATTACHMENT), keys: of_attachment },
        Watch { kinds: Kinds::One(&NODE), keys: of_node },
        Watch { kinds: Kinds::One(&CSI_DRIVER), keys: of_driver },
    ],
    on_cluster_change: change::ignore_cluster,
    reconcile,
};

/// The controller's name, also used as the Event source.
const COMPONENT: &str = "attachdetach-controller";

/// The namespace of keys that update a node's `volumesAttached`. Volume keys have no namespace.
const OF_NODE: &str = "node";

/// How long a node that is not ready may take to unmount. Same as upstream.
const UNMOUNT_TIMEOUT: SignedDuration = SignedDuration::from_mins(6);

/// Attachment annotation: when the controller started waiting for the not-ready node to unmount.
const DETACH_SINCE: &str = "mesh.dev/detach-since";

/// When a pod is bound, terminates or is deleted, enqueues its volumes and its node. An unreachable node does not
/// report unmounts itself.
fn of_pod(change: &dyn Change, keys: &mut Vec<Key>) {
    let old = change.before_as::<Pod>();
    let new = change.after_as::<Pod>();
    let uses = |pod: &Pod| is_bound(pod) && !is_terminal(pod.as_value());
    if let (Some(old), Some(new)) = (&old, &new)
        && uses(old) == uses(new)
    {
        return;
    }

    let Some(pod) = new.or(old) else { return };
    for claim in pod.spec().volumes().iter().filter_map(|volume| claim_name(pod.as_value(), volume.as_value())) {
        for volume in change.indexed::<PersistentVolume>(index::CLAIM, &format!("{}/{claim}", change.namespace())) {
            keys.push(Key::new("", volume.name()));
            keys.push(Key::new(OF_NODE, pod.spec().node_name()));
        }
    }
}

fn of_attachment(change: &dyn Change, keys: &mut Vec<Key>) {
    let Some(attachment) = change.after_as::<VolumeAttachment>().or_else(|| change.before_as::<VolumeAttachment>())
    else {
        return;
    };

    keys.push(Key::new("", volume_name(&attachment)));
    keys.push(Key::new(OF_NODE, attachment.spec().node_name()));
}

/// Enqueues a node and its attached volumes when its volume status, taints or readiness change.
fn of_node(change: &dyn Change, keys: &mut Vec<Key>) {
    if let (Some(old), Some(new)) = (change.before_as::<Node>(), change.after_as::<Node>())
        && old.status().volumes_in_use() == new.status().volumes_in_use()
        && old.status().volumes_attached() == new.status().volumes_attached()
        && old.spec().taints() == new.spec().taints()
        && condition::holds(old.as_value(), "Ready") == condition::holds(new.as_value(), "Ready")
    {
        return;
    }

    keys.push(Key::new(OF_NODE, change.name()));
    let attached = change.indexed::<VolumeAttachment>(BY_NODE, change.name());
    keys.extend(attached.iter().map(|attachment| Key::new("", volume_name(attachment))));
}

/// Enqueues a driver's volumes when it starts or stops requiring attachments.
fn of_driver(change: &dyn Change, keys: &mut Vec<Key>) {
    if requires_attach(change.before_as::<CSIDriver>()) != requires_attach(change.after_as::<CSIDriver>()) {
        let volumes = change.list::<PersistentVolume>();
        let of_driver = volumes.iter().filter(|volume| volume.spec().csi().driver() == change.name());
        keys.extend(of_driver.map(|volume| Key::new("", volume.name())));
    }
}

/// A driver without a CSIDriver object requires attachments.
fn requires_attach(driver: Option<CSIDriver>) -> bool {
    driver.is_none_or(|driver| driver.spec().attach_required_opt() != Some(false))
}

fn volume_name(attachment: &VolumeAttachment) -> &str {
    attachment.spec().source().persistent_volume_name()
}

fn reconcile(view: &dyn View, key: &Key, now: Timestamp) -> Plan {
    match (key.namespace.as_str(), key.name.as_str()) {
        (_, "") => Plan::default(),
        (OF_NODE, node) => Plan { actions: sync_volumes_attached(view, node), wake_at: None },
        (_, volume) => reconcile_volume(view, volume, now),
    }
}

/// Plans the attach and detach operations for one volume.
fn reconcile_volume(view: &dyn View, name: &str, now: Timestamp) -> Plan {
    let volume = view.persistent_volumes().get("", name);
    let users = volume.as_ref().map(|volume| users(view, volume)).unwrap_or_default();
    let (attachments, unmanaged): (Vec<VolumeAttachment>, Vec<VolumeAttachment>) =
        view.volume_attachments().by_index(BY_VOLUME, name).partition(is_managed);

    let mut plan = Plan::default();
    for attachment in &attachments {
        let step = match users.get(attachment.spec().node_name()) {
            Some(pods) => Plan { actions: keep(attachment, name, pods), wake_at: None },
            None => detach(view, attachment, volume.as_ref(), now),
        };
        plan.actions.extend(step.actions);
        plan.wake_at = sooner(plan.wake_at, step.wake_at);
    }

    let Some(volume) = volume else { return plan };
    let mut is_attached = !attachments.is_empty();
    for (node, pods) in &users {
        if attachments.iter().any(|attachment| attachment.spec().node_name() == node) {
            continue;
        }

        let is_elsewhere = unmanaged.iter().any(|attachment| attachment.spec().node_name() != node);
        if (is_attached || is_elsewhere) && is_exclusive(&volume) {
            plan.actions.extend(report_multi_attach(name, pods, node, &users));
            continue;
        }

        is_attached = true;
        plan.actions.push(attach(&volume, node));
    }
    plan
}

/// Returns the pods that need the volume attached, grouped by node.
fn users(view: &dyn View, volume: &PersistentVolume) -> BTreeMap<String, Vec<Pod>> {
    let mut users: BTreeMap<String, Vec<Pod>> = BTreeMap::new();
    let driver = volume.spec().csi().driver();
    let Some((namespace, claim)) = index::claim(volume.as_value()) else { return users };
    if driver.is_empty() || driver == LOCAL || !requires_attach(view.csi_drivers().get("", driver)) {
        return users;
    }

    let stored = view.persistent_volume_claims().get(namespace, claim);
    if stored.is_none_or(|claim| claim.spec().volume_name() != volume.name()) {
        return users;
    }

    let key = format!("{namespace}/{claim}");
    let pods = view.pods().by_index(CLAIM_INDEX, &key);
    for pod in pods.filter(|pod| is_bound(pod) && !is_terminal(pod.as_value())) {
        users.entry(pod.spec().node_name().to_owned()).or_default().push(pod);
    }
    users
}

/// Returns whether the volume can be attached to only one node at a time.
fn is_exclusive(volume: &PersistentVolume) -> bool {
    let modes = volume.spec().access_modes();
    !modes.is_empty() && modes.iter().all(|mode| mode.as_str().is_some_and(|mode| mode.starts_with("ReadWriteOnce")))
}

/// Returns the same name as upstream, because driver tools and kubelets look it up.
fn attachment_name(handle: &str, driver: &str, node: &str) -> String {
    let hash = Sha256::digest(format!("{handle}{driver}{node}"));
    format!("csi-{}", hash.iter().map(|byte| format!("{byte:02x}")).collect::<String>())
}

/// Whether an attachment has a name from [`attachment_name`]. Any other belongs to its creator and is left alone.
fn is_managed(attachment: &VolumeAttachment) -> bool {
    let hash = attachment.name().strip_prefix("csi-");
    hash.is_some_and(|hash| {
        hash.len() == 2 * Sha256::output_size() && hash.bytes().all(|byte| byte.is_ascii_hexdigit())
    })
}

fn attach(volume: &PersistentVolume, node: &str) -> Action {
    let driver = volume.spec().csi().driver();
    let handle = volume.spec().csi().volume_handle();
    let object = json!({
        "metadata": { "name": attachment_name(handle, driver, node) },
        "spec": { "attacher": driver, "nodeName": node, "source": { "persistentVolumeName": volume.name() } },
    });
    Action::Create { kind: VOLUME_ATTACHMENT.clone(), namespace: String::new(), object }
}

/// Keeps a needed attachment and reports the driver's attach error, if any.
fn keep(attachment: &VolumeAttachment, volume: &str, pods: &[Pod]) -> Vec<Action> {
    let why = attachment.status().attach_error().message();
    let mut actions = Vec::new();
    if !why.is_empty() && !attachment.status().attached() {
        let message = format!("AttachVolume.Attach failed for volume \"{volume}\" : {why}");
        actions.extend(pods.iter().map(|pod| failed(pod, message.clone())));
    }

    if attachment.annotation(DETACH_SINCE).is_some() {
        actions.push(set_detach_since(attachment, None));
    }
    actions
}

fn failed(pod: &Pod, message: String) -> Action {
    PendingEvent::warning("FailedAttachVolume", message).record(pod, COMPONENT)
}

/// Warns the pods on `node` that an exclusive volume is attached to another node.
fn report_multi_attach(volume: &str, pods: &[Pod], node: &str, users: &BTreeMap<String, Vec<Pod>>) -> Vec<Action> {
    let others = users.iter().filter(|(other, _)| *other != node).flat_map(|(_, pods)| pods).map(|pod| pod.name());
    let others: Vec<&str> = others.collect();
    let why = match others.as_slice() {
        [] => "Volume is already exclusively attached to one node and can't be attached to another".to_owned(),
        names => format!("Volume is already used by pod(s) {}", names.join(", ")),
    };

    let message = format!("Multi-Attach error for volume \"{volume}\" {why}");
    pods.iter().map(|pod| failed(pod, message.clone())).collect()
}

fn set_detach_since(attachment: &VolumeAttachment, since: Option<String>) -> Action {
    Action::Patch {
        target: Target::of(&VOLUME_ATTACHMENT, attachment.as_value()),
        part: "",
        patch: Patch::Merge(json!({ "metadata": { "annotations": { DETACH_SINCE: since } } })),
        only: Preconditions::unchanged(attachment.as_value()),
    }
}

/// Detaches an unused volume once its node has unmounted it or the unmount has timed out.
fn detach(view: &dyn View, attachment: &VolumeAttachment, volume: Option<&PersistentVolume>, now: Timestamp) -> Plan {
    if attachment.is_being_deleted() {
        return Plan::default();
    }

    let delete = || Plan { actions: vec![Action::delete(&VOLUME_ATTACHMENT, attachment.as_value())], wake_at: None };
    let Some(node) = view.nodes().get("", attachment.spec().node_name()) else { return delete() };
    let Some(name) = volume.map(unique_name) else { return delete() };

    // The node's key removes this entry first.
    if node.status().volumes_attached().iter().any(|attached| attached.name() == name) {
        return Plan::default();
    }
    if !node.status().volumes_in_use().iter().any(|in_use| in_use.as_str() == Some(&name)) {
        return delete();
    }

    // The volume is still mounted, and detaching it can corrupt its data. A ready node will unmount it, so it gets no
    // timeout.
    if condition::holds(node.as_value(), "Ready") {
        return Plan::default();
    }
    if node.spec().taints().iter().any(|taint| taint.key() == OUT_OF_SERVICE) {
        return delete();
    }

    // The start of the timeout is stored on the object, so that it survives a change of leader.
    let Some(since) = attachment.annotation(DETACH_SINCE).and_then(meta::parse_time) else {
        return Plan { actions: vec![set_detach_since(attachment, Some(meta::time(now)))], wake_at: None };
    };
    let deadline = view.rebase(since).saturating_add(UNMOUNT_TIMEOUT).unwrap_or(now);
    if deadline <= now { delete() } else { Plan { actions: Vec::new(), wake_at: Some(deadline) } }
}

/// Returns the volume's name in a node's status.
fn unique_name(volume: &PersistentVolume) -> String {
    format!("kubernetes.io/csi/{}^{}", volume.spec().csi().driver(), volume.spec().csi().volume_handle())
}

/// Updates the node's `volumesAttached`, which lists the volumes it may mount.
fn sync_volumes_attached(view: &dyn View, name: &str) -> Vec<Action> {
    let Some(node) = view.nodes().get("", name) else { return Vec::new() };
    let listed = node.status().volumes_attached();

    let mut attached = BTreeMap::new();
    let mut events = Vec::new();
    for attachment in view.volume_attachments().by_index(BY_NODE, name).filter(is_managed) {
        if attachment.is_being_deleted() || !attachment.status().attached() {
            continue;
        }
        let Some(volume) = view.persistent_volumes().get("", volume_name(&attachment)) else { continue };
        let Some(pods) = users(view, &volume).remove(name) else { continue };

        let unique = unique_name(&volume);
        if !listed.iter().any(|entry| entry.name() == unique) {
            let message = format!("AttachVolume.Attach succeeded for volume \"{}\" ", volume.name());
            let event = PendingEvent::normal("SuccessfulAttachVolume", message);
            events.extend(pods.first().map(|pod| event.record(pod, COMPONENT)));
        }
        attached.insert(unique.clone(), json!({ "name": unique, "devicePath": "" }));
    }

    let attached: Vec<Value> = attached.into_values().collect();
    if attached == listed {
        return Vec::new();
    }

    let action = Action::Patch {
        target: Target::of(&NODE, node.as_value()),
        part: "status",
        patch: Patch::Merge(json!({ "status": { "volumesAttached": attached } })),
        only: Preconditions::uid(node.as_value()),
    };
    std::iter::once(action).chain(events).collect()
}

#[cfg(test)]
mod tests;
