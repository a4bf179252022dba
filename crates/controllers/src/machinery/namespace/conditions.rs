//! The status conditions that report what blocks a namespace's deletion.
//! Spec: <https://kubernetes.io/docs/reference/kubernetes-api/cluster-resources/namespace-v1/#NamespaceStatus>.

use std::collections::BTreeMap;

use api::kinds::Kind;
use api::{condition, meta};
use api_json::{Value, json};
use jiff::Timestamp;

/// Counts of the objects and finalizers that remain in a namespace.
#[derive(Debug, Default)]
pub(super) struct RemainingContent {
    objects: BTreeMap<String, usize>,
    finalizers: BTreeMap<String, usize>,
}

/// A condition's type, status (`true` if deletion is blocked), reason and message.
type Condition = (&'static str, bool, &'static str, String);

impl RemainingContent {
    pub(super) fn add(&mut self, kind: &Kind, object: &Value) {
        *self.objects.entry(format!("{}.{}", kind.plural, kind.group)).or_default() += 1;
        for finalizer in meta::finalizers(object) {
            *self.finalizers.entry(finalizer.to_owned()).or_default() += 1;
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.objects.is_empty()
    }

    /// Returns all five conditions in upstream's order. The first three never fail here, because kinds are compiled in
    /// and failed deletions are retried.
    pub(super) fn conditions(&self) -> [Condition; 5] {
        let deleted = "All content successfully deleted, may be waiting on finalization";
        [
            fine("NamespaceDeletionDiscoveryFailure", "ResourcesDiscovered", "All resources successfully discovered"),
            fine(
                "NamespaceDeletionGroupVersionParsingFailure",
                "ParsedGroupVersions",
                "All legacy kube types successfully parsed",
            ),
            fine("NamespaceDeletionContentFailure", "ContentDeleted", deleted),
            self.content(),
            self.finalizers(),
        ]
    }

    fn content(&self) -> Condition {
        const TYPE: &str = "NamespaceContentRemaining";
        if self.objects.is_empty() {
            return fine(TYPE, "ContentRemoved", "All content successfully removed");
        }
        let each: Vec<String> =
            self.objects.iter().map(|(resource, count)| format!("{resource} has {count} resource instances")).collect();
        (TYPE, true, "SomeResourcesRemain", format!("Some resources are remaining: {}", each.join(", ")))
    }

    fn finalizers(&self) -> Condition {
        const TYPE: &str = "NamespaceFinalizersRemaining";
        if self.finalizers.is_empty() {
            return fine(TYPE, "ContentHasNoFinalizers", "All content-preserving finalizers finished");
        }
        let each: Vec<String> =
            self.finalizers.iter().map(|(name, count)| format!("{name} in {count} resource instances")).collect();
        let message = format!("Some content in the namespace has finalizers remaining: {}", each.join(", "));
        (TYPE, true, "SomeFinalizersRemain", message)
    }
}

fn fine(r#type: &'static str, reason: &'static str, message: &str) -> Condition {
    (r#type, false, reason, message.to_owned())
}

/// Sets the conditions in a status.
pub(super) fn set_all(status: &mut Value, ours: &[Condition], now: Timestamp) {
    for (name, bad, reason, message) in ours {
        let value = if *bad { "True" } else { "False" };
        condition::set(status, json!({ "type": name, "status": value, "reason": reason, "message": message }), now);
    }
}
