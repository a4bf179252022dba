//! The labels, annotations and taints of Nodes whose members a restore or a quorum recovery removed (ADR 117).
//!
//! They are applied in the transaction that creates the next Node of that name, so it never exists without its taints.

use std::borrow::Cow;
use std::collections::BTreeMap;

use api::kinds::node::{CLOUD_PROVIDER, MEMBER_ID};
use api::kinds::read::{is_true, items, text};
use api::meta;
use api_json::Value;
use serde::{Deserialize, Serialize};
use store::{Guard, Key, Op, View};

use crate::status::ApiError;

/// Prefix of the [`SavedNode`] records. No API path reaches them.
pub const PREFIX: &str = "mesh-nodes/";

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
        };

        let empty = Self { may_vote, ..Self::default() };
        (saved != empty).then_some(saved)
    }

    /// Returns whether a node with a worker token may take over these settings. Labels attract pods and backups that
    /// were meant for a more trusted machine.
    pub fn admits_worker_token(&self) -> bool {
        !self.may_vote || self.labels.is_empty()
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
    saved.apply_to(node.to_mut());

    Ok(Some((Guard::Unchanged(key.clone(), record.modified), Op::Delete(key))))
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
        ];
        for (record, expected) in stored {
            assert_eq!(serde_json::from_str::<SavedNode>(record).unwrap().admits_worker_token(), expected, "{record}");
        }
    }
}
