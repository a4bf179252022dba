//! Finds or creates the ReplicaSet for the current template, and assigns its revision.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/deployment/#pod-template-hash-label>.

use std::collections::BTreeMap;

use api::kinds::read::child;
use api::kinds::replica_set::REPLICA_SET;
use api::meta;
use api_json::{Value, json};
use api_views::PodTemplateSpec;

use super::conditions::DeploymentCondition;
use super::sets::{DESIRED, MAX_REPLICAS, REVISION, Rollout, Set};
use crate::resource_ext::ResourceExt;
use crate::workload::{Hash, PendingEvent, is_controlled_by, owner_reference};

/// The label that distinguishes the ReplicaSets of one Deployment.
const HASH_LABEL: &str = "pod-template-hash";

/// The annotation that lists a reused ReplicaSet's earlier revisions.
const REVISIONS: &str = "deployment.kubernetes.io/revision-history";

/// The maximum length of that list. The oldest revisions are dropped first.
const REVISIONS_BYTES: usize = 2000;

/// Annotations that are not copied from the Deployment to its ReplicaSets.
const NOT_COPIED: &[&str] = &[
    "kubectl.kubernetes.io/last-applied-configuration",
    REVISION,
    REVISIONS,
    DESIRED,
    MAX_REPLICAS,
    "deprecated.deployment.rollback.to",
];

/// Returns the template without the hash label.
fn without_hash(template: &PodTemplateSpec) -> Value {
    let mut template = template.to_value();
    let Some(metadata) = child(&mut template, "metadata") else { return template };

    if let Some(labels) = metadata.get_mut("labels").and_then(Value::as_object_mut) {
        labels.remove(HASH_LABEL);
    }

    // Removing the hash can leave empty labels, which must compare equal to missing ones.
    metadata.retain(|_, value| *value != json!({}));
    template
}

