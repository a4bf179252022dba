//! Object changes, and the watches that map them to work queue keys.

use api::catalog::Catalog;
use api::kinds::Kind;

use crate::view::Object;
use crate::{Cluster, Key};

/// A change to one object. The object is decoded lazily, once for all watchers.
pub trait Change {
    /// Returns the object's kind, in the storage version.
    fn kind(&self) -> &Kind;

    /// Returns the namespace, or an empty string for cluster-scoped objects.
    fn namespace(&self) -> &str;

    /// Returns the object's name.
    fn name(&self) -> &str;

    /// Returns the old object, or `None` on creation and during a resync.
    fn before(&self) -> Option<Object>;

    /// Returns the new object, or `None` if it was removed.
    fn after(&self) -> Option<Object>;

    /// Returns whether the old or new object may contain a field with this name. Stored objects do not need decoding
    /// for this.
    fn may_have(&self, field: &str) -> bool {
        [self.before(), self.after()].into_iter().flatten().any(|object| object.to_string().contains(field))
    }

    /// Returns whether the object was removed.
    fn removed(&self) -> bool;

    /// Returns the catalog of served kinds.
    fn catalog(&self) -> &Catalog;

    /// Lists objects of `kind` in the changed object's namespace, as of this change or later.
    fn list_in_namespace(&self, kind: &Kind) -> Vec<Object>;

    /// Returns an object of `kind` in the changed object's namespace, as of this change or later.
    fn get_in_namespace(&self, kind: &Kind, name: &str) -> Option<Object> {
        self.list_in_namespace(kind).into_iter().find(|object| api::meta::name(object) == name)
    }

    /// Like [`Change::list_in_namespace`], but may omit objects whose `spec.selector` matches neither the old nor the
    /// new labels of the changed object.
    fn selecting(&self, kind: &Kind) -> Vec<Object> {
        self.list_in_namespace(kind)
    }

    /// Looks up objects by one of the [`Kind::indexes`], as of this change or later.
    fn by_index(&self, kind: &Kind, index: &str, value: &str) -> Vec<Object>;
}

/// The kinds that a watch covers.
#[derive(Clone, Copy, Debug)]
pub enum Kinds {
    /// A single kind.
    One(&'static Kind),
    /// Every stored namespaced kind.
    Namespaced,
    /// Every stored kind that can have owners.
    Owned,
    /// Every stored namespaced kind that has the `scale` subresource.
    Scalable,
    /// Every kind in an API group that CRDs can add.
    Group(&'static str),
}

/// Maps object changes to work queue keys.
#[derive(Debug)]
pub struct Watch {
    /// The kinds to watch.
    pub kinds: Kinds,
    /// Appends the keys that a change affects. Extra keys are harmless; missing keys are a bug.
    pub keys: fn(&dyn Change, &mut Vec<Key>),
}

impl Kinds {
    /// Returns each matching kind once, in its storage version.
    pub fn each(self, catalog: &Catalog) -> impl Iterator<Item = &Kind> {
        catalog.stored().filter(move |kind| self.includes(kind))
    }

    /// Returns whether `kind`, in its storage version, matches.
    #[must_use]
    pub fn includes(self, kind: &Kind) -> bool {
        match self {
            Self::One(watched) => watched.is(kind),
            Self::Namespaced => kind.namespaced(),
            Self::Owned => is_owned(kind),
            Self::Scalable => kind.namespaced() && kind.subresource("scale").is_some(),
            Self::Group(group) => kind.group() == group,
        }
    }
}

fn is_owned(kind: &Kind) -> bool {
    kind.indexes().iter().any(|index| index.name == api::kinds::OWNER_INDEX)
}

/// Enqueues nothing. For controllers that do not depend on cluster state.
pub fn ignore_cluster(_: &Cluster, _: &mut Vec<Key>) {}

/// Enqueues the changed object's own key.
pub(crate) fn itself(change: &dyn Change, keys: &mut Vec<Key>) {
    keys.push(Key::new(change.namespace(), change.name()));
}
