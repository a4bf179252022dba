//! PodTopologyLabels: copies a node's region and zone labels to the pods that are bound to it.

use api::kinds::node::NODE;
use api::meta;
use api_json::Value;
use api_views::Pod;
use store::View;

use crate::object;

/// The node labels that are copied to its pods.
const TOPOLOGY: [&str; 2] = ["topology.kubernetes.io/region", "topology.kubernetes.io/zone"];

/// Copies a node's topology labels to a binding, or to a pod that is created with `nodeName`.
pub(crate) fn inherit_topology(binding: &mut Value, node: &Value) {
    for name in TOPOLOGY {
        if let Some(value) = meta::label(node, name) {
            binding["metadata"]["labels"][name] = value.into();
        }
    }
}

/// Copies the node's topology labels to a pod that is created with `nodeName`, as a binding would.
pub(super) fn copy_topology_labels(view: &View, pod: &mut Pod) {
    let key = object::key(&NODE, "", pod.spec().node_name());
    if let Some(node) = view.get(&key) {
        inherit_topology(pod.as_value_mut(), &object::decode(node));
    }
}
