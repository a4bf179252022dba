//! The handle of a built-in or custom kind, and the description that both have in common.

use std::sync::Arc;

use api_json::Value;

use super::writable::Writable;
use super::{ALL_VERBS, BuiltIn, Column, Hooks, Index, NameRule, OWNER_INDEXES, OtherVersion, Subresource};
use crate::custom::Custom;
use crate::schema::Cursor;
use crate::type_info::{self, Type};

/// One resource at one served version. Cheap to clone. A custom kind is freed with its last clone.
#[derive(Clone)]
pub struct Kind(Source);

#[derive(Clone)]
enum Source {
    BuiltIn(&'static BuiltIn),
    Custom(Arc<Custom>),
}

impl std::fmt::Debug for Kind {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "Kind({}, {})", self.group_resource(), self.version())
    }
}

/// Defines an accessor for each name that built-in and custom kinds both have.
macro_rules! names {
    ($($(#[$doc:meta])* $name:ident,)*) => {$(
        $(#[$doc])*
        #[must_use]
        pub fn $name(&self) -> &str {
            match &self.0 {
                Source::BuiltIn(kind) => kind.$name,
                Source::Custom(kind) => &kind.names.$name,
            }
        }
    )*};
}

impl Kind {
    pub(crate) const fn built_in(description: &'static BuiltIn) -> Self {
        Self(Source::BuiltIn(description))
    }

    pub(crate) fn of_custom(custom: Custom) -> Self {
        Self(Source::Custom(Arc::new(custom)))
    }

    /// Returns the description of a built-in kind, whose names outlive this handle.
    #[must_use]
    pub fn as_built_in(&self) -> Option<&'static BuiltIn> {
        match &self.0 {
            Source::BuiltIn(kind) => Some(kind),
            Source::Custom(_) => None,
        }
    }

    /// Returns the CRD version of a custom kind.
    #[must_use]
    pub fn custom(&self) -> Option<&Custom> {
        match &self.0 {
            Source::BuiltIn(_) => None,
            Source::Custom(kind) => Some(kind),
        }
    }

    /// Returns whether both are the same built-in kind, or come from the same content of a CRD.
    #[must_use]
    pub fn is(&self, other: &Self) -> bool {
        match (&self.0, &other.0) {
            (Source::BuiltIn(one), Source::BuiltIn(other)) => std::ptr::eq(*one, *other),
            (Source::Custom(one), Source::Custom(other)) => one.has_same_source(other),
            _ => false,
        }
    }

    /// Returns a number that no other kind ever has in this process, as the key of a cache.
    #[must_use]
    pub fn cache_key(&self) -> usize {
        match &self.0 {
            Source::BuiltIn(kind) => std::ptr::from_ref(*kind).addr(),
            // The address of a custom kind is reused. An odd number is never the address of a built-in one.
            Source::Custom(kind) => kind.serial * 2 + 1,
        }
    }

    names! {
        /// Returns the API group, which is empty for the core group.
        group,
        /// Returns the version within the group.
        version,
        /// Returns the kind, as in an object's `kind`.
        kind,
        /// Returns the kind of its list type.
        list_kind,
        /// Returns the resource name in paths and RBAC rules.
        plural,
        /// Returns the singular resource name.
        singular,
        /// Returns the OpenAPI type name, such as `io.k8s.api.core.v1.ConfigMap`.
        type_name,
    }

    /// Returns the short names that kubectl accepts.
    #[must_use]
    pub fn short_names(&self) -> Vec<&str> {
        match &self.0 {
            Source::BuiltIn(kind) => kind.short_names.to_vec(),
            Source::Custom(kind) => kind.names.short_names.iter().map(String::as_str).collect(),
        }
    }

    /// Returns the categories that include the resource, such as `all`.
    #[must_use]
    pub fn categories(&self) -> Vec<&str> {
        match &self.0 {
            Source::BuiltIn(kind) => kind.categories.to_vec(),
            Source::Custom(kind) => kind.names.categories.iter().map(String::as_str).collect(),
        }
    }

    /// Returns the group and version in `apiVersion` form.
    #[must_use]
    pub fn api_version(&self) -> String {
        match self.group() {
            "" => self.version().to_owned(),
            group => format!("{group}/{}", self.version()),
        }
    }

    /// Returns the qualified resource name used in messages, such as `configmaps` or `leases.coordination.k8s.io`.
    #[must_use]
    pub fn group_resource(&self) -> String {
        match self.group() {
            "" => self.plural().to_owned(),
            group => format!("{}.{group}", self.plural()),
        }
    }

    /// Returns whether the resource is namespaced.
    #[must_use]
    pub fn namespaced(&self) -> bool {
        match &self.0 {
            Source::BuiltIn(kind) => kind.namespaced,
            Source::Custom(kind) => kind.namespaced,
        }
    }

    /// Returns the supported verbs, sorted as in discovery.
    #[must_use]
    pub fn verbs(&self) -> &'static [&'static str] {
        self.as_built_in().map_or(ALL_VERBS, |kind| kind.verbs)
    }

    /// Returns the validation rule for `metadata.name`.
    #[must_use]
    pub fn name_rule(&self) -> NameRule {
        self.as_built_in().map_or(NameRule::DnsSubdomain, |kind| kind.name_rule)
    }

    /// Returns the secondary indexes that the store maintains.
    #[must_use]
    pub fn indexes(&self) -> &'static [Index] {
        self.as_built_in().map_or(OWNER_INDEXES, |kind| kind.indexes)
    }

    /// Returns the kind-specific steps of the write pipeline.
    #[must_use]
    pub fn hooks(&self) -> &'static Hooks {
        match &self.0 {
            Source::BuiltIn(kind) => &kind.hooks,
            Source::Custom(kind) => kind.hooks,
        }
    }

    /// Returns the columns of its Table. [`Self::cells`] computes their values.
    #[must_use]
    pub fn columns(&self) -> Vec<Column<'_>> {
        match &self.0 {
            Source::BuiltIn(kind) => kind.columns.to_vec(),
            Source::Custom(kind) => kind.columns(),
        }
    }

    /// Returns the type of a built-in kind.
    #[must_use]
    pub fn ty(&self) -> Option<&'static Type> {
        type_info::ty(self.as_built_in()?.type_name)
    }

    /// Returns the root of the schema that describes how objects of this kind are merged.
    #[must_use]
    pub fn schema(&self) -> Option<Cursor<'_>> {
        match &self.0 {
            Source::BuiltIn(_) => self.ty().map(Cursor::from),
            Source::Custom(kind) => Some(kind.cursor()),
        }
    }

    /// Returns the subresources.
    #[must_use]
    pub fn subresources(&self) -> &'static [Subresource] {
        match &self.0 {
            Source::BuiltIn(kind) => kind.subresources,
            Source::Custom(kind) => kind.subresources,
        }
    }

    /// Looks up a subresource by name.
    #[must_use]
    pub fn subresource(&self, name: &str) -> Option<&'static Subresource> {
        self.subresources().iter().find(|sub| sub.name == name)
    }

    /// Returns the kind of a subresource's body.
    #[must_use]
    pub fn body_kind(&self, sub: &Subresource) -> &str {
        if sub.kind.is_empty() { self.kind() } else { sub.kind }
    }

    /// Returns whether a subresource's body is the full object, as it is for `status`.
    #[must_use]
    pub fn is_body_of(&self, sub: &Subresource) -> bool {
        sub.kind.is_empty() || sub.type_name == self.type_name()
    }

    /// Returns the fields that a write to a subresource may change.
    #[must_use]
    pub fn writable(&self, sub: &Subresource) -> Writable<'_> {
        match self.custom().and_then(|kind| kind.scale.as_ref()) {
            Some(paths) if sub.name == "scale" => Writable::only(&paths.spec),
            _ => sub.writable,
        }
    }

    /// Resets the fields that a subresource may not change. Runs before update validation.
    pub fn prepare_subresource_update(&self, sub: &Subresource, new: &mut Value, old: &Value) {
        self.writable(sub).restrict(new, old);
        (sub.complete)(new, old);
    }

    /// Returns the name under which records store a selectable field, other than the name and the namespace.
    #[must_use]
    pub fn stored_field(&self, label: &str) -> Option<&str> {
        match &self.0 {
            Source::BuiltIn(kind) => kind.fields.iter().find(|field| field.label == label).map(|field| field.stored),
            Source::Custom(kind) => kind.fields.iter().map(|field| field.label.as_str()).find(|known| *known == label),
        }
    }

    /// Returns the stored name and the value of each of those fields in a **stored** object.
    #[must_use]
    pub fn field_values(&self, object: &Value) -> Vec<(&str, String)> {
        match &self.0 {
            Source::BuiltIn(kind) => kind.fields.iter().map(|field| (field.stored, field.value(object))).collect(),
            Source::Custom(kind) => kind.fields.iter().map(|field| (&*field.label, field.value(object))).collect(),
        }
    }

    /// Returns the first segments of its objects' keys, or `None` for a virtual resource such as a review. Versions
    /// that share a prefix are views of the same objects.
    #[must_use]
    pub fn storage_prefix(&self) -> Option<&str> {
        match &self.0 {
            Source::BuiltIn(kind) => kind.storage.as_ref().map(|storage| storage.prefix),
            Source::Custom(kind) => Some(&kind.prefix),
        }
    }

    /// Returns whether its objects are stored.
    #[must_use]
    pub fn is_stored(&self) -> bool {
        self.storage_prefix().is_some()
    }

    /// Returns whether its objects are stored in this version.
    #[must_use]
    pub fn is_storage_version(&self) -> bool {
        self.is_stored() && self.other_stored().is_none()
    }

    /// Returns the storage version of this kind, which may be itself.
    #[must_use]
    pub fn stored(&self) -> &Self {
        self.other_stored().unwrap_or(self)
    }

    fn other_stored(&self) -> Option<&Self> {
        match &self.0 {
            Source::BuiltIn(_) => self.conversion().map(|other| other.kind),
            Source::Custom(kind) => kind.stored.as_ref(),
        }
    }

    fn conversion(&self) -> Option<&'static OtherVersion> {
        self.as_built_in()?.storage.as_ref()?.other.as_ref()
    }

    /// Converts a served object to the storage version in place.
    pub fn to_storage(&self, object: &mut Value) {
        let Some(stored) = self.other_stored() else { return };
        if let Some(conversion) = self.conversion() {
            (conversion.to_storage)(object);
        }

        object["apiVersion"] = stored.api_version().into();
        if stored.custom().is_some() {
            stored.prune(object);
            stored.default(object);
        }
    }

    /// Converts a stored object to this version in place.
    pub fn from_storage(&self, object: &mut Value) {
        if self.custom().is_some() {
            return self.normalize_stored(object, self.other_stored());
        }

        if let Some(conversion) = self.conversion() {
            (conversion.from_storage)(object);
            object["apiVersion"] = self.api_version().into();
        }
    }
}
