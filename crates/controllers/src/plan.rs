//! The actions that reconcilers return.

use api::kinds::Kind;
use api::meta;
use api_json::{Value, json};
use jiff::Timestamp;

/// The actions for a key, and when to reconcile it again.
///
/// The actions of one plan may run concurrently and in any order. Dependent steps are left to a later run, which the
/// changes trigger.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// The actions to perform.
    pub actions: Vec<Action>,
    /// When to requeue the key even if nothing changes.
    pub wake_at: Option<Timestamp>,
}

/// One change. No action overwrites state that the reconciler has not seen.
#[derive(Clone, Debug)]
pub enum Action {
    /// Creates an object. Succeeds if it already exists.
    Create {
        /// The object's kind.
        kind: Kind,
        /// The object's namespace.
        namespace: String,
        /// The object. `apiVersion` and `kind` may be omitted.
        object: Value,
    },
    /// Replaces an object with a modified copy from the view. Use it only if a patch is not possible (`finalize`, or a
    /// role that cannot patch). Never build the object from a typed struct, which would drop unknown fields. Its
    /// `resourceVersion` is the precondition.
    Update {
        /// The object's kind.
        kind: Kind,
        /// The subresource (`status`, `finalize`), or empty.
        part: &'static str,
        /// The modified object.
        object: Value,
    },
    /// Patches an object.
    Patch {
        /// The object to patch.
        target: Target,
        /// The subresource, or empty.
        part: &'static str,
        /// The patch.
        patch: Patch,
        /// The preconditions for the write.
        only: Preconditions,
    },
    /// Deletes an object. Succeeds if it is already deleted.
    Delete {
        /// The object to delete.
        target: Target,
        /// The preconditions for the deletion.
        only: Preconditions,
        /// The propagation policy. `None` leaves it to the object's finalizers.
        propagation: Option<Propagation>,
    },
    /// Deletes an object without a grace period, when no kubelet is left to terminate it. Succeeds if it is already
    /// deleted.
    ForceDelete {
        /// The object to delete.
        target: Target,
        /// The preconditions for the deletion.
        only: Preconditions,
    },
    /// Deletes the objects that extension servers have in a terminating namespace. Succeeds only if none remains.
    DeleteAggregated {
        /// The namespace's name.
        namespace: String,
        /// The names of the servers' APIServices.
        api_services: Vec<String>,
    },
    /// Updates a Secret and adds a token for the ServiceAccount in its annotations. Only the runner can sign tokens.
    SignToken(Value),
    /// Asks a node to remove a local volume's data. Succeeds if the data is already gone or the node is no longer a
    /// member.
    RemoveData {
        /// The node's name.
        node: String,
        /// The volume's handle.
        handle: String,
        /// Whether it was a generic ephemeral volume, whose data does not stay adoptable.
        is_ephemeral: bool,
    },
    /// Records an Event.
    Event(Event),
    /// Runs the second action, typically an Event, only after the first succeeds. Neither may be another `Then`.
    Then(Box<Self>, Box<Self>),
}

/// A reference to an object.
#[derive(Clone, Debug)]
pub struct Target {
    /// The object's kind.
    pub kind: Kind,
    /// The namespace, or empty if the object is cluster-scoped.
    pub namespace: String,
    /// The object's name.
    pub name: String,
}

/// The conditions that an object must meet for a write to apply.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Preconditions {
    /// The required UID.
    pub uid: String,
    /// The required `resourceVersion`, if any.
    pub version: Option<String>,
}

/// A patch document.
#[derive(Clone, Debug, PartialEq)]
pub enum Patch {
    /// A JSON merge patch (RFC 7396).
    Merge(Value),
    /// A JSON patch (RFC 6902).
    Json(Value),
}

/// The deletion propagation policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Propagation {
    /// Dependents are not deleted.
    Orphan,
    /// Dependents are deleted after the owner.
    Background,
    /// Dependents are deleted before the owner.
    Foreground,
}

/// A Kubernetes Event to record. Identical Events are aggregated.
#[derive(Clone, Debug, PartialEq)]
pub struct Event {
    /// The involved object.
    pub about: Value,
    /// The source component, named as upstream.
    pub component: &'static str,
    /// `Normal` or `Warning`.
    pub severity: &'static str,
    /// The reason, in CamelCase.
    pub reason: &'static str,
    /// The human-readable message.
    pub message: String,
}

