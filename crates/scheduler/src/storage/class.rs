//! The scheduler's view of a StorageClass.
//! Spec: <https://kubernetes.io/docs/reference/kubernetes-api/config-and-storage-resources/storage-class-v1/>.

use api::kinds::storage_class::NO_PROVISIONER;
use api::selector::{Operator, Requirement};
use api_json::Value;
use api_views::{StorageClass, TopologySelectorLabelRequirement, TopologySelectorTerm};

use crate::node::Node;

/// The fields of a StorageClass that scheduling uses.
#[derive(Clone, Debug)]
pub(crate) struct Class {
    /// Whether the binding mode is `WaitForFirstConsumer`.
    pub(super) delays_binding: bool,
    pub(super) provisioner: String,
    /// Whether the class supports dynamic provisioning.
    provisions: bool,
    /// The allowed topologies, of which a node must match one if there are any. An invalid term is `None`.
    topologies: Vec<Option<Vec<Requirement>>>,
}

impl Class {
    pub(super) fn read(class: &StorageClass) -> Self {
        let provisioner = class.provisioner();
        let requirement = |expression: &TopologySelectorLabelRequirement| {
            let values = expression.values().iter().filter_map(Value::as_str).map(str::to_owned).collect();
            Requirement::new(expression.key(), Operator::In, values).ok()
        };
        let term = |term: &TopologySelectorTerm| term.match_label_expressions().iter().map(requirement).collect();

        Self {
            delays_binding: class.volume_binding_mode() == "WaitForFirstConsumer",
            provisioner: provisioner.to_owned(),
            provisions: !provisioner.is_empty() && provisioner != NO_PROVISIONER,
            topologies: class.allowed_topologies().iter().map(term).collect(),
        }
    }

    /// Returns whether the class can provision a volume for the node.
    pub(super) fn provisions_for(&self, node: &Node) -> bool {
        let meets = |term: &Option<Vec<Requirement>>| {
            let Some(requirements) = term else { return false };
            requirements.iter().all(|requirement| requirement.matches(&node.labels))
        };
        self.provisions && (self.topologies.is_empty() || self.topologies.iter().any(meets))
    }
}
