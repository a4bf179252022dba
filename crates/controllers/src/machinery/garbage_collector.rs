//! The garbage collector: deletes objects whose owners are all deleted, and implements foreground and orphan deletion.
//! Spec: <https://kubernetes.io/docs/concepts/architecture/garbage-collection/>.
//!
//! A view is a consistent snapshot, so an owner that is missing from it does not exist. No dependency graph or second
//! lookup is needed. An owner of a kind that is not served counts as deleted only if its deletion was observed, as
//! happens when a CustomResourceDefinition is deleted together with its objects.

use api::kinds::Kind;
use api::meta;
use api_json::{Value, json};
use api_views::OwnerReference;
use jiff::Timestamp;

use crate::lister::owners_of;
use crate::view::Object;
use crate::{Action, Change, Controller, Key, Kinds, Patch, Plan, Preconditions, Propagation, Target, View, Watch};

mod cycle;
mod owner;

use owner::Owners;

/// The garbage collector.
pub const CONTROLLER: Controller = Controller {
    name: "garbage-collector",
    account: "generic-garbage-collector",
    watches: &[Watch { kinds: Kinds::Owned, keys }],
    on_cluster_change: crate::change::ignore_cluster,
    reconcile,
};

/// The finalizer of an owner that is deleted after its dependents.
const FOREGROUND: &str = "foregroundDeletion";

/// The finalizer of an owner whose dependents are orphaned.
const ORPHAN: &str = "orphan";

/// The key prefix for the UID of a deleted object.
const DELETED_UID: &str = "uid/";

/// The maximum number of dependents per run. The key is requeued if there are more.
const MAX_DEPENDENTS: usize = 500;

/// Returns an object's key: its namespace, and its name after the kind's storage prefix.
fn key_of(kind: &Kind, namespace: &str, name: &str) -> Option<Key> {
    let prefix = kind.storage_prefix()?;
    Some(Key::new(if kind.namespaced() { namespace } else { "" }, format!("{prefix}/{name}")))
}

/// Enqueues the work that a change causes: the dependents of a deleted object, the owners that it no longer blocks, and
/// the object itself if it has new owners or waits for its dependents.
fn keys(change: &dyn Change, keys: &mut Vec<Key>) {
    // This watch sees the writes of almost every kind, so most of them must be dismissed without decoding.
    if !change.removed() && !change.may_have("ownerReferences") && !change.may_have("deletionTimestamp") {
        return;
    }

    let old = change.before();
    let Some(new) = change.after() else {
        let Some(old) = old else { return };
        keys.push(Key::new("", format!("{DELETED_UID}{}", meta::uid(&old))));
        keys.extend(owner::keys(change.catalog(), &old));
        return;
    };

    let changed = |old: &Object| owners_of(old) != owners_of(&new);
    let has_new_owners = old.as_ref().is_none_or(changed) && !owners_of(&new).is_empty();

    // A former owner may be waiting for this object to stop blocking it.
    if let Some(old) = old.filter(changed) {
        keys.extend(owner::keys(change.catalog(), &old));
    }

    if has_new_owners || waits(&new, FOREGROUND) || waits(&new, ORPHAN) {
        keys.extend(key_of(change.kind(), change.namespace(), change.name()));
    }
}

/// Returns whether the object is terminating and has this finalizer.
fn waits(object: &Value, finalizer: &str) -> bool {
    meta::is_being_deleted(object) && has_finalizer(object, finalizer)
}

fn has_finalizer(object: &Value, finalizer: &str) -> bool {
    meta::finalizers(object).any(|name| name == finalizer)
}

fn reconcile(view: &dyn View, key: &Key, now: Timestamp) -> Plan {
    let actions: Vec<Action> = match key.name.strip_prefix(DELETED_UID) {
        Some(uid) => collect_all(view, view.by_owner(uid), Some(uid)),
        None => find(view, key).map(|object| sync_object(view, &object)).unwrap_or_default(),
    };
    let wake_at = (actions.len() >= MAX_DEPENDENTS).then_some(now);
    Plan { actions, wake_at }
}

/// Returns the object for a key that `key_of` built.
fn find(view: &dyn View, key: &Key) -> Option<Object> {
    let (prefix, name) = key.name.rsplit_once('/')?;
    let kind = view.catalog().stored().find(|kind| kind.storage_prefix() == Some(prefix))?;
    view.get(kind, &key.namespace, name)
}

fn sync_object(view: &dyn View, object: &Value) -> Vec<Action> {
    if waits(object, ORPHAN) {
        return orphan(view, object);
    }
    if waits(object, FOREGROUND) {
        return delete_foreground(view, object);
    }
    collect(view, object, None)
}

/// Removes the owner's references from its dependents, then removes its finalizer.
fn orphan(view: &dyn View, owner: &Value) -> Vec<Action> {
    let uid = meta::uid(owner);
    let dependents = view.by_owner(uid).take(MAX_DEPENDENTS);
    let freed: Vec<Action> =
        dependents.filter_map(|dependent| keep_owners(view, &dependent, |reference| reference.uid() != uid)).collect();

    // The finalizer goes in a later run. If a patch failed in this one, its dependent would be deleted with the owner.
    if freed.is_empty() { without_finalizer(view, owner, ORPHAN).into_iter().collect() } else { freed }
}

