//! The status conditions that report what blocks a namespace's deletion.
//! Spec: <https://kubernetes.io/docs/reference/kubernetes-api/cluster-resources/namespace-v1/#NamespaceStatus>.

use std::collections::BTreeMap;

use api::kinds::Kind;
use api::{condition, meta};
use api_json::{Value, json};
use jiff::Timestamp;

/// The objects and finalizers that remain in a namespace, and what prevents their deletion.
#[derive(Debug, Default)]
pub(super) struct RemainingContent {
    objects: BTreeMap<String, usize>,
    finalizers: BTreeMap<String, usize>,
    /// The APIServices whose servers may have objects, but do not respond.
    pub(super) unavailable_apis: Vec<String>,
    /// The error of a deletion in the last run.
    pub(super) failure: Option<String>,
}

pub(super) struct Condition {
    r#type: &'static str,
    /// `True` if the deletion is blocked.
    status: &'static str,
    reason: &'static str,
    message: String,
}

impl RemainingContent {
    pub(super) fn add(&mut self, kind: &Kind, object: &Value) {
        *self.objects.entry(format!("{}.{}", kind.plural(), kind.group())).or_default() += 1;
        for finalizer in meta::finalizers(object) {
            *self.finalizers.entry(finalizer.to_owned()).or_default() += 1;
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.objects.is_empty() && self.unavailable_apis.is_empty()
    }

    /// Returns all five conditions in upstream's order. The second never fails here, because no group version is parsed.
    pub(super) fn conditions(&self) -> [Condition; 5] {
        [
            self.discovery(),
            not_blocking(
                "NamespaceDeletionGroupVersionParsingFailure",
                "ParsedGroupVersions",
                "All legacy kube types successfully parsed",
            ),
            self.deletion(),
            self.content(),
            self.finalizers(),
        ]
    }

    fn discovery(&self) -> Condition {
        const TYPE: &str = "NamespaceDeletionDiscoveryFailure";
        if self.unavailable_apis.is_empty() {
            return not_blocking(TYPE, "ResourcesDiscovered", "All resources successfully discovered");
        }

        let names = self.unavailable_apis.join(", ");
        let message = format!("Discovery failed for some groups; repair or delete these APIServices: {names}");
        Condition { r#type: TYPE, status: "True", reason: "DiscoveryFailed", message }
    }

    fn deletion(&self) -> Condition {
        const TYPE: &str = "NamespaceDeletionContentFailure";
        let Some(failure) = &self.failure else {
            let deleted = "All content successfully deleted, may be waiting on finalization";
            return not_blocking(TYPE, "ContentDeleted", deleted);
        };

        let message = format!("Failed to delete all resource types: {failure}");
        Condition { r#type: TYPE, status: "True", reason: "ContentDeletionFailed", message }
    }

    fn content(&self) -> Condition {
        const TYPE: &str = "NamespaceContentRemaining";
        if self.objects.is_empty() {
            return not_blocking(TYPE, "ContentRemoved", "All content successfully removed");
        }

        let counts: Vec<String> =
            self.objects.iter().map(|(resource, count)| format!("{resource} has {count} resource instances")).collect();
        let message = format!("Some resources are remaining: {}", counts.join(", "));
        Condition { r#type: TYPE, status: "True", reason: "SomeResourcesRemain", message }
    }

    fn finalizers(&self) -> Condition {
        const TYPE: &str = "NamespaceFinalizersRemaining";
        if self.finalizers.is_empty() {
            return not_blocking(TYPE, "ContentHasNoFinalizers", "All content-preserving finalizers finished");
        }

        let counts: Vec<String> =
            self.finalizers.iter().map(|(name, count)| format!("{name} in {count} resource instances")).collect();
        let message = format!("Some content in the namespace has finalizers remaining: {}", counts.join(", "));
        Condition { r#type: TYPE, status: "True", reason: "SomeFinalizersRemain", message }
    }
}

fn not_blocking(r#type: &'static str, reason: &'static str, message: &str) -> Condition {
    Condition { r#type, status: "False", reason, message: message.to_owned() }
}

/// Sets the conditions in a status.
pub(super) fn set_all(status: &mut Value, conditions: &[Condition], now: Timestamp) {
    for Condition { r#type: name, status: value, reason, message } in conditions {
        condition::set(status, json!({ "type": name, "status": value, "reason": reason, "message": message }), now);
    }
}