impl Action {
    /// Deletes an object with the default propagation, unless another object has taken its name.
    pub(crate) fn delete(kind: &Kind, object: &Value) -> Self {
        Self::Delete { target: Target::of(kind, object), only: Preconditions::uid(object), propagation: None }
    }

    /// Like [`Self::delete`], but only if the object has not changed since it was read.
    pub(crate) fn delete_unchanged(kind: &Kind, object: &Value) -> Self {
        Self::Delete { target: Target::of(kind, object), only: Preconditions::unchanged(object), propagation: None }
    }

    /// Chains `next` to run after this action succeeds.
    #[must_use]
    pub fn then(self, next: Self) -> Self {
        Self::Then(Box::new(self), Box::new(next))
    }

    /// Splits the action into its first step and an optional follow-up.
    #[must_use]
    pub fn split(self) -> (Self, Option<Self>) {
        match self {
            Self::Then(first, second) => (*first, Some(*second)),
            only => (only, None),
        }
    }
}

impl Target {
    /// Returns a reference to `object`.
    #[must_use]
    pub fn of(kind: &Kind, object: &Value) -> Self {
        Self { kind: kind.clone(), namespace: meta::namespace(object).into(), name: meta::name(object).into() }
    }
}

impl Preconditions {
    /// Requires the same UID, at any version.
    #[must_use]
    pub fn uid(object: &Value) -> Self {
        Self { uid: meta::uid(object).into(), version: None }
    }

    /// Requires the same UID and `resourceVersion`.
    #[must_use]
    pub fn unchanged(object: &Value) -> Self {
        Self { version: Some(meta::resource_version(object).into()), ..Self::uid(object) }
    }
}

impl Patch {
    /// Returns the patch document with the preconditions embedded.
    #[must_use]
    pub fn with_preconditions(&self, only: &Preconditions) -> Value {
        match self {
            Self::Merge(patch) => merge_with_preconditions(patch.clone(), only),
            Self::Json(patch) => json_with_preconditions(patch, only),
        }
    }
}

/// The API rejects changes to the UID and `resourceVersion`, so including them acts as a precondition.
fn merge_with_preconditions(mut patch: Value, only: &Preconditions) -> Value {
    meta::set_uid(&mut patch, only.uid.as_str());
    if let Some(version) = &only.version {
        meta::set_resource_version(&mut patch, version.as_str());
    }
    patch
}

fn json_with_preconditions(patch: &Value, only: &Preconditions) -> Value {
    let test = |field: &str, value: &str| json!({ "op": "test", "path": format!("/metadata/{field}"), "value": value });

    let mut steps = vec![test("uid", &only.uid)];
    steps.extend(only.version.as_deref().map(|version| test("resourceVersion", version)));
    steps.extend(patch.as_array().into_iter().flatten().cloned());
    steps.into()
}

impl Propagation {
    /// Returns the value used in `DeleteOptions`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Orphan => "Orphan",
            Self::Background => "Background",
            Self::Foreground => "Foreground",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patches_include_preconditions() {
        let only = Preconditions { uid: "u".into(), version: Some("7".into()) };
        let check =
            |patch: Patch, only: &Preconditions, expect: Value| assert_eq!(patch.with_preconditions(only), expect);
        let merge = || Patch::Merge(json!({ "metadata": { "finalizers": null } }));
        check(merge(), &only, json!({ "metadata": { "finalizers": null, "uid": "u", "resourceVersion": "7" } }));
        check(
            merge(),
            &Preconditions { version: None, ..only.clone() },
            json!({ "metadata": { "finalizers": null, "uid": "u" } }),
        );
        check(
            Patch::Json(json!([{ "op": "remove", "path": "/data" }])),
            &only,
            json!([
                { "op": "test", "path": "/metadata/uid", "value": "u" },
                { "op": "test", "path": "/metadata/resourceVersion", "value": "7" },
                { "op": "remove", "path": "/data" },
            ]),
        );
    }
}
