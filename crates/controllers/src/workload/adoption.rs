//! Ownership: owners adopt matching orphans, and release dependents that no longer match.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/replicaset/#non-template-pod-acquisitions>.
//!
//! A changed orphan searches for an owner. An owner searches for orphaned pods only if its spec has changed or it is
//! about to create something, so most runs read only its own pods.

use api::kinds::Kind;
use api::kinds::pod::POD;
use api::kinds::workload::{count, selector};
use api::meta;
use api_json::Value;

use super::{adopt, controlled, labels, release};
use crate::lister::{Stored, controller_of};
use crate::view::Object;
use crate::{Action, Change, Key, Plan, View};

#[cfg(test)]
mod tests;

/// The key prefix for an object without a controller. No object name can start with it.
const ORPHAN: &str = "orphan/";

/// The adoption rules for owners of one kind.
pub(crate) struct Adoption {
    pub(crate) kind: &'static Kind,
    /// The kinds that an owner adopts.
    pub(crate) dependents: &'static [&'static Kind],
    /// Called with an owner and a possible dependent.
    pub(crate) rule: fn(&Value, &Value) -> Ownership,
}

/// How the ownership of an object is decided.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ownership {
    /// It is adopted if the selector matches, and released otherwise.
    BySelector,
    /// It is neither adopted nor released.
    Unchanged,
    /// It is released even if the selector matches.
    Excluded,
}

/// An owner's dependents of one kind, and the actions that release those that no longer match.
pub(crate) struct Claimed<T> {
    pub(crate) owned: Vec<T>,
    pub(crate) actions: Vec<Action>,
}

impl Adoption {
    /// Enqueues a dependent's controller, and the dependent itself if it is an orphan that may now be adopted.
    pub(crate) fn enqueue(&self, change: &dyn Change, keys: &mut Vec<Key>) {
        let old = change.before();
        let new = change.after();

        // The API version is not compared, because an old reference may name one that is no longer served.
        for owner in old.iter().chain(&new).filter_map(|object| controller_of(object)) {
            if owner.kind() == self.kind.kind() {
                keys.push(Key::new(change.namespace(), owner.name()));
            }
        }

        let Some(orphan) = new.filter(|new| is_orphan(new)) else { return };
        let was_offered = old.is_some_and(|old| is_orphan(&old) && labels(&old) == labels(&orphan));
        if !was_offered && !labels(&orphan).is_empty() {
            keys.push(Key::new(change.namespace(), format!("{ORPHAN}{}", change.name())));
        }
    }

    /// Handles an orphan's key, or adopts orphans for an owner and otherwise reconciles it.
    pub(crate) fn reconcile(&self, view: &dyn View, key: &Key, sync: impl FnOnce(&Object) -> Plan) -> Plan {
        if let Some(name) = key.name.strip_prefix(ORPHAN) {
            let adoptions = self.dependents.iter().filter_map(|kind| self.find_owner(view, kind, &key.namespace, name));
            return Plan { actions: adoptions.collect(), wake_at: None };
        }

        let Some(owner) = view.get(self.kind, &key.namespace, &key.name) else { return Plan::default() };
        let plan = sync(&owner);

        let observed = count(&owner, "/status/observedGeneration");
        let needs_pod_search = observed == 0 || observed < meta::generation(&owner) || creates_objects(&plan);

        let mut adoptions = Vec::new();
        for kind in self.dependents.iter().filter(|kind| needs_pod_search || kind.kind() != POD.kind()) {
            for orphan in selected_orphans(view, kind, &owner) {
                if (self.rule)(&owner, &orphan) == Ownership::BySelector {
                    adoptions.push(adopt(kind, &orphan, &owner));
                }
            }
        }

        // The plan did not count the orphans, and its status would mark the search as done even if an adoption failed.
        if adoptions.is_empty() { plan } else { Plan { actions: adoptions, wake_at: None } }
    }

    /// Lets an owner whose selector matches adopt the orphan.
    fn find_owner(&self, view: &dyn View, kind: &Kind, namespace: &str, name: &str) -> Option<Action> {
        let orphan = view.get(kind, namespace, name).filter(|object| is_orphan(object))?;
        let owner = view.list(self.kind, namespace).find(|owner| {
            !meta::is_being_deleted(owner)
                && (self.rule)(owner, &orphan) == Ownership::BySelector
                && selector(owner).matches(&labels(&orphan))
        })?;
        Some(adopt(kind, &orphan, &owner))
    }

    /// Returns the owner's dependents. A terminating owner releases none, so that they are deleted with it.
    pub(crate) fn claim<T: Stored + AsRef<Value>>(&self, view: &dyn View, owner: &Value) -> Claimed<T> {
        let selector = selector(owner);
        let mut claimed = Claimed { owned: Vec::new(), actions: Vec::new() };

        for dependent in controlled::<T>(view, owner) {
            let object = dependent.as_ref();
            let ownership = (self.rule)(owner, object);
            if ownership != Ownership::Excluded && selector.matches(&labels(object)) {
                claimed.owned.push(dependent);
            } else if ownership != Ownership::Unchanged && !meta::is_being_deleted(owner) {
                claimed.actions.push(release(T::stored_kind(), object, owner));
            }
        }
        claimed
    }
}

/// Returns whether a plan creates an object, which an orphan might make unnecessary.
pub(crate) fn creates_objects(plan: &Plan) -> bool {
    plan.actions.iter().any(|action| match action {
        Action::Then(first, _) => matches!(**first, Action::Create { .. }),
        action => matches!(action, Action::Create { .. }),
    })
}

/// Returns the orphans that the owner's selector matches, or none if the owner is terminating.
pub(crate) fn selected_orphans(view: &dyn View, kind: &Kind, owner: &Value) -> Vec<Object> {
    if meta::is_being_deleted(owner) {
        return Vec::new();
    }

    let mut selected = view.matching(kind, meta::namespace(owner), &selector(owner));
    selected.retain(|object| is_orphan(object));
    selected
}

fn is_orphan(object: &Value) -> bool {
    controller_of(object).is_none() && !meta::is_being_deleted(object)
}
