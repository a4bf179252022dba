//! Groups the pods by their topmost owner, and finds how many of them should run.

use std::collections::{BTreeMap, BTreeSet};

use api::kinds::daemon_set::DAEMON_SET;
use api::kinds::pod::is_terminal;
use api::kinds::replica_set::REPLICA_SET;
use api::kinds::stateful_set::STATEFUL_SET;
use api::{condition, meta};
use api_json::Value;
use api_views::{Condition, CronJob, DaemonSet, Job, Pod, ReplicaSet, StatefulSet};
use jiff::Timestamp;

use super::types::{Cause, Layer, WorkloadId};
use crate::View;
use crate::lister::controller_of;
use crate::resource_ext::ResourceExt;
use crate::workload::to_count;

/// Words in the error for a rejected pod, and their meaning. The error itself can quote the pod's environment.
const REJECTIONS: [(&str, &str); 4] = [
    ("quota", "a ResourceQuota rejects them"),
    ("PodSecurity", "they violate the namespace's Pod Security level"),
    ("serviceaccount", "their ServiceAccount does not exist"),
    ("webhook", "an admission webhook rejects them or is unreachable"),
];

/// The conditions of a Job that starts no more pods.
const JOB_ENDINGS: [&str; 4] = ["Complete", "Failed", "SuccessCriteriaMet", "FailureTarget"];

#[derive(Default)]
pub(super) struct Workload {
    /// Null for a bare pod, and for an owner of an unknown kind.
    object: Value,
    pub(super) desired: i64,
    pub(super) min_ready_seconds: i64,
    /// Whether the pods run to completion.
    pub(super) is_batch: bool,
    /// Whether it is normal to have no pod, as for a Job between two attempts.
    pub(super) may_lack_pods: bool,
    /// The pods, except for those that have finished.
    pub(super) pods: Vec<Pod>,
    /// For a CronJob, the newest of its Jobs that have finished.
    last_run: Option<Run>,
}

/// A Job that has finished. Runs are ordered by their start.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Run {
    created: Option<Timestamp>,
    job: String,
    has_failed: bool,
}

impl Workload {
    pub(super) fn has_several_revisions(&self) -> bool {
        let hashes =
            self.pods.iter().map(|pod| pod.label("pod-template-hash").or(pod.label("controller-revision-hash")));
        hashes.collect::<BTreeSet<_>>().len() > 1
    }

    pub(super) fn stuck_rollout(&self, id: &WorkloadId) -> Option<Cause> {
        if self.condition("Progressing")?.reason() != "ProgressDeadlineExceeded" {
            return None;
        }

        let message = "the rollout is stuck: it has exceeded its progress deadline".to_owned();
        Some(Cause::new(Layer::Pod, &id.kind, &id.namespace, &id.name, message))
    }

    /// Reports a CronJob whose last run has failed, unless it is suspended.
    pub(super) fn failed_run(&self, id: &WorkloadId) -> Option<Cause> {
        let run = self.last_run.as_ref().filter(|run| run.has_failed)?;

        // The history limits may have deleted a later Job that succeeded.
        let last_success = self.object["status"]["lastSuccessfulTime"].as_str().and_then(meta::parse_time);
        if CronJob::of(&self.object).spec().suspend() || last_success > run.created {
            return None;
        }

        // The message does not name the Job, so that each further failure is not a new alert.
        let fix = format!("run `kubectl -n {} describe job {}`", id.namespace, run.job);
        Some(
            Cause::new(Layer::Pod, &id.kind, &id.namespace, &id.name, "its last run has failed".to_owned())
                .with_fix(fix),
        )
    }

    pub(super) fn failed_creation(&self, id: &WorkloadId) -> Cause {
        let error = self.condition("ReplicaFailure").map(Condition::message).unwrap_or_default();
        let message = match REJECTIONS.iter().find(|(word, _)| error.contains(word)) {
            Some((_, meaning)) => format!("pods cannot be created, because {meaning}"),
            None => "pods are missing, and are not being created".to_owned(),
        };

        let fix = format!("run `kubectl -n {} events --types Warning`", id.namespace);
        Cause::new(Layer::Pod, &id.kind, &id.namespace, &id.name, message).with_fix(fix)
    }

    fn condition(&self, kind: &str) -> Option<&Condition> {
        condition::of(&self.object, kind).map(Condition::of)
    }

    /// Returns the number of desired pods, once all pods are known.
    fn count_desired(&self) -> i64 {
        let present = self.pods.iter().filter(|pod| !pod.is_being_deleted());

        if meta::is_being_deleted(&self.object) {
            return 0;
        }
        if self.object.is_null() || (self.is_batch && self.desired > 0) {
            return self.desired.max(to_count(present.count()));
        }
        if meta::kind(&self.object) == DAEMON_SET.kind() {
            // The status stops counting a dead node, but the pod stays.
            let nodes: BTreeSet<_> = present.filter_map(|pod| pod.spec().node_name_opt()).collect();
            return self.desired.max(to_count(nodes.len()));
        }
        self.desired
    }
}

