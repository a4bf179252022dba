//! Pod Events, with upstream's reasons and messages.

use api_json::{Value, json};
use api_views::{ObjectReference, Pod};

use crate::pod_spec::Kind;

/// An Event to record. The recorder adds the time and source, and aggregates identical Events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodEvent {
    /// Whether the type is `Warning` rather than `Normal`.
    pub warning: bool,
    /// The reason, such as `Pulled`.
    pub reason: &'static str,
    /// The human-readable message.
    pub message: String,
    /// `involvedObject.fieldPath`, such as `spec.containers{web}`. Empty for the pod itself.
    pub field_path: String,
}

impl PodEvent {
    /// Returns the Event's `type`.
    #[must_use]
    pub const fn kind(&self) -> &'static str {
        if self.warning { "Warning" } else { "Normal" }
    }

    /// Creates a warning about the pod.
    #[must_use]
    pub fn warning(reason: &'static str, message: String) -> Self {
        Self { warning: true, reason, message, field_path: String::new() }
    }

    /// Creates an informational Event about the pod.
    pub(crate) fn normal(reason: &'static str, message: impl Into<String>) -> Self {
        Self { warning: false, reason, message: message.into(), field_path: String::new() }
    }

    /// Makes the Event refer to one of the pod's containers.
    pub(crate) fn for_container(self, kind: Kind, name: &str) -> Self {
        Self { field_path: field_path(kind, name), ..self }
    }

    /// Returns the Event's `involvedObject`.
    #[must_use]
    pub fn involved_object(&self, pod: &Pod) -> Value {
        let metadata = pod.metadata();
        let mut reference = ObjectReference::from(json!({
            "apiVersion": "v1", "kind": "Pod", "name": metadata.name(), "namespace": metadata.namespace(),
            "uid": metadata.uid(), "resourceVersion": metadata.resource_version(),
        }));
        if !self.field_path.is_empty() {
            reference.set_field_path(self.field_path.as_str());
        }

        reference.into()
    }
}

/// Returns a container's field path, such as `spec.containers{web}`.
#[must_use]
pub fn field_path(kind: Kind, name: &str) -> String {
    format!("spec.{}{{{name}}}", kind.field())
}
