//! The registry of built-in resources, with one [`Kind`] per served resource version. It drives routing, discovery,
//! storage keys, Tables and the write pipeline.
//!
//! To add a kind, add a file under `kinds/` and a line to [`KINDS`]. Common metadata is in [`crate::meta`], field
//! schemas are in [`crate::type_info`], and custom kinds are in [`crate::custom`].
//!
//! See <https://kubernetes.io/docs/reference/using-api/api-concepts/> and the
//! [API
//! conventions](https://github.com/kubernetes/community/blob/master/contributors/devel/sig-architecture/api-conventions.md).

use api_json::Value;
use jiff::Timestamp;

use self::writable::Writable;
use crate::field::Errors;
use crate::meta;

pub mod columns;
mod kind;
pub mod port;
pub mod read;
pub mod writable;

pub mod access_review;
pub mod admission_policy;
pub mod api_service;
pub mod certificate_signing_request;
pub mod cluster_trust_bundle;
pub mod component_status;
pub mod config_map;
pub mod controller_revision;
pub mod cron_job;
pub mod csi_driver;
pub mod csi_node;
pub mod csi_storage_capacity;
pub mod custom_resource_definition;
pub mod daemon_set;
pub mod deployment;
mod device;
pub mod device_class;
pub mod device_taint_rule;
pub mod endpoint_slice;
pub mod endpoints;
pub mod event;
pub mod flow_control;
pub mod horizontal_pod_autoscaler;
pub mod ingress;
pub mod ingress_class;
pub mod ip_address;
pub mod job;
pub mod lease;
pub mod limit_range;
pub mod namespace;
pub mod network_policy;
pub mod node;
pub mod persistent_volume;
pub mod persistent_volume_claim;
pub mod pod;
pub mod pod_certificate_request;
pub mod pod_disruption_budget;
pub mod pod_template;
pub mod priority_class;
pub mod rbac;
pub mod replica_set;
pub mod replication_controller;
pub mod resource_claim;
pub mod resource_quota;
pub mod resource_slice;
pub mod runtime_class;
pub mod secret;
pub mod self_subject_review;
pub mod served;
pub mod service;
pub mod service_account;
pub mod service_cidr;
pub mod signer_name;
pub mod stateful_set;
pub mod storage_class;
pub mod storage_version_migration;
pub mod token;
pub mod volume_attachment;
pub mod volume_attributes_class;
pub mod webhook_configuration;
pub mod workload;

pub use kind::Kind;
pub use served::{GROUPS, Group, KINDS, by_kind, by_resource, group};

/// The description of a built-in [`Kind`].
#[derive(Debug)]
pub struct BuiltIn {
    /// API group; empty for the core group.
    pub group: &'static str,
    /// Version within the group.
    pub version: &'static str,
    /// Kind, as in an object's `kind`.
    pub kind: &'static str,
    /// The kind of its list type.
    pub list_kind: &'static str,
    /// Resource name in paths and RBAC rules.
    pub plural: &'static str,
    /// The singular resource name.
    pub singular: &'static str,
    /// Short names that kubectl accepts.
    pub short_names: &'static [&'static str],
    /// Categories that include the resource, such as `all`.
    pub categories: &'static [&'static str],
    /// Whether the resource is namespaced.
    pub namespaced: bool,
    /// The supported verbs, sorted as in discovery.
    pub verbs: &'static [&'static str],
    /// The subresources.
    pub subresources: &'static [Subresource],
    /// The OpenAPI type name, such as `io.k8s.api.core.v1.ConfigMap`.
    pub type_name: &'static str,
    /// How objects are stored. `None` for virtual resources such as reviews.
    pub storage: Option<Storage>,
    /// The validation rule for `metadata.name`.
    pub name_rule: NameRule,
    /// Fields that field selectors support, besides `metadata.name` and `metadata.namespace`.
    pub fields: &'static [SelectableField],
    /// Secondary indexes that the store maintains.
    pub indexes: &'static [Index],
    /// Columns of its Table.
    pub columns: &'static [Column<'static>],
    /// Kind-specific defaulting, preparation and validation.
    pub hooks: Hooks,
}

