//! The scheduler's view of a node.

use api_json::Value;
use api_views::{ContainerImage, TaintRef};

use crate::amounts::Amounts;
use crate::labels::{Labels, labels_of, owned_strings, strings};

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

impl Taint {
    pub(crate) fn of(taint: &api_views::Taint) -> Self {
        Self { key: taint.key().to_owned(), value: taint.value().to_owned(), effect: taint.effect().to_owned() }
    }

    /// Returns whether the taint keeps away the new pods that do not tolerate it.
    pub(crate) fn blocks_scheduling(&self) -> bool {
        matches!(self.effect.as_str(), "NoSchedule" | "NoExecute")
    }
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
#[error("cannot parse the node: it is not an object")]
#[non_exhaustive]
pub struct NodeError;

impl Node {
    /// Parses a Node object.
    ///
    /// # Errors
    /// Fails if the value is not a JSON object.
    pub fn read(object: &Value) -> Result<Self, NodeError> {
        if !object.is_object() {
            return Err(NodeError);
        }

        let node = api_views::Node::of(object);
        let status = node.status();
        Ok(Self {
            name: node.metadata().name().to_owned(),
            labels: labels_of(node.metadata().labels()),
            taints: node.spec().taints().iter().map(Taint::of).collect(),
            unschedulable: node.spec().unschedulable(),
            allocatable: Amounts::of(status.allocatable()),
            images: sizes_by_name(status.images()),
            declared_features: owned_strings(status.declared_features()),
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

/// Lists each name of each image with its size. The result is sorted, because [`Node::image`] searches it.
fn sizes_by_name(images: &[ContainerImage]) -> Vec<(String, i64)> {
    let mut sizes = Vec::new();
    for image in images {
        sizes.extend(strings(image.names()).map(|name| (name.to_owned(), image.size_bytes())));
    }

    sizes.sort();
    sizes.dedup_by(|(name, _), (previous, _)| name == previous);
    sizes
}
