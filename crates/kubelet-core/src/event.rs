//! Pod Events, with upstream's reasons and messages.

use api::meta;
use api_json::{Value, json};

use crate::model::Kind;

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
        Self::of_pod(true, reason, message)
    }

    /// Creates an Event about the pod.
    pub(crate) fn of_pod(warning: bool, reason: &'static str, message: impl Into<String>) -> Self {
        Self { warning, reason, message: message.into(), field_path: String::new() }
    }

    /// Creates an Event about a container.
    pub(crate) fn of_container(
        warning: bool,
        reason: &'static str,
        (kind, name): (Kind, &str),
        message: impl Into<String>,
    ) -> Self {
        Self { warning, reason, message: message.into(), field_path: field_path(kind, name) }
    }

    /// Returns the Event's `involvedObject`.
    #[must_use]
    pub fn involved_object(&self, pod: &Value) -> Value {
        let mut object = json!({
            "apiVersion": "v1", "kind": "Pod", "name": meta::name(pod), "namespace": meta::namespace(pod),
            "uid": meta::uid(pod), "resourceVersion": meta::resource_version(pod),
        });
        if !self.field_path.is_empty() {
            object["fieldPath"] = self.field_path.as_str().into();
        }
        object
    }
}

/// Returns a container's field path, such as `spec.containers{web}`.
#[must_use]
pub fn field_path(kind: Kind, name: &str) -> String {
    format!("spec.{}{{{name}}}", kind.field())
}