impl Rollout<'_> {
    /// Finds the ReplicaSet for the current template, and updates its revision and annotations.
    pub(super) fn find_newest(&mut self) {
        let desired = without_hash(self.deployment.spec().template());
        // Compare templates, not hashes: an adopted ReplicaSet may have been hashed differently.
        let has_template = |set: &Set| {
            let template = set.object.as_ref().and_then(|object| object.spec().template_opt());
            template.is_some_and(|template| without_hash(template) == desired)
        };
        self.newest = self.sets.iter().position(has_template);
        let Some(index) = self.newest else { return };

        let revision = self.next_revision();
        self.annotate(index, revision);
        self.sets[index].min_ready_seconds = self.deployment.spec().min_ready_seconds();
        self.revision = self.sets[index].annotations.get(REVISION).cloned();

        if self.has_deadline() && self.progress().is_none() {
            let message = format!("Found new replica set {:?}", self.sets[index].name);
            self.set_condition(&DeploymentCondition::progressing("FoundNewReplicaSet", message));
        }
    }

    /// Returns the highest old revision plus one.
    fn next_revision(&self) -> i64 {
        let revisions = self.old().into_iter().filter_map(|index| self.sets[index].int_annotation(REVISION));
        revisions.max().unwrap_or_default() + 1
    }

    /// Copies the Deployment's annotations and sets the revision. The previous revision moves to the history
    /// annotation.
    fn annotate(&mut self, index: usize, revision: i64) {
        let set = &mut self.sets[index];
        for (key, value) in meta::annotations(self.deployment.as_value()).filter(|(key, _)| !NOT_COPIED.contains(key)) {
            set.annotations.insert(key.to_owned(), value.to_owned());
        }

        let Ok(previous_revision) = set.annotations.get(REVISION).map_or("0", String::as_str).parse::<i64>() else {
            return;
        };
        if previous_revision >= revision {
            return;
        }
        if set.annotations.insert(REVISION.to_owned(), revision.to_string()).is_some() {
            append_revision_history(&mut set.annotations, previous_revision);
        }
    }

    /// Creates a ReplicaSet for the current template, unless one exists.
    pub(super) fn ensure_newest(&mut self) {
        self.find_newest();
        if self.newest.is_some() {
            return;
        }

        let set = self.build_newest();
        if let Some(existing) = self.view.get(&REPLICA_SET, self.deployment.namespace(), &set.name) {
            let will_be_free =
                is_controlled_by(&existing, self.deployment.as_value()) && meta::is_being_deleted(&existing);
            if !will_be_free {
                // Hash collision. Count it so that the next run computes a different hash.
                let collisions = self.status.collision_count() + 1;
                self.status.as_value_mut()["collisionCount"] = collisions.into();
            }
            return;
        }

        let name = set.name.clone();
        self.sets.push(set);
        let index = self.sets.len() - 1;
        self.newest = Some(index);

        self.sets[index].size = self.next_size(index);
        self.annotate(index, self.next_revision());
        self.annotate_size(index);
        self.report_created(&name, index);
        self.revision = self.sets[index].annotations.get(REVISION).cloned();
    }

    /// Adds the Events and the condition for a ReplicaSet that this run creates, or for the failure of the last
    /// attempt.
    fn report_created(&mut self, name: &str, index: usize) {
        let size = self.sets[index].size;
        if size > 0 {
            let message = format!("Scaled up replica set {name} from 0 to {size}");
            self.sets[index].event = Some(PendingEvent::normal("ScalingReplicaSet", message));
        }

        if let Some(why) = self.view.failure() {
            let message = format!("Failed to create new replica set {name:?}: {why}");
            self.events.push(PendingEvent::warning("ReplicaSetCreateError", message.clone()));
            if self.has_deadline() {
                self.set_condition(&DeploymentCondition::stopped("ReplicaSetCreateError", message));
            }
            return;
        }

        if self.has_deadline() {
            self.set_condition(&DeploymentCondition::progressing(
                "NewReplicaSetCreated",
                format!("Created new replica set {name:?}"),
            ));
        }
    }

    fn template_hash(&self) -> String {
        let mut hash = Hash::new().add(without_hash(self.deployment.spec().template()).to_string());
        if let Some(collisions) = self.status.collision_count_opt() {
            hash = hash.add(collisions.to_le_bytes());
        }
        hash.name()
    }

    fn build_newest(&self) -> Set {
        let hash = self.template_hash();
        let mut template = self.deployment.spec().template().to_value();
        template["metadata"]["labels"][HASH_LABEL] = hash.as_str().into();
        let mut selector = self.deployment.spec().selector().to_value();
        selector["matchLabels"][HASH_LABEL] = hash.as_str().into();

        let name = name_of(self.deployment.name(), &hash);
        let labels = template.pointer("/metadata/labels").cloned();
        let metadata =
            json!({ "name": name, "labels": labels, "ownerReferences": [owner_reference(self.deployment.as_value())] });

        let mut spec = json!({ "selector": selector, "template": template });
        let seconds = self.deployment.spec().min_ready_seconds();
        if seconds != 0 {
            spec["minReadySeconds"] = seconds.into();
        }

        Set {
            object: None,
            name,
            size: 0,
            min_ready_seconds: seconds,
            annotations: BTreeMap::new(),
            manifest: json!({ "metadata": metadata, "spec": spec }),
            deleted: false,
            event: None,
        }
    }
}

/// Returns the ReplicaSet's name: the Deployment's name, truncated to fit, followed by the hash.
fn name_of(deployment: &str, hash: &str) -> String {
    const NAME_BYTES: usize = 253;
    let stem: String = deployment.chars().take(NAME_BYTES - 1 - hash.len()).collect();
    format!("{stem}-{hash}")
}

fn append_revision_history(annotations: &mut BTreeMap<String, String>, revision: i64) {
    let history = annotations.get(REVISIONS).cloned().unwrap_or_default();
    let mut revisions: Vec<String> = history.split(',').filter(|entry| !entry.is_empty()).map(str::to_owned).collect();
    revisions.push(revision.to_string());

    while revisions.len() > 1 && revisions.join(",").len() > REVISIONS_BYTES {
        revisions.remove(0);
    }
    annotations.insert(REVISIONS.to_owned(), revisions.join(","));
}
