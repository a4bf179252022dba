//! Reads the API objects that belong to a volume.

use api::kinds::storage_class::LOCAL_NODE;
use api::meta;
use api_views::PersistentVolume;

/// The label that a volume's node affinity matches.
pub const HOSTNAME: &str = "kubernetes.io/hostname";

/// Returns the owner that controls an object.
pub fn controller_of(metadata: &api_views::ObjectMeta) -> Option<&api_views::OwnerReference> {
    metadata.owner_references().iter().find(|owner| owner.controller())
}

/// Returns the node that has a volume's current copy.
pub fn node_of(volume: &PersistentVolume) -> &str {
    if let Some(node) = meta::annotation(volume.as_value(), LOCAL_NODE) {
        return node;
    }

    let terms = volume.spec().node_affinity().required().node_selector_terms();
    let hostname =
        terms.iter().flat_map(|term| term.match_expressions()).find(|expression| expression.key() == HOSTNAME);
    hostname.and_then(|expression| expression.values().first()?.as_str()).unwrap_or_default()
}
