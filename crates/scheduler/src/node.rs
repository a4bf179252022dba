//! The scheduler's view of a node.

use api_json::Value;
use api_views::TaintRef;
use serde::Deserialize;

use crate::amounts::Amounts;
use crate::labels::{Labels, sorted};
use crate::raw;

/// A node taint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Taint {
    /// The taint's key.
    pub key: String,
    /// The taint's value, which may be empty.
    pub value: String,
    /// `NoSchedule`, `PreferNoSchedule` or `NoExecute`.
    pub effect: String,
}

impl<'a> From<&'a Taint> for TaintRef<'a> {
    fn from(taint: &'a Taint) -> Self {
        Self { key: &taint.key, value: &taint.value, effect: &taint.effect }
    }
}

/// The fields of a Node that scheduling uses.
#[derive(Clone, Debug, Default)]
pub struct Node {
    /// The node's name.
    pub name: String,
    /// The node's labels.
    pub labels: Labels,
    /// The node's taints.
    pub taints: Vec<Taint>,
    /// Whether the node is cordoned.
    pub unschedulable: bool,
    /// The resources available to pods.
    pub allocatable: Amounts,
    /// The names and sizes in bytes of the images on the node.
    pub images: Vec<(String, i64)>,
    /// The features that its kubelet declares.
    pub declared_features: Vec<String>,
}

/// An error from parsing a Node.
#[derive(Debug, thiserror::Error)]
#[error("cannot parse the node: {0}")]
pub struct NodeError(serde_json::Error);

impl Node {
    /// Parses a Node object.
    ///
    /// # Errors
    /// Fails if a field has the wrong type.
    pub fn read(object: &Value) -> Result<Self, NodeError> {
        let raw = raw::Node::deserialize(object).map_err(NodeError)?;
        let taint = |raw: raw::Taint| Taint { key: raw.key, value: raw.value, effect: raw.effect };

        // `Self::image` searches them by name.
        let names = |image: raw::Image| image.names.into_iter().map(move |name| (name, image.size_bytes));
        let mut images: Vec<(String, i64)> = raw.status.images.into_iter().flat_map(names).collect();
        images.sort();
        images.dedup_by(|(name, _), (previous, _)| name == previous);

        Ok(Self {
            name: raw.metadata.name,
            labels: sorted(raw.metadata.labels),
            taints: raw.spec.taints.into_iter().map(taint).collect(),
            unschedulable: raw.spec.unschedulable,
            allocatable: Amounts::of(&raw.status.allocatable),
            images,
            declared_features: raw.status.declared_features,
        })
    }

    /// Returns whether the nodes differ in a field that filters use.
    pub(crate) fn differs(&self, other: &Self) -> bool {
        self.unschedulable != other.unschedulable
            || self.allocatable != other.allocatable
            || self.labels != other.labels
            || self.taints != other.taints
            || self.declared_features != other.declared_features
    }

    /// Returns an image's size in bytes, if the node has it.
    pub(crate) fn image(&self, name: &str) -> Option<i64> {
        let index = self.images.binary_search_by(|(image, _)| image.as_str().cmp(name)).ok()?;
        let (_, bytes) = self.images[index];
        Some(bytes)
    }
}
