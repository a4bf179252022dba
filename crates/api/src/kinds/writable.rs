//! The fields that each subresource may change. A write to a subresource keeps the stored value of every other field.
//!
//! The table follows upstream, where the kinds differ in how much metadata their `status` lets through. Clients rely on
//! that: a kubelet sets its Node's labels and annotations through `status`.

use api_json::{Map, Value};

use super::read::carry_over;

/// The fields that a subresource may change, as JSON pointers. In a list, `*` stands for each item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Writable<'a> {
    fixed: &'static [&'static str],
    /// The field that a CRD names.
    custom: Option<&'a str>,
}

/// For a subresource whose body is not written to the object, such as `exec` or `eviction`.
pub const NOTHING: Writable = Writable::of(&[]);

/// `status` of custom resources, FlowSchemas and PriorityLevelConfigurations.
pub const STATUS_ONLY: Writable = Writable::of(&["/status"]);

/// `status` of ResourceClaims, ServiceCIDRs, ValidatingAdmissionPolicies and VolumeAttachments.
pub const STATUS: Writable = Writable::of(&["/status", GENERATE_NAME, GRACE_PERIOD]);

/// `apiservices/status`.
pub const API_SERVICE_STATUS: Writable = Writable::of(&["/status", GENERATE_NAME, GRACE_PERIOD, DELETION_TIME]);

/// `status` of the kinds that have no other entry here.
pub const STATUS_AND_METADATA: Writable = Writable::of(&["/status", "/metadata"]);

/// `deployments/status`, which cannot change labels.
pub const DEPLOYMENT_STATUS: Writable =
    Writable::of(&["/status", ANNOTATIONS, FINALIZERS, OWNERS, GENERATE_NAME, GRACE_PERIOD, DELETION_TIME]);

/// `pods/status`, which cannot change owners.
pub const POD_STATUS: Writable =
    Writable::of(&["/status", LABELS, ANNOTATIONS, FINALIZERS, GENERATE_NAME, GRACE_PERIOD]);

/// `pods/ephemeralcontainers`.
pub const POD_EPHEMERAL_CONTAINERS: Writable =
    Writable::of(&["/spec/ephemeralContainers", GENERATE_NAME, GRACE_PERIOD]);

/// `pods/resize`.
pub const POD_RESIZE: Writable = Writable::of(&[
    "/spec/resources",
    "/spec/containers/*/resources",
    "/spec/containers/*/resizePolicy",
    "/spec/initContainers/*/resources",
    "/spec/initContainers/*/resizePolicy",
    GENERATE_NAME,
    GRACE_PERIOD,
]);

/// `pods/binding`.
pub const POD_BINDING: Writable =
    Writable::of(&["/spec/nodeName", "/status/conditions", "/status/nominatedNodeName", LABELS, ANNOTATIONS]);

/// `namespaces/finalize`.
pub const NAMESPACE_FINALIZE: Writable = Writable::of(&["/spec", "/metadata"]);

/// `certificatesigningrequests/approval`.
pub const CSR_APPROVAL: Writable = Writable::of(&["/status/conditions", "/metadata"]);

/// `scale` of built-in kinds. A CRD names its own field.
pub const SCALE: Writable = Writable::of(&["/spec/replicas"]);

const LABELS: &str = "/metadata/labels";
const ANNOTATIONS: &str = "/metadata/annotations";
const FINALIZERS: &str = "/metadata/finalizers";
const OWNERS: &str = "/metadata/ownerReferences";

/// This field has no effect on an existing object.
const GENERATE_NAME: &str = "/metadata/generateName";

// Validation rejects any change to these two. Where they are listed, the client gets that error, as it does upstream.
const GRACE_PERIOD: &str = "/metadata/deletionGracePeriodSeconds";
const DELETION_TIME: &str = "/metadata/deletionTimestamp";

/// Passes through every subresource, because an apply has computed it by then. A client cannot set it there: see
/// [`crate::managed::update`].
const MANAGED_FIELDS: &str = "/metadata/managedFields";

/// The pointer segment for each item of a list.
pub(crate) const EACH_ITEM: &str = "*";

impl<'a> Writable<'a> {
    const fn of(fixed: &'static [&'static str]) -> Self {
        Self { fixed, custom: None }
    }

    pub(crate) const fn only(pointer: &'a str) -> Self {
        Self { fixed: &[], custom: Some(pointer) }
    }

    pub(crate) fn pointers(self) -> impl Iterator<Item = &'a str> {
        self.fixed.iter().copied().chain(self.custom)
    }

    /// Resets every field of `new` that is not writable to its value in `old`.
    pub fn restrict(self, new: &mut Value, old: &Value) {
        let requested = std::mem::replace(new, old.clone());
        for pointer in self.pointers().chain([MANAGED_FIELDS]) {
            let path: Vec<&str> = pointer.split('/').skip(1).collect();
            copy(new, &requested, &path);
        }
    }
}

/// Copies the value at `path` from `requested` to `target`, or removes it if `requested` has none.
fn copy(target: &mut Value, requested: &Value, path: &[&str]) {
    let Some((&field, rest)) = path.split_first() else { return };
    // Mutable access would copy a map that is shared with the stored object.
    if target.get(field) == requested.get(field) {
        return;
    }

    let source = &requested[field];
    match rest {
        [] => carry_over(target, requested, field),
        [EACH_ITEM, within_item @ ..] if target[field].is_array() || source.is_array() => {
            // Items are paired by position. If that would mix up two items, validation must see the requested list
            // to reject it.
            if !names(&target[field]).eq(names(source)) {
                return carry_over(target, requested, field);
            }

            let items = target.get_mut(field).and_then(Value::as_array_mut).into_iter().flatten();
            for (item, requested_item) in items.zip(source.as_array().into_iter().flatten()) {
                copy(item, requested_item, within_item);
            }
        }
        _ if target[field].is_object() => copy(&mut target[field], source, rest),
        _ => {
            // A missing parent is created only if it gets a field.
            let mut parent = Value::Object(Map::new());
            copy(&mut parent, source, rest);
            if parent.as_object().is_some_and(|fields| !fields.is_empty()) {
                target[field] = parent;
            }
        }
    }
}

fn names(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten().map(|item| &item["name"])
}

#[cfg(test)]
mod tests;
