//! The template history of a DaemonSet or StatefulSet, stored as ControllerRevisions.
//! Spec: <https://kubernetes.io/docs/tasks/manage-daemon/rollback-daemon-set/#understanding-daemonset-revisions>.
//!
//! A revision holds a patch that restores its template; `kubectl rollout undo` sends it unchanged. The revision's name
//! is derived from the template, so a rollback reuses the existing revision and renumbers it.
//!
//! Other releases serialize the same template differently, and name its revision differently. Revisions are therefore
//! compared by meaning, because a needless new revision would restart every pod (kubernetes/kubernetes#134773).

use api::kinds::controller_revision::CONTROLLER_REVISION;
use api::kinds::pod::POD;
use api::kinds::pod_template::POD_TEMPLATE;
use api::kinds::workload::count;
use api::meta;
use api_json::{Value, json};
use api_views::{ControllerRevision, Pod};

use crate::resource_ext::ResourceExt;
use crate::workload::{Hash, controlled, owner_reference};
use crate::{Action, Patch, Preconditions, Target, View};

/// The pod label that identifies its revision.
pub(crate) const REVISION_LABEL: &str = "controller-revision-hash";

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
        let age = |revision: &ControllerRevision| {
            (number(revision), revision.metadata().creation_timestamp().to_owned(), revision.name().to_owned())
        };
        revisions.sort_by_cached_key(age);

        Self { view, owner, hash_label, revisions, actions: Vec::new() }
    }

    /// Finds the current template's revision. An older revision that matches is renumbered as the newest.
    pub(crate) fn current(&mut self) -> CurrentRevision {
        let data = data_of(self.owner);

        // An exact match is cheaper to find, and is the revision that release 0.2.0 chooses.
        let exact = self.revisions.iter().rfind(|revision| *revision.data() == data);
        let existing = exact.or_else(|| self.revisions.iter().rfind(|revision| self.has_current_template(revision)));

        let others = self.except(existing.map_or("", |revision| revision.name()));
        let next = others.map(number).max().unwrap_or_default().saturating_add(1);
        let Some(existing) = existing.cloned() else { return self.create(&data, next) };

        if number(&existing) < next && !meta::is_being_deleted(self.owner) {
            self.actions.push(Action::Patch {
                target: Target::of(&CONTROLLER_REVISION, existing.as_value()),
                part: "",
                patch: Patch::Merge(json!({ "revision": next })),
                only: Preconditions::unchanged(existing.as_value()),
            });
        }
        CurrentRevision::Found(existing)
    }

    fn has_current_template(&self, revision: &ControllerRevision) -> bool {
        let current = normalized(self.owner["spec"]["template"].clone());
        current.is_some() && normalized(template_of(revision)) == current
    }

    /// Moves pods to the current revision without a restart, if their own revision has the same template.
    /// `label_of` returns the [`REVISION_LABEL`] of a revision's pods.
    pub(crate) fn relabel_equivalent_pods(
        &self,
        current: &ControllerRevision,
        pods: &[Pod],
        label_of: fn(&ControllerRevision) -> &str,
    ) -> Vec<Action> {
        let relabel = |pod: &Pod| Action::Patch {
            target: Target::of(&POD, pod.as_value()),
            part: "",
            patch: Patch::Merge(json!({ "metadata": { "labels": { REVISION_LABEL: label_of(current) } } })),
            only: Preconditions::uid(pod.as_value()),
        };

        let outdated: Vec<&Pod> =
            pods.iter().filter(|pod| pod.label(REVISION_LABEL) != Some(label_of(current))).collect();
        let mut actions = Vec::new();
        for revision in &self.revisions {
            let uses_revision = |pod: &&Pod| pod.label(REVISION_LABEL) == Some(label_of(revision));
            if outdated.iter().any(uses_revision) && self.has_current_template(revision) {
                actions.extend(outdated.iter().copied().filter(uses_revision).map(relabel));
            }
        }
        actions
    }

    /// Plans the creation of the revision with this `data`, unless an object already has its name.
    fn create(&self, data: &Value, number: i64) -> CurrentRevision {
        let hash = Hash::new().add(data.to_string());
        let hash = match count(self.owner, "/status/collisionCount") {
            0 => hash,
            collisions => hash.add(collisions.to_le_bytes()),
        };
        let hash = hash.name();

        let stem: String = meta::name(self.owner).chars().take(STEM_BYTES).collect();
        let name = format!("{stem}-{hash}");
        let namespace = meta::namespace(self.owner);

        match self.view.get(&CONTROLLER_REVISION, namespace, &name) {
            // It cannot be adopted, for example because a deleted predecessor still owns it.
            Some(existing) if existing.get("data") == Some(data) => return CurrentRevision::Found(existing.into()),
            Some(_) => return CurrentRevision::Collision,
            None => {}
        }

        let mut labels = self.owner.pointer("/spec/template/metadata/labels").cloned().unwrap_or_else(|| json!({}));
        labels[self.hash_label] = hash.into();

        let mut metadata = json!({ "name": name, "labels": labels, "ownerReferences": [owner_reference(self.owner)] });
        if let Some(annotations) = self.owner.pointer("/metadata/annotations") {
            metadata["annotations"] = annotations.clone();
        }

        let object = json!({ "metadata": metadata, "data": data, "revision": number });
        let namespace = namespace.to_owned();
        CurrentRevision::Missing(Box::new(Action::Create { kind: CONTROLLER_REVISION.clone(), namespace, object }))
    }

    /// Returns the revision with this name.
    pub(crate) fn named(&self, name: &str) -> Option<ControllerRevision> {
        self.revisions.iter().find(|revision| revision.name() == name).cloned()
    }

    /// Returns all revisions except the named one, oldest first.
    pub(crate) fn except<'s>(&'s self, name: &'s str) -> impl Iterator<Item = &'s ControllerRevision> {
        self.revisions.iter().filter(move |revision| revision.name() != name)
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
    Action::delete(&CONTROLLER_REVISION, revision.as_value())
}

/// Returns the template stored in a revision.
pub(crate) fn template_of(revision: &ControllerRevision) -> Value {
    let mut template = revision.data()["spec"]["template"].clone();
    if let Some(fields) = template.as_object_mut() {
        fields.remove("$patch");
    }
    template
}

/// Returns a template as the API server would store it today, or `None` if it is malformed.
fn normalized(template: Value) -> Option<Value> {
    let mut object = json!({ "template": template });
    POD_TEMPLATE.conform(&mut object).ok()?;
    POD_TEMPLATE.default(&mut object);

    // Kubernetes always writes the metadata of an ephemeral volume's claim, and Mesh's defaults do not add it.
    let volumes = object.pointer_mut("/template/spec/volumes").and_then(Value::as_array_mut);
    for volume in volumes.into_iter().flatten() {
        if let Some(claim) = volume.pointer_mut("/ephemeral/volumeClaimTemplate").and_then(Value::as_object_mut) {
            claim.entry("metadata").or_insert_with(|| json!({}));
        }
    }
    Some(object)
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
