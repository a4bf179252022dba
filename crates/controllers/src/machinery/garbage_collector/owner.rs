//! Resolves an object's owner references against a view.
//! Spec: <https://kubernetes.io/docs/concepts/overview/working-with-objects/owners-dependents/>.

use std::collections::HashSet;

use api::catalog::Catalog;
use api::kinds::Kind;
use api::meta;
use api_json::Value;
use api_views::OwnerReference;

use super::{FOREGROUND, key_of, waits};
use crate::lister::owners_of;
use crate::view::Object;
use crate::{Event, Key, View};

/// The state of one owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The owner exists.
    Solid,
    /// The owner exists and is waiting for its dependents to be deleted.
    Waiting,
    /// The owner does not exist.
    Gone,
    /// The owner's kind is not served, so its state is unknown.
    Unknown,
    /// The owner is namespaced but the dependent is cluster-scoped, so the reference cannot be resolved.
    Misplaced,
}

/// An object's owner references, each with the owner's state.
pub(super) struct Owners<'a>(Vec<(&'a OwnerReference, State)>);

impl<'a> Owners<'a> {
    pub(super) fn of(view: &dyn View, object: &'a Value, deleted: Option<&str>) -> Self {
        let namespace = meta::namespace(object);
        let references = owners_of(object).iter();
        let state_of = |reference: &OwnerReference| match state(view, namespace, reference) {
            State::Unknown if deleted == Some(reference.uid()) => State::Gone,
            state => state,
        };
        Self(references.map(|reference| (reference, state_of(reference))).collect())
    }

    fn any(&self, expected: State) -> bool {
        self.0.iter().any(|(_, state)| *state == expected)
    }

    pub(super) fn any_solid(&self) -> bool {
        self.any(State::Solid)
    }

    pub(super) fn any_waiting(&self) -> bool {
        self.any(State::Waiting)
    }

    pub(super) fn unknown(&self) -> bool {
        self.any(State::Unknown)
    }

    /// The references to owners that exist and are not waiting for their dependents.
    pub(super) fn solid(&self) -> HashSet<&'a Value> {
        self.0.iter().filter(|(_, state)| *state == State::Solid).map(|&(reference, _)| reference.as_ref()).collect()
    }

    /// Returns a warning Event for a reference that can never be resolved.
    pub(super) fn misplaced(&self, object: &Value) -> Option<Event> {
        let (reference, _) = self.0.iter().find(|(_, state)| *state == State::Misplaced)?;
        let named = format!(
            "[{}/{}, namespace: , name: {}, uid: {}]",
            reference.api_version(),
            reference.kind(),
            reference.name(),
            reference.uid()
        );
        let message = format!("ownerRef {named} does not exist in namespace \"\"");

        Some(Event {
            about: object.clone(),
            component: "garbage-collector-controller",
            severity: "Warning",
            reason: "OwnerRefInvalidNamespace",
            message,
        })
    }
}

fn state(view: &dyn View, namespace: &str, reference: &OwnerReference) -> State {
    let kind = kind(view.catalog(), reference.api_version(), reference.kind());
    let Some(kind) = kind.filter(|kind| kind.is_stored()) else { return State::Unknown };
    if kind.namespaced() && namespace.is_empty() {
        return State::Misplaced;
    }

    match find(view, namespace, reference) {
        None => State::Gone,
        Some(owner) if waits(&owner, FOREGROUND) => State::Waiting,
        Some(_) => State::Solid,
    }
}

/// Returns the referenced owner. An object with the same name but another UID does not match.
pub(super) fn find(view: &dyn View, namespace: &str, reference: &OwnerReference) -> Option<Object> {
    let kind = kind(view.catalog(), reference.api_version(), reference.kind()).filter(|kind| kind.is_stored())?;
    let namespace = if kind.namespaced() { namespace } else { "" };
    let owner = view.get(kind, namespace, reference.name());
    owner.filter(|owner| meta::uid(owner) == reference.uid())
}

/// Returns the stored kind for an API version and kind, if it is served.
pub(super) fn kind<'a>(catalog: &'a Catalog, api_version: &str, kind: &str) -> Option<&'a Kind> {
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    catalog.by_kind(group, version, kind).map(Kind::stored)
}

/// Returns the keys of an object's owners.
pub(super) fn keys<'a>(catalog: &'a Catalog, object: &'a Value) -> impl Iterator<Item = Key> + 'a {
    let namespace = meta::namespace(object);
    owners_of(object).iter().filter_map(move |reference| {
        let kind = kind(catalog, reference.api_version(), reference.kind())?;
        key_of(kind, namespace, reference.name())
    })
}

/// Returns whether the object blocks this owner's deletion.
pub(super) fn blocks(object: &Value, uid: &str) -> bool {
    let references = owners_of(object).iter();
    references.filter(|reference| reference.uid() == uid).any(OwnerReference::block_owner_deletion)
}
