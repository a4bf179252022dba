//! The planner's input and output.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use api_json::Value;
use serde::{Deserialize, Serialize};

use crate::object::ObjectId;
use crate::risk::Assessment;

/// The user's choices.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Options {
    /// The namespaces to move. Empty means all.
    pub namespaces: BTreeSet<String>,
    /// The target node for each source node. The planner chooses for nodes that are not listed.
    pub nodes: BTreeMap<String, String>,
    /// The objects to leave in the source, as [`ObjectId`] prints them.
    pub skip: BTreeSet<String>,
}

/// Everything that an import will do.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Plan {
    /// The objects that move, in the order of their creation.
    pub moves: Vec<ObjectId>,
    /// What the user must know before confirming, most severe first.
    pub findings: Vec<Finding>,
    /// What must be fixed, tested or accepted before the source stops.
    pub assessment: Assessment,
    /// The changes that the user's manifests need afterwards.
    pub edits: Vec<ManifestEdit>,
    /// The target node for each source node.
    pub nodes: BTreeMap<String, String>,
    /// The volumes whose data must be copied.
    pub volumes: Vec<VolumeCopy>,
    /// The source's workloads to stop before the last copy. Those that an operator owns come last.
    pub stops: Vec<Resource>,
    /// The requests to the target, in order. They contain the data of Secrets.
    pub steps: Vec<Step>,
}

impl Plan {
    /// Returns whether a finding forbids executing the plan.
    #[must_use]
    pub fn is_blocked(&self) -> bool {
        self.findings.iter().any(|finding| finding.severity == Severity::Blocker)
    }

    /// Returns the steps of one stage, in order.
    pub fn stage(&self, stage: Stage) -> impl Iterator<Item = &Step> {
        self.steps.iter().filter(move |step| step.stage == stage)
    }
}

/// A fact about one object that the user must know.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Finding {
    /// The consequence.
    pub severity: Severity,
    /// The object in the source.
    pub object: ObjectId,
    /// The cause and the next step. It can contain any text from the source.
    pub message: String,
}

/// The consequence of a [`Finding`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Severity {
    /// The import must not start, because of a conflict or a risk to data.
    Blocker,
    /// The object will not work on Mesh.
    Failure,
    /// The object will behave differently.
    Warning,
    /// The object stays behind, because Mesh does its job.
    Replaced,
}

/// An object and its address in the API.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Resource {
    /// The object.
    pub id: ObjectId,
    /// For example, `apps/v1`.
    pub api_version: String,
    /// For example, `deployments`.
    pub plural: String,
}

impl fmt::Display for Resource {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.id.fmt(formatter)
    }
}

/// One request to the target. Every step is safe to repeat.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Step {
    /// When to send it.
    pub stage: Stage,
    /// The object that it concerns.
    pub resource: Resource,
    /// The request.
    pub action: Action,
    /// The steps that it waits for. `None` means all earlier steps, as in the journals of release 0.3.0.
    #[serde(default)]
    pub after: Option<Dependencies>,
}

/// The objects whose earlier steps a step waits for. It always waits for those of its own object.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Dependencies {
    /// The step never runs without these.
    pub required: BTreeSet<ObjectId>,
    /// The webhooks that fail open. The step waits for them only for a while.
    pub preferred: BTreeSet<ObjectId>,
}

/// A change to the manifest of one object.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ManifestEdit {
    /// The object.
    pub object: ObjectId,
    /// A JSON merge patch, or `None` if Mesh replaces the object and its manifest must be left out.
    pub patch: Option<Value>,
}

/// The parts of an import, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Stage {
    /// Runs while the source still serves. It starts no pod and announces no address.
    Prepare,
    /// Runs once the source has stopped and the volumes are verified.
    Start,
    /// Restores field ownership and marks the objects as complete, while the pods start.
    Finish,
}

/// The request of a [`Step`]. A patch of an object that no longer exists is not an error in [`Stage::Finish`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Action {
    /// Creates the object, unless it exists.
    Create(Value),
    /// Sends a JSON merge patch.
    Patch(Value),
    /// Sends a JSON merge patch to the `status` subresource.
    PatchStatus(Value),
    /// Reads each owner from the target, and patches `metadata.ownerReferences` with those that exist.
    SetOwners(Vec<Owner>),
    /// Waits until the CustomResourceDefinition is established.
    AwaitEstablished,
    /// Waits until the Service has a ready endpoint, because a webhook is about to call it.
    AwaitEndpoints,
}

/// An owner whose UID is known only once it exists in the target.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Owner {
    /// The owner.
    pub resource: Resource,
    /// The owner reference, without its `uid`.
    pub reference: Value,
}

/// A claim whose data moves into a local volume. The claim and its volume keep their names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VolumeCopy {
    /// The claim's namespace.
    pub namespace: String,
    /// The claim's name.
    pub claim: String,
    /// The PersistentVolume's name.
    pub volume: String,
    /// The node that holds or mounts the data, if the source records one.
    pub source_node: Option<String>,
    /// The directory on that node, for a `hostPath` or `local` volume.
    pub source_path: Option<String>,
    /// The node that receives the data.
    pub target_node: String,
    /// The declared size. The data can be larger, because most provisioners of directories enforce no limit.
    pub capacity_bytes: u64,
}

/// Collects findings without duplicates.
#[derive(Default)]
pub(crate) struct Findings(BTreeSet<Finding>);

impl Findings {
    pub(crate) fn add(&mut self, severity: Severity, object: ObjectId, message: impl Into<String>) {
        self.0.insert(Finding { severity, object, message: message.into() });
    }

    pub(crate) fn block(&mut self, object: &Value, message: impl Into<String>) {
        self.add(Severity::Blocker, ObjectId::of(object), message);
    }

    pub(crate) fn fail(&mut self, object: &Value, message: impl Into<String>) {
        self.add(Severity::Failure, ObjectId::of(object), message);
    }

    pub(crate) fn warn(&mut self, object: &Value, message: impl Into<String>) {
        self.add(Severity::Warning, ObjectId::of(object), message);
    }

    pub(crate) fn extend(&mut self, findings: Vec<Finding>) {
        self.0.extend(findings);
    }

    pub(crate) fn into_sorted(self) -> Vec<Finding> {
        self.0.into_iter().collect()
    }
}
