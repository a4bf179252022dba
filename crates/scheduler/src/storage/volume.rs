//! The scheduler's view of a PersistentVolume.
//! Spec: <https://kubernetes.io/docs/concepts/storage/persistent-volumes/#node-affinity>.

use api::kinds::persistent_volume::fit;
use api::kinds::storage_class::LOCAL_HOLD;
use api::meta;
use api_json::Value;
use api_views::PersistentVolume;

use super::drivers::storage_bytes;
use crate::node::Node;
use crate::terms::NodeTerm;

/// A PersistentVolume with its parsed node affinity.
#[derive(Clone, Debug)]
pub(crate) struct Volume {
    object: PersistentVolume,
    /// The terms of which a node must match one, or `None` if every node has access. An invalid term matches no node.
    terms: Option<Vec<NodeTerm>>,
}

impl AsRef<Value> for Volume {
    fn as_ref(&self) -> &Value {
        self.object.as_value()
    }
}

impl Volume {
    pub(super) fn new(object: Value) -> Self {
        let object = PersistentVolume::from(object);
        let terms = object.spec().node_affinity().required_opt().map(NodeTerm::of_selector);
        Self { object, terms }
    }

    pub(super) fn name(&self) -> &str {
        self.object.metadata().name()
    }

    pub(super) fn class(&self) -> &str {
        fit::class(self.object.as_value()).unwrap_or_default()
    }

    pub(super) fn capacity_bytes(&self) -> i64 {
        storage_bytes(self.object.spec().capacity())
    }

    /// Returns whether the volume can still be bound.
    pub(super) fn is_free(&self) -> bool {
        !matches!(self.object.status().phase(), "Bound" | "Released" | "Failed")
    }

    /// Returns whether the volume is being moved or restored, so that its node is about to change.
    pub(super) fn is_held(&self) -> bool {
        meta::annotation(self.object.as_value(), LOCAL_HOLD).is_some()
    }

    /// Returns whether the node can mount the volume.
    pub(super) fn is_reached_by(&self, node: &Node) -> bool {
        self.terms.as_ref().is_none_or(|terms| terms.iter().any(|term| term.matches(node)))
    }
}
