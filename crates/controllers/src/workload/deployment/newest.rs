//! Finds or creates the ReplicaSet for the current template, and assigns its revision.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/deployment/#pod-template-hash-label>.

use std::collections::BTreeMap;

use api::kinds::read::child;
use api::kinds::replica_set::REPLICA_SET;
use api::meta;
use api_json::{Value, json};

use super::conditions::DeploymentCondition;
use super::sets::{DESIRED, MAX_REPLICAS, REVISION, Rollout, Set};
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
fn without_hash(template: &Value) -> Value {
    let mut template = template.clone();
    let Some(metadata) = child(&mut template, "metadata") else { return template };
    if let Some(labels) = metadata.get_mut("labels").and_then(Value::as_object_mut) {
        labels.remove(HASH_LABEL);
    }
    metadata.retain(|_, value| *value != json!({}));
    template
}

impl Rollout<'_> {
    fn template(&self) -> Value {
        self.deployment.spec().template().to_value()
    }

    /// Finds the ReplicaSet for the current template, and updates its revision and annotations.
    pub(super) fn find_newest(&mut self) {
        let desired = without_hash(&self.template());
        let has_it = |set: &Set| {
            let template = set.object.as_ref().and_then(|object| object.spec().template_opt());
            template.is_some_and(|template| without_hash(template) == desired)
        };
        self.newest = self.sets.iter().position(has_it);
        let Some(at) = self.newest else { return };
        let revision = self.next_revision();
        self.annotate(at, revision);
        self.sets[at].min_ready_seconds = self.deployment.spec().min_ready_seconds();
        self.revision = self.sets[at].annotations.get(REVISION).cloned();
        if self.has_deadline() && self.progress().is_none() {
            let found = format!("Found new replica set {:?}", self.sets[at].name);
            self.set_condition(&DeploymentCondition::progressing("FoundNewReplicaSet", found));
        }
    }

    /// Returns the highest old revision plus one.
    fn next_revision(&self) -> i64 {
        self.old().into_iter().filter_map(|at| self.sets[at].int_annotation(REVISION)).max().unwrap_or_default() + 1
    }

    /// Copies the Deployment's annotations and sets the revision. The previous revision moves to the history
    /// annotation.
    fn annotate(&mut self, at: usize, revision: i64) {
        let set = &mut self.sets[at];
        for (key, value) in meta::annotations(self.deployment).filter(|(key, _)| !NOT_COPIED.contains(key)) {
            set.annotations.insert(key.to_owned(), value.to_owned());
        }
        let Ok(before) = set.annotations.get(REVISION).map_or("0", String::as_str).parse::<i64>() else { return };
        if before >= revision {
            return;
        }
        if set.annotations.insert(REVISION.to_owned(), revision.to_string()).is_some() {
            append_revision_history(&mut set.annotations, before);
        }
    }

    /// Creates a ReplicaSet for the current template, unless one exists.
    pub(super) fn ensure_newest(&mut self) {
        self.find_newest();
        if self.newest.is_some() {
            return;
        }
        let set = self.build_newest();
        if let Some(present) = self.view.get(&REPLICA_SET, meta::namespace(self.deployment), &set.name) {
            let own = is_controlled_by(&present, self.deployment);
            let deleted = meta::is_being_deleted(&present);
            if !own || !deleted {
                // Hash collision. Count it so that the next run computes a different hash.
                let collisions = self.status.collision_count() + 1;
                self.status["collisionCount"] = collisions.into();
            }
            return;
        }
        let name = set.name.clone();
        self.sets.push(set);
        let at = self.sets.len() - 1;
        self.newest = Some(at);
        self.sets[at].size = self.next_size(at);
        self.annotate(at, self.next_revision());
        self.annotate_size(at);
        self.report_created(&name, at);
        self.revision = self.sets[at].annotations.get(REVISION).cloned();
    }

    fn report_created(&mut self, name: &str, at: usize) {
        let size = self.sets[at].size;
        if size > 0 {
            let message = format!("Scaled up replica set {name} from 0 to {size}");
            self.sets[at].event = Some(PendingEvent::normal("ScalingReplicaSet", message));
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

    fn build_newest(&self) -> Set {
        let mut template = self.template();
        let mut hash = Hash::new().add(without_hash(&template).to_string());
        if let Some(collisions) = self.status.collision_count_opt() {
            hash = hash.add(collisions.to_le_bytes());
        }
        let hash = hash.name();
        template["metadata"]["labels"][HASH_LABEL] = hash.as_str().into();
        let mut selector = self.deployment.spec().selector().to_value();
        selector["matchLabels"][HASH_LABEL] = hash.as_str().into();
        let name = name_of(meta::name(self.deployment), &hash);
        let seconds = self.deployment.spec().min_ready_seconds();
        let labels = template.pointer("/metadata/labels").cloned();
        let metadata = json!({ "name": name, "labels": labels, "ownerReferences": [owner_reference(self.deployment)] });
        let mut spec = json!({ "selector": selector, "template": template });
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
    let known = annotations.get(REVISIONS).cloned().unwrap_or_default();
    let mut all: Vec<String> = known.split(',').filter(|one| !one.is_empty()).map(str::to_owned).collect();
    all.push(revision.to_string());
    while all.len() > 1 && all.join(",").len() > REVISIONS_BYTES {
        all.remove(0);
    }
    annotations.insert(REVISIONS.to_owned(), all.join(","));
}