/// Deletes an owner's dependents. Removes the owner's finalizer once none of them blocks it.
fn delete_foreground(view: &dyn View, owner: &Value) -> Vec<Action> {
    let uid = meta::uid(owner);
    let mut actions = unblock(view, owner);

    // These come last, so that a failure to delete one does not hold up the owner.
    let others = view.by_owner(uid).filter(|dependent| !owner::blocks(dependent, uid));
    actions.extend(collect_all(view, others, None));
    actions
}

/// Deletes the dependents that block an owner. Removes the owner's finalizer once none remain.
fn unblock(view: &dyn View, owner: &Value) -> Vec<Action> {
    let uid = meta::uid(owner);
    let mut blocking = view.by_owner(uid).filter(|dependent| owner::blocks(dependent, uid)).peekable();
    if blocking.peek().is_none() {
        return without_finalizer(view, owner, FOREGROUND).into_iter().collect();
    }

    let deletions = collect_all(view, blocking, None);

    // With nothing left to delete, the owner may be in a cycle of objects that wait for each other.
    if deletions.is_empty() { cycle::break_cycle(view, owner) } else { deletions }
}

/// Collects one batch of the objects that are not already terminating.
fn collect_all(view: &dyn View, objects: impl Iterator<Item = Object>, deleted: Option<&str>) -> Vec<Action> {
    let live = objects.filter(|object| !meta::is_being_deleted(object)).take(MAX_DEPENDENTS);
    live.flat_map(|object| collect(view, &object, deleted)).collect()
}

/// Deletes an object or prunes its references, depending on its owners. `deleted` is the UID of an owner whose deletion
/// was observed.
fn collect(view: &dyn View, object: &Value, deleted: Option<&str>) -> Vec<Action> {
    if meta::is_being_deleted(object) || owners_of(object).is_empty() {
        return Vec::new();
    }

    let owners = Owners::of(view, object, deleted);
    if let Some(event) = owners.misplaced(object) {
        return vec![Action::Event(event)];
    }
    if owners.unknown() {
        // Drop the reference now: when the last owner is deleted, nothing else can tell that this one is gone too.
        let keep = |reference: &OwnerReference| deleted.is_none_or(|uid| reference.uid() != uid);
        return keep_owners(view, object, keep).into_iter().collect();
    }

    // An owner still exists, so the object stays. Dropping its other references also unblocks the owners that wait
    // for it.
    if owners.any_solid() {
        let solid = owners.solid();
        return keep_owners(view, object, |reference| solid.contains(reference.as_ref())).into_iter().collect();
    }

    // A waiting owner must outlast its indirect dependents too.
    let passes_on_foreground = owners.any_waiting() && view.by_owner(meta::uid(object)).next().is_some();
    let propagation = if passes_on_foreground { Propagation::Foreground } else { by_finalizers(object) };

    let Some(target) = target(view, object) else { return Vec::new() };

    // The precondition protects an object that got a new owner after this view was taken.
    vec![Action::Delete { target, only: Preconditions::unchanged(object), propagation: Some(propagation) }]
}

/// Returns the propagation policy that the object's finalizers imply.
fn by_finalizers(object: &Value) -> Propagation {
    if has_finalizer(object, ORPHAN) {
        Propagation::Orphan
    } else if has_finalizer(object, FOREGROUND) {
        Propagation::Foreground
    } else {
        Propagation::Background
    }
}

fn target(view: &dyn View, object: &Value) -> Option<Target> {
    Some(Target::of(owner::kind(view.catalog(), meta::api_version(object), meta::kind(object))?, object))
}

/// Removes the owner references that `keep` rejects. Returns `None` if there are none.
fn keep_owners(view: &dyn View, object: &Value, keep: impl Fn(&OwnerReference) -> bool) -> Option<Action> {
    let owners = owners_of(object);
    let remaining: Vec<Value> =
        owners.iter().filter(|reference| keep(reference)).map(OwnerReference::to_value).collect();
    if remaining.len() == owners.len() {
        return None;
    }
    patch_metadata(view, object, "ownerReferences", remaining)
}

fn without_finalizer(view: &dyn View, object: &Value, finalizer: &str) -> Option<Action> {
    let others = meta::finalizers(object).filter(|name| *name != finalizer).map(Value::from).collect();
    patch_metadata(view, object, "finalizers", others)
}

fn patch_metadata(view: &dyn View, object: &Value, field: &str, list: Vec<Value>) -> Option<Action> {
    let list = if list.is_empty() { Value::Null } else { list.into() };
    // A merge patch replaces the whole list, so it is correct only for the version that was read.
    let patch = Patch::Merge(json!({ "metadata": { field: list } }));
    Some(Action::Patch { target: target(view, object)?, part: "", patch, only: Preconditions::unchanged(object) })
}

#[cfg(test)]
mod tests;
