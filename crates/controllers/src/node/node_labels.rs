//! The labels with which a kubelet describes its node's place in the network.

use api_views::Node;

use crate::resource_ext::ResourceExt;

const ZONE: &str = "topology.kubernetes.io/zone";
const SITE: &str = "mesh.dev/site";
const PRIVATE: &str = "mesh.dev/private-network";

/// Returns the node's zone, or else the site that it measured.
pub(crate) fn zone(node: &Node) -> Option<&str> {
    [ZONE, SITE].into_iter().find_map(|key| node.label(key).filter(|value| !value.is_empty()))
}

/// Returns whether the node's `InternalIP` is an overlay address, which clients outside the cluster cannot reach.
pub(crate) fn is_private(node: &Node) -> bool {
    node.label(PRIVATE).is_some()
}
