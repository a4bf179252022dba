//! Decides which workloads stop in the source, and how their copies wait in the target without pods.

use api::kinds::job;
use api::kinds::read::items;
use api::{condition, meta};
use api_json::{Value, json};
use api_views::{Deployment, StatefulSet};

use crate::draft::Draft;
use crate::model::Resource;
use crate::object::{ObjectId, built_in_kind, images, is_custom, is_history};

/// Parts of the image names of storage drivers, which the source needs to mount the volumes for the last copy.
const STORAGE_IMAGES: &[&str] = &["csi-attacher", "csi-node-driver-registrar", "csi-provisioner"];

/// Keeps a workload from starting pods until the source has stopped.
pub(crate) struct Hold {
    /// A merge patch for the spec with which the workload is created.
    pub(crate) spec: Value,
    /// The status to restore before the hold is lifted.
    pub(crate) status: Option<Value>,
}

/// Returns the hold for a workload. The other kinds of workloads are created only when they may start.
pub(crate) fn hold(original: &Value) -> Option<Hold> {
    match built_in_kind(original) {
        // Without replicas, a rolling update is complete at once, and the partition would lose its old revision.
        "StatefulSet" if is_partitioned(StatefulSet::of(original)) => Some(Hold {
            spec: json!({
                "replicas": 0,
                "revisionHistoryLimit": i32::MAX,
                "updateStrategy": { "type": "OnDelete", "rollingUpdate": null },
            }),
            status: Some(json!({ "currentRevision": StatefulSet::of(original).status().current_revision() })),
        }),
        "Deployment" | "ReplicaSet" | "ReplicationController" | "StatefulSet" => {
            Some(Hold { spec: json!({ "replicas": 0 }), status: None })
        }
        "Job" => Some(Hold {
            spec: json!({ "suspend": true, "ttlSecondsAfterFinished": null }),
            status: job::is_finished(original).then(|| finished_status(original)),
        }),
        _ => None,
    }
}

pub(crate) fn is_finished_job(object: &Value) -> bool {
    built_in_kind(object) == "Job" && job::is_finished(object)
}

/// Returns whether an object is a revision or a finished Job. Neither starts pods by itself.
pub(crate) fn is_record(object: &Value) -> bool {
    is_history(object) || is_finished_job(object)
}

fn is_partitioned(set: &StatefulSet) -> bool {
    let has_two_revisions = set.status().current_revision() != set.status().update_revision();
    has_two_revisions && set.spec().update_strategy().rolling_update().partition() > 0
}

/// Returns a finished Job's status in the form that validation has required since Kubernetes 1.31.
fn finished_status(original: &Value) -> Value {
    let mut conditions = items(original, "/status/conditions").to_vec();
    for (terminal, interim) in [("Complete", "SuccessCriteriaMet"), ("Failed", "FailureTarget")] {
        if let Some(condition) = condition::of(original, terminal)
            && condition::of(original, interim).is_none()
        {
            let mut condition = condition.clone();
            condition["type"] = interim.into();
            conditions.insert(0, condition);
        }
    }

    let mut status = original["status"].clone();
    status["conditions"] = conditions.into();
    crate::object::remove(&mut status, "", &["active", "ready", "terminating", "uncountedTerminatedPods"]);
    status
}

/// Returns the workloads to stop in the source, and reports those that do not continue where they left off.
pub(crate) fn stops(draft: &mut Draft<'_>) -> Vec<Resource> {
    let mut workloads = draft.source.workloads.clone();
    workloads.retain(|workload| draft.moves.contains_key(&ObjectId::of(workload)));
    workloads.retain(|workload| !is_custom(workload) && !is_finished_job(workload));

    // A pod without a controller cannot be stopped, which the assessment reports.
    workloads.retain(|workload| built_in_kind(workload) != "Pod");

    // An operator must stop first, or it would scale its workloads up again.
    workloads.sort_by_key(|workload| meta::controller_of(workload).is_some());

    let mut stops = Vec::new();
    for workload in workloads {
        report_differences(draft, workload);

        match reason_to_keep_running(draft, workload) {
            Some(reason) => draft.findings.warn(workload, format!("will run in both clusters, because {reason}")),
            None => stops.extend(draft.source.resource(workload)),
        }
    }
    stops
}

fn reason_to_keep_running(draft: &Draft<'_>, workload: &Value) -> Option<&'static str> {
    if !draft.includes(meta::namespace(workload)) {
        return Some("the source's other namespaces need it");
    }
    if is_storage_driver(workload) {
        return Some("the source's volumes need it");
    }
    None
}

pub(crate) fn is_storage_driver(workload: &Value) -> bool {
    images(workload).any(|image| STORAGE_IMAGES.iter().any(|part| image.contains(part)))
}

fn report_differences(draft: &mut Draft<'_>, workload: &Value) {
    if built_in_kind(workload) == "Job" {
        draft.findings.warn(workload, "has not finished, and starts again from the beginning");
    }
    if has_outdated_pods(workload) {
        draft.findings.warn(workload, "its rollout is unfinished, and all its pods start with the newest revision");
    }

    let has_operator = meta::controller_of(workload).is_some_and(is_custom)
        || meta::labels(workload).any(|(key, _)| key.ends_with(".toolkit.fluxcd.io/name"))
        || meta::annotation(workload, "argocd.argoproj.io/tracking-id").is_some();
    if has_operator && !draft.options.namespaces.is_empty() {
        let message = "an operator may start it again in the source; pause the operator, or import its namespace too";
        draft.findings.warn(workload, message);
    }
}

fn has_outdated_pods(workload: &Value) -> bool {
    match built_in_kind(workload) {
        "Deployment" => {
            let status = Deployment::of(workload).status();
            status.updated_replicas() < status.replicas()
        }
        "StatefulSet" => {
            let set = StatefulSet::of(workload);
            set.status().updated_replicas() < set.status().replicas() && !is_partitioned(set)
        }
        _ => false,
    }
}
