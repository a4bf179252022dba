//! The labels, annotations and taints of Nodes that may return: those whose members a restore or a quorum recovery
//! removed, and those that were deleted while their machines were still members (ADR 117).
//!
//! They are applied in the transaction that creates the next Node of that name, so it never exists without its taints.

use std::borrow::Cow;
use std::collections::BTreeMap;

use api::kinds::Kind;
use api::kinds::node::{CLOUD_PROVIDER, MEMBER_ID, NODE};
use api::kinds::read::{is_true, items, text};
use api::meta;
use api_json::Value;
use membership_core::{Member, NodeId, member};
use serde::{Deserialize, Serialize};
use store::{Guard, Key, Op, View};

use crate::status::ApiError;

/// Prefix of the [`SavedNode`] records. No API path reaches them.
pub const PREFIX: &str = "mesh-nodes/";

/// The most records of former members that one deletion removes. Each deletion adds one record, so they cannot pile up.
const OBSOLETE_MAX: usize = 16;

/// Labels that describe the former machine. The next kubelet sets its own.
const MACHINE_LABELS: [&str; 7] = [
    "beta.kubernetes.io/arch",
    "beta.kubernetes.io/os",
    "kubernetes.io/arch",
    "kubernetes.io/hostname",
    "kubernetes.io/os",
    "mesh.dev/private-network",
    "mesh.dev/site",
];

/// Annotations that describe the former machine.
const MACHINE_ANNOTATIONS: [&str; 4] =
    [MEMBER_ID, CLOUD_PROVIDER, "alpha.kubernetes.io/provided-node-ip", "csi.volume.kubernetes.io/nodeid"];

/// Taints that controllers derive from a node's state.
const DERIVED_TAINTS: [&str; 9] = [
    "node.cloudprovider.kubernetes.io/shutdown",
    "node.cloudprovider.kubernetes.io/uninitialized",
    "node.kubernetes.io/disk-pressure",
    "node.kubernetes.io/memory-pressure",
    "node.kubernetes.io/network-unavailable",
    "node.kubernetes.io/not-ready",
    "node.kubernetes.io/pid-pressure",
    "node.kubernetes.io/unreachable",
    "node.kubernetes.io/unschedulable",
];

/// The settings that administrators gave a Node. **Stable format:** JSON whose fields are only added.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SavedNode {
    labels: BTreeMap<String, String>,
    annotations: BTreeMap<String, String>,
    taints: Vec<Value>,
    unschedulable: bool,
    /// Whether the former member could become a voter.
    may_vote: bool,
    /// The member whose Node was deleted. The record is obsolete once that member is gone, because a new machine must
    /// not inherit the cordon. `None` after a restore or a recovery.
    #[serde(skip_serializing_if = "Option::is_none")]
    member: Option<NodeId>,
}

/// The writes that accompany the deletion of a member's Node.
pub(crate) struct Retention {
    pub(crate) guards: Vec<Guard>,
    pub(crate) ops: Vec<Op>,
}

/// Returns the key of the record for a node name.
pub fn key(name: &str) -> Key {
    format!("{PREFIX}{name}").into()
}

impl SavedNode {
    /// Extracts the settings of a Node. Returns `None` if it has none.
    pub fn of(node: &Value, may_vote: bool) -> Option<Self> {
        let taints = items(node, "/spec/taints").iter();
        let saved = Self {
            labels: without(meta::labels(node), &MACHINE_LABELS),
            annotations: without(meta::annotations(node), &MACHINE_ANNOTATIONS),
            taints: taints.filter(|taint| !DERIVED_TAINTS.contains(&text(taint, "/key"))).cloned().collect(),
            unschedulable: is_true(node, "/spec/unschedulable"),
            may_vote,
            member: None,
        };

        let empty = Self { may_vote, ..Self::default() };
        (saved != empty).then_some(saved)
    }

    /// Returns whether a node with a worker token may take over these settings. Labels attract pods and backups that
    /// were meant for a more trusted machine.
    pub fn admits_worker_token(&self) -> bool {
        // No other member inherits the settings of a deleted Node.
        !self.may_vote || self.labels.is_empty() || self.member.is_some()
    }

    fn is_obsolete(&self, view: &View) -> bool {
        self.member.is_some_and(|id| member::member(view, id).is_none())
    }

    /// Adds the settings to a new Node. The Node's own labels and annotations win, because its kubelet would set them
    /// again.
    fn apply_to(self, node: &mut Value) {
        for (field, pairs) in [("labels", self.labels), ("annotations", self.annotations)] {
            for (key, value) in pairs {
                let slot = &mut node["metadata"][field][key.as_str()];
                if slot.is_null() {
                    *slot = value.into();
                }
            }
        }

        let mut taints = self.taints;
        for own in items(node, "/spec/taints") {
            if !taints.iter().any(|saved| saved["key"] == own["key"] && saved["effect"] == own["effect"]) {
                taints.push(own.clone());
            }
        }
        if !taints.is_empty() {
            node["spec"]["taints"] = taints.into();
        }

        if self.unschedulable {
            node["spec"]["unschedulable"] = true.into();
        }
    }
}