/// A subresource, such as `status`.
#[derive(Debug)]
pub struct Subresource {
    /// Last segment of its path.
    pub name: &'static str,
    /// The group of the body's kind. Empty if it is the parent resource's group.
    pub group: &'static str,
    /// The version of the body's kind. Empty if it is the parent resource's version.
    pub version: &'static str,
    /// Kind of the body. Empty if it is a custom resource; see [`Kind::body_kind`].
    pub kind: &'static str,
    /// The OpenAPI type name of the body's kind.
    pub type_name: &'static str,
    /// The supported verbs, sorted.
    pub verbs: &'static [&'static str],
    /// The fields that a write may change: an entry of [`writable`].
    pub(crate) writable: Writable<'static>,
    /// `(new, old)`: sets the fields that the server derives, such as the generation, after the others were reset.
    pub(crate) complete: fn(&mut Value, &Value),
}

impl Subresource {
    /// Creates the `status` subresource of a kind.
    pub(crate) const fn status(kind: &'static str, type_name: &'static str, writable: Writable<'static>) -> Self {
        let complete = |_: &mut Value, _: &Value| {};
        Self { name: "status", group: "", version: "", kind, type_name, verbs: STATUS_VERBS, writable, complete }
    }

    /// Creates the `proxy` subresource of a kind, given the kind of its options.
    const fn proxy(kind: &'static str) -> Self {
        Self { name: "proxy", verbs: PROXY_VERBS, ..Self::status(kind, "", writable::NOTHING) }
    }
}

/// How objects of a kind are stored. Versions that share a prefix are views of the same objects.
#[derive(Debug)]
pub struct Storage {
    /// First segments of the key: `<group or "core">/<plural>`, no slash at either end.
    pub prefix: &'static str,
    /// Set if the storage version is a different version.
    pub other: Option<OtherVersion>,
}

/// Conversion between a served version and the storage version.
#[derive(Debug)]
pub struct OtherVersion {
    /// The storage version.
    pub kind: &'static Kind,
    /// Converts an object to the storage version in place, except for `apiVersion`.
    pub to_storage: fn(&mut Value),
    /// Converts an object from the storage version in place, except for `apiVersion`.
    pub from_storage: fn(&mut Value),
}

/// A validation rule for object names. See <https://kubernetes.io/docs/concepts/overview/working-with-objects/names/>.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NameRule {
    /// RFC 1123 label, 63 bytes at most.
    DnsLabel,
    /// RFC 1123 subdomain, 253 bytes at most.
    DnsSubdomain,
    /// Anything that fits in one path segment.
    PathSegment,
    /// Not validated. Used by virtual kinds.
    Any,
}

/// A field that field selectors support.
#[derive(Debug)]
pub struct SelectableField {
    /// The field's name in selectors of this version.
    pub label: &'static str,
    /// The field's name in the storage version.
    pub stored: &'static str,
    /// JSON pointers into the **stored** object. The first non-empty value is used.
    pub pointers: &'static [&'static str],
    /// The value of an absent field.
    pub default: &'static str,
}

/// A secondary index that the store maintains.
#[derive(Debug)]
pub struct Index {
    /// Name of the index.
    pub name: &'static str,
    /// Returns the index values of a stored object.
    pub values: fn(&Value) -> Vec<String>,
}

/// One column of a server-side Table. Cells are computed from the **served** version.
#[derive(Clone, Copy, Debug)]
pub struct Column<'a> {
    /// Heading.
    pub name: &'a str,
    /// OpenAPI type.
    pub r#type: &'a str,
    /// OpenAPI format; `name` marks the identifying column.
    pub format: &'a str,
    /// A human-readable description.
    pub description: &'a str,
    /// 0 is always shown; higher values only in wide output.
    pub priority: i32,
    /// Computes an object's cell, given the current time.
    pub cell: fn(&Value, Timestamp) -> Value,
}

