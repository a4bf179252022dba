//! PodTopologyLabels: copies a node's region and zone labels to the pods that are bound to it.

use api::{
    kinds::{node::NODE, read::text},
    meta,
};
use serde_json::Value;
use store::View;

use crate::object;

/// Labels of a node that its pods inherit.
const TOPOLOGY: [&str; 2] = ["topology.kubernetes.io/region", "topology.kubernetes.io/zone"];

/// Labels a binding, or a pod that is made for a node, with where that is.
pub(crate) fn inherit(binding: &mut Value, node: &Value) {
    for name in TOPOLOGY {
        if let Some(value) = meta::label(node, name) {
            binding["metadata"]["labels"][name] = value.into();
        }
    }
}

/// A pod that is made for a node knows where that is, as one that is bound to it.
pub(super) fn place(view: &View, pod: &mut Value) {
    let key = object::key(&NODE, "", text(pod, "/spec/nodeName"));
    if let Some(node) = view.get(&key) {
        inherit(pod, &object::decode(node));
    }
}