fn without<'a>(pairs: impl Iterator<Item = (&'a str, &'a str)>, excluded: &[&str]) -> BTreeMap<String, String> {
    pairs.filter(|(key, _)| !excluded.contains(key)).map(|(key, value)| (key.into(), value.into())).collect()
}

/// Applies the saved settings, if there are any, to a new Node. Returns the write that consumes their record.
///
/// This must follow NodeRestriction, which would reject an administrator's labels in a kubelet's request.
pub(crate) fn on_create(view: &View, node: &mut Cow<'_, Value>) -> Result<Option<(Guard, Op)>, ApiError> {
    let key = key(meta::name(node));
    let Some(record) = view.get(&key) else { return Ok(None) };

    let saved: SavedNode = serde_json::from_slice(&record.body.head)
        .map_err(|error| ApiError::internal(format!("cannot read the node's saved labels and taints: {error}")))?;
    if !saved.is_obsolete(view) {
        saved.apply_to(node.to_mut());
    }

    Ok(Some((Guard::Unchanged(key.clone(), record.modified), Op::Delete(key))))
}

/// Returns the current member behind an object, if that is a Node.
fn member_of(view: &View, kind: &Kind, object: &Value) -> Option<Member> {
    if !kind.is(&NODE) {
        return None;
    }

    let id = meta::annotation(object, MEMBER_ID)?.parse().ok()?;
    member::member(view, id).filter(|member| member.name == meta::name(object))
}

/// Saves the settings of a member's Node that is being removed, with a cordon. Its kubelet will register it again.
///
/// The deletion does not remove the member. That would need the checks of `mesh leave` or `mesh remove`, which protect
/// the quorum and the volumes, and the permission to delete Nodes would become one to remove voters.
pub(crate) fn on_delete(view: &View, kind: &Kind, node: &Value) -> Option<Retention> {
    let member = member_of(view, kind, node)?;
    let may_vote = member.voter.may_vote();
    let settings = SavedNode::of(node, may_vote).unwrap_or_default();
    let saved = SavedNode { unschedulable: true, may_vote, member: Some(member.id), ..settings };

    let own_key = key(&member.name);
    let mut retention = Retention { guards: Vec::new(), ops: vec![member::put(own_key.clone(), &saved)] };

    let others = view.range(PREFIX, None).filter(|record| record.key != own_key);
    let obsolete =
        others.filter(|record| member::decode::<SavedNode>(record).is_some_and(|saved| saved.is_obsolete(view)));
    for record in obsolete.take(OBSOLETE_MAX) {
        retention.guards.push(Guard::Unchanged(record.key.clone(), record.modified));
        retention.ops.push(Op::Delete(record.key.clone()));
    }
    Some(retention)
}

/// Returns the warning for the deletion of a member's Node.
pub(crate) fn deletion_warning(view: &View, kind: &Kind, node: &Value) -> Option<String> {
    let name = member_of(view, kind, node)?.name;
    Some(format!(
        "{name} is still a member of the cluster, and its Node returns cordoned whenever the machine runs. To remove \
         it, run `mesh leave` on the machine, or `mesh remove {name}` if the machine is permanently down"
    ))
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn new_node_gets_only_what_administrators_set() {
        let labels = |labels: Value| json!({ "metadata": { "labels": labels } });
        let annotations = |annotations: Value| json!({ "metadata": { "annotations": annotations } });
        let taints = |keys: &[&str]| {
            let taints: Vec<Value> = keys.iter().map(|key| json!({ "key": *key, "effect": "NoSchedule" })).collect();
            json!({ "spec": { "taints": taints } })
        };
        let cordoned = json!({ "spec": { "unschedulable": true } });

        // The former Node, the registered one, and the result.
        let cases = [
            (labels(json!({ "a": "1", "mesh.dev/site": "x" })), json!({}), labels(json!({ "a": "1" }))),
            (labels(json!({ "a": "1" })), labels(json!({ "a": "2" })), labels(json!({ "a": "2" }))),
            (annotations(json!({ "a": "1", MEMBER_ID: "old" })), json!({}), annotations(json!({ "a": "1" }))),
            (taints(&["a", "node.kubernetes.io/unreachable"]), taints(&["b"]), taints(&["a", "b"])),
            (taints(&["a"]), taints(&["a"]), taints(&["a"])),
            (cordoned.clone(), json!({}), cordoned),
        ];
        for (former, mut node, expected) in cases {
            SavedNode::of(&former, true).unwrap().apply_to(&mut node);
            assert_eq!(node, expected, "{former}");
        }

        assert_eq!(SavedNode::of(&labels(json!({ "kubernetes.io/os": "linux" })), true), None);
    }

    #[test]
    fn worker_token_does_not_inherit_the_labels_of_a_possible_voter() {
        let stored = [
            (r#"{"labels":{"a":"1"},"annotations":{},"taints":[],"unschedulable":false,"mayVote":true}"#, false),
            (r#"{"labels":{"a":"1"},"mayVote":false}"#, true),
            (r#"{"unschedulable":true,"mayVote":true,"addedLater":1}"#, true),
            (r#"{"labels":{"a":"1"},"unschedulable":true,"mayVote":true,"member":"0000000000000001"}"#, true),
        ];
        for (record, expected) in stored {
            assert_eq!(serde_json::from_str::<SavedNode>(record).unwrap().admits_worker_token(), expected, "{record}");
        }
    }
}