/// Kind-specific logic of the write pipeline. All hooks are pure, and [`Hooks::NONE`] does nothing.
///
/// The order is: decode, `default`, `prepare_*`, common metadata, `validate`, and `validate_update` on updates.
#[derive(Debug)]
pub struct Hooks {
    /// Applies defaults that the schema cannot express. Also runs on stored objects, so it must be idempotent.
    pub default: fn(&mut Value),
    /// Clears or sets the fields that a client may not set on create. The name is final by then.
    pub prepare_create: fn(&mut Value, &Ctx),
    /// `(new, old)`: resets the fields that an update of the main resource may not change.
    pub prepare_update: fn(&mut Value, &Value),
    /// `(new, old)`: sets timestamps on an update of the object or a subresource. Runs after `prepare_update`.
    pub stamp: fn(&mut Value, &Value, &Ctx),
    /// Validates an object. Common metadata is validated elsewhere.
    pub validate: fn(&Value, &mut Errors),
    /// Validates rules that earlier releases did not enforce. An error that the stored object has too is ignored, so
    /// that the object can still be updated.
    pub validate_ratcheted: fn(&Value, &mut Errors),
    /// Pointers to all mutable fields that `validate` and `validate_ratcheted` read. An update that changes none of
    /// them skips both. If this is empty, they always run.
    pub validated_parts: &'static [&'static str],
    /// `(new, old)`: validates an update, in addition to `validate`.
    pub validate_update: fn(&Value, &Value, &mut Errors),
    /// `(subresource, new, old)`: replaces `validate_update` for subresource updates, if set.
    pub validate_subresource: Option<fn(&str, &Value, &Value, &mut Errors)>,
    /// Returns warnings about an object that is valid but probably a mistake.
    pub warnings: fn(&Value) -> Vec<String>,
    /// `(new, old)`: whether to return the warnings on this update too.
    pub warns_on_update: fn(&Value, &Value) -> bool,
    /// Returns the deletion grace period in seconds, given the requested one. `None` if the kind has no graceful
    /// deletion, so that an object is removed as soon as it has no finalizers.
    pub grace: Option<fn(&Value, Option<i64>) -> i64>,
    /// A finalizer that is added on deletion, for the controller that cleans up. Empty for none.
    pub cleanup: &'static str,
    /// Whether a PUT creates a missing object.
    pub create_on_update: bool,
    /// Whether a PUT may omit `resourceVersion`.
    pub unconditional_update: bool,
}

/// Request context for hooks.
#[derive(Clone, Copy, Debug)]
pub struct Ctx {
    /// Time of the request.
    pub now: Timestamp,
}

impl Hooks {
    /// Hooks that do nothing.
    pub const NONE: Self = Self {
        default: |_| {},
        prepare_create: |_, _| {},
        prepare_update: |_, _| {},
        stamp: |_, _, _| {},
        validate: |_, _| {},
        validate_ratcheted: |_, _| {},
        validated_parts: &[],
        validate_update: |_, _, _| {},
        validate_subresource: None,
        warnings: |_| Vec::new(),
        warns_on_update: |_, _| false,
        grace: None,
        cleanup: "",
        create_on_update: false,
        unconditional_update: true,
    };

    /// A [`Self::warns_on_update`] hook for kinds that track a generation.
    #[must_use]
    pub fn spec_changed(new: &Value, old: &Value) -> bool {
        meta::generation(new) != meta::generation(old)
    }
}

impl BuiltIn {
    /// Defaults for a stored kind, for use with struct update syntax.
    pub const STORED: Self = Self {
        group: "",
        version: "v1",
        kind: "",
        list_kind: "",
        plural: "",
        singular: "",
        short_names: &[],
        categories: &[],
        namespaced: false,
        verbs: ALL_VERBS,
        subresources: &[],
        type_name: "",
        storage: None,
        name_rule: NameRule::DnsSubdomain,
        fields: &[],
        indexes: OWNER_INDEXES,
        columns: &[columns::NAME, columns::AGE],
        hooks: Hooks::NONE,
    };
}

impl SelectableField {
    /// Returns the field's value in a **stored** object.
    #[must_use]
    pub fn value(&self, object: &Value) -> String {
        let found = self.pointers.iter().filter_map(|pointer| read::at(object, pointer)).map(read::plain);
        found.into_iter().find(|text| !text.is_empty()).unwrap_or_else(|| self.default.to_owned())
    }
}

/// The [`Hooks::validated_parts`] of pods and workloads.
const SPEC_AND_LABELS: &[&str] = &["/spec", "/metadata/labels", "/metadata/annotations"];

/// Verbs of a kind that is stored and can be deleted as a collection.
pub const ALL_VERBS: &[&str] = &["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"];

/// Verbs of a virtual resource such as a review.
pub const CREATE: &[&str] = &["create"];

/// Verbs of a `status` subresource.
pub const STATUS_VERBS: &[&str] = &["get", "patch", "update"];

/// Verbs of a `proxy` subresource, one for each HTTP method.
pub const PROXY_VERBS: &[&str] = &["create", "delete", "get", "patch", "update"];

/// The name of the index of `metadata.ownerReferences` UIDs, used by garbage collection.
pub const OWNER_INDEX: &str = "ownerUid";

/// The owner index, which every stored kind has.
pub const OWNER_INDEXES: &[Index] = &[Index { name: OWNER_INDEX, values: read::owner_uids }];

#[cfg(test)]
mod tests;
