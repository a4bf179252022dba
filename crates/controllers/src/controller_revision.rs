//! The template history of a DaemonSet or StatefulSet, stored as ControllerRevisions.
//! Spec: <https://kubernetes.io/docs/tasks/manage-daemon/rollback-daemon-set/#understanding-daemonset-revisions>.
//!
//! A revision holds a patch that restores its template; `kubectl rollout undo` sends it unchanged. The revision's name
//! is derived from the template, so a rollback reuses the existing revision and renumbers it.

use api::kinds::controller_revision::CONTROLLER_REVISION;
use api::kinds::workload::count;
use api::meta;
use api_json::{Value, json};
use api_views::ControllerRevision;

use crate::workload::{Hash, controlled, owner_reference};
use crate::{Action, Patch, Preconditions, Target, View};

/// The maximum length of the owner's name in a revision's name. The rest is for a dash and the hash, as upstream.
const STEM_BYTES: usize = 223;

/// The revisions of one owner, from the oldest to the newest.
pub(crate) struct History<'a> {
    view: &'a dyn View,
    owner: &'a Value,
    /// The label that holds a revision's hash.
    hash_label: &'static str,
    revisions: Vec<ControllerRevision>,
    /// The pending writes to the revisions.
    pub(crate) actions: Vec<Action>,
}

/// The result of looking up the current template's revision.
pub(crate) enum CurrentRevision {
    /// The revision exists.
    Found(ControllerRevision),
    /// The revision must be created first.
    Missing(Box<Action>),
    /// Another object has the name. Incrementing the collision count changes the name.
    Collision,
}

impl<'a> History<'a> {
    pub(crate) fn of(view: &'a dyn View, owner: &'a Value, hash_label: &'static str) -> Self {
        let mut revisions = controlled::<ControllerRevision>(view, owner);
        let age = |one: &ControllerRevision| {
            (number(one), meta::creation_timestamp(one).to_owned(), meta::name(one).to_owned())
        };
        revisions.sort_by_cached_key(age);
        Self { view, owner, hash_label, revisions, actions: Vec::new() }
    }

    /// Finds the current template's revision. An older revision that matches is renumbered as the newest.
    pub(crate) fn current(&mut self) -> CurrentRevision {
        let data = data_of(self.owner);
        let same = |one: &ControllerRevision| one.get("data") == Some(&data);
        let newest_other = self.revisions.iter().filter(|one| !same(one)).map(number).max();
        let next = newest_other.unwrap_or_default() + 1;
        let Some(existing) = self.revisions.iter().rfind(|one| same(one)).cloned() else {
            return self.make(&data, next);
        };
        if number(&existing) < next && !meta::is_being_deleted(self.owner) {
            self.actions.push(Action::Patch {
                target: Target::of(&CONTROLLER_REVISION, &existing),
                part: "",
                patch: Patch::Merge(json!({ "revision": next })),
                only: Preconditions::unchanged(&existing),
            });
        }
        CurrentRevision::Found(existing)
    }

    fn make(&self, data: &Value, number: i64) -> CurrentRevision {
        let hash = Hash::new().add(data.to_string());
        let hash = match count(self.owner, "/status/collisionCount") {
            0 => hash,
            collisions => hash.add(collisions.to_le_bytes()),
        };
        let hash = hash.name();
        let stem: String = meta::name(self.owner).chars().take(STEM_BYTES).collect();
        let (name, namespace) = (format!("{stem}-{hash}"), meta::namespace(self.owner));
        if self.view.get(&CONTROLLER_REVISION, namespace, &name).is_some() {
            return CurrentRevision::Collision;
        }
        let mut labels = self.owner.pointer("/spec/template/metadata/labels").cloned().unwrap_or_else(|| json!({}));
        labels[self.hash_label] = hash.into();
        let mut metadata = json!({ "name": name, "labels": labels, "ownerReferences": [owner_reference(self.owner)] });
        if let Some(annotations) = self.owner.pointer("/metadata/annotations") {
            metadata["annotations"] = annotations.clone();
        }
        let object = json!({ "metadata": metadata, "data": data, "revision": number });
        let namespace = namespace.to_owned();
        CurrentRevision::Missing(Box::new(Action::Create { kind: &CONTROLLER_REVISION, namespace, object }))
    }

    /// Returns the revision with this name.
    pub(crate) fn named(&self, name: &str) -> Option<ControllerRevision> {
        self.revisions.iter().find(|one| meta::name(one) == name).cloned()
    }

    /// Returns all revisions except the named one, oldest first.
    pub(crate) fn except<'s>(&'s self, name: &'s str) -> impl Iterator<Item = &'s ControllerRevision> {
        self.revisions.iter().filter(move |one| meta::name(one) != name)
    }

    /// Returns how many unused revisions to keep.
    pub(crate) fn limit(&self) -> usize {
        usize::try_from(count(self.owner, "/spec/revisionHistoryLimit")).unwrap_or(usize::MAX)
    }
}

/// Returns the owner's status with `collisionCount` incremented.
pub(crate) fn collided(owner: &Value) -> Value {
    let mut status = owner.get("status").cloned().unwrap_or_else(|| json!({}));
    status["collisionCount"] = (count(owner, "/status/collisionCount") + 1).into();
    status
}

pub(crate) fn delete_revision(revision: &ControllerRevision) -> Action {
    let (target, only) = (Target::of(&CONTROLLER_REVISION, revision), Preconditions::uid(revision));
    Action::Delete { target, only, propagation: None }
}

/// Returns the template stored in a revision.
pub(crate) fn template_of(revision: &ControllerRevision) -> Value {
    let mut template = revision.pointer("/data/spec/template").cloned().unwrap_or_default();
    if let Some(fields) = template.as_object_mut() {
        fields.remove("$patch");
    }
    template
}

/// Returns a strategic merge patch that restores the owner's current template.
fn data_of(owner: &Value) -> Value {
    let mut template = owner.pointer("/spec/template").cloned().unwrap_or_else(|| json!({}));
    template["$patch"] = "replace".into();
    json!({ "spec": { "template": template } })
}

fn number(revision: &ControllerRevision) -> i64 {
    revision.revision()
}