pub(super) fn collect(view: &dyn View) -> BTreeMap<WorkloadId, Workload> {
    let mut groups = Groups::default();

    // Owners come before their dependents.
    for deployment in view.deployments().list("") {
        groups.add(deployment.as_value()).desired = deployment.spec().replicas();
    }
    for set in view.list(&REPLICA_SET, "").map(ReplicaSet::from) {
        groups.add_replica_set(&set);
    }
    for set in view.list(&STATEFUL_SET, "").map(StatefulSet::from) {
        let workload = groups.add(set.as_value());
        workload.desired = set.spec().replicas();
        workload.min_ready_seconds = set.spec().min_ready_seconds();
    }
    for set in view.list(&DAEMON_SET, "").map(DaemonSet::from) {
        groups.add(set.as_value()).desired = set.status().desired_number_scheduled();
    }
    for cron_job in view.cron_jobs().list("") {
        groups.add(cron_job.as_value());
    }
    for job in view.jobs().list("") {
        groups.add_job(&job);
    }
    for pod in view.pods().list("") {
        groups.add_pod(pod);
    }

    for workload in groups.workloads.values_mut() {
        workload.desired = workload.count_desired();
    }
    groups.workloads
}

#[derive(Default)]
struct Groups {
    workloads: BTreeMap<WorkloadId, Workload>,
    /// The workload that each controller belongs to, by the controller's UID.
    by_uid: BTreeMap<String, WorkloadId>,
}

impl Groups {
    fn add(&mut self, object: &Value) -> &mut Workload {
        self.attach(object, id_of(object))
    }

    /// Makes a controller part of a workload. The first one stands for the workload.
    fn attach(&mut self, object: &Value, id: WorkloadId) -> &mut Workload {
        self.by_uid.insert(meta::uid(object).to_owned(), id.clone());
        self.workloads.entry(id).or_insert_with(|| Workload { object: object.clone(), ..Workload::default() })
    }

    /// Returns the workload of an object's controller. An owner reference has no effect across namespaces.
    fn owner_of(&self, object: &Value) -> Option<WorkloadId> {
        let owner = self.by_uid.get(controller_of(object)?.uid())?;
        (owner.namespace == meta::namespace(object)).then(|| owner.clone())
    }

    /// Returns whether an object's built-in controller was deleted, so that the object is about to be deleted too.
    fn is_garbage(&self, object: &Value) -> bool {
        let is_built_in =
            controller_of(object).is_some_and(|owner| matches!(owner.api_version(), "apps/v1" | "batch/v1"));
        is_built_in && self.owner_of(object).is_none()
    }

    fn add_replica_set(&mut self, set: &ReplicaSet) {
        if let Some(owner) = self.owner_of(set.as_value()) {
            self.attach(set.as_value(), owner);
        } else if !self.is_garbage(set.as_value()) {
            self.add(set.as_value()).desired = set.spec().replicas();
        }
    }

    /// Adds a Job to its CronJob's workload, or as a workload by itself. A running Job should have at least one pod.
    fn add_job(&mut self, job: &Job) {
        let cron_job = self.owner_of(job.as_value()).filter(|owner| owner.kind == "CronJob");
        let is_scheduled = cron_job.is_some();
        let workload = self.attach(job.as_value(), cron_job.unwrap_or_else(|| id_of(job.as_value())));
        workload.is_batch = true;

        let spec = job.spec();
        let has_ended = JOB_ENDINGS.iter().any(|ending| condition::holds(job.as_value(), ending));
        if has_ended && is_scheduled {
            let run = Run {
                created: meta::parse_time(job.metadata().creation_timestamp()),
                job: job.metadata().name().to_owned(),
                has_failed: ["Failed", "FailureTarget"].iter().any(|ending| condition::holds(job.as_value(), ending)),
            };
            workload.last_run = workload.last_run.take().max(Some(run));
        }

        if has_ended || spec.suspend() || spec.parallelism_opt() == Some(0) {
            return;
        }

        workload.desired = 1;
        workload.may_lack_pods |= job.status().failed() > 0 || !spec.managed_by().is_empty();
    }

    fn add_pod(&mut self, pod: Pod) {
        if self.is_garbage(pod.as_value()) {
            return;
        }

        // The Node owns a static pod.
        let controller = pod.controller_ref().filter(|owner| owner.kind() != "Node");
        let id = self.owner_of(pod.as_value()).unwrap_or_else(|| match controller {
            Some(owner) => {
                WorkloadId { namespace: pod.namespace().into(), kind: owner.kind().into(), name: owner.name().into() }
            }
            None => id_of(pod.as_value()),
        });

        // Nothing replaces a bare pod that should run permanently and was evicted.
        let is_irreplaceable = controller.is_none() && pod.spec().restart_policy() == "Always";
        let workload = self.workloads.entry(id).or_default();
        if is_irreplaceable || !is_terminal(pod.as_value()) {
            workload.pods.push(pod);
        }
    }
}

fn id_of(object: &Value) -> WorkloadId {
    WorkloadId {
        namespace: meta::namespace(object).to_owned(),
        kind: meta::kind(object).to_owned(),
        name: meta::name(object).to_owned(),
    }
}
