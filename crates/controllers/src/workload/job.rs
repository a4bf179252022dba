//! The Job controller: runs pods until enough have succeeded or too many have failed.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/job/>.
//!
//! Each finished pod is counted exactly once, even across crashes (`tracking`). A finalizer holds the pod until its UID
//! or index is in the status. Only after the finalizer is removed does a single write drop the UID and increment the
//! counter. Every step depends only on stored state, so a new leader can resume at any point. Likewise, a Job gets its
//! interim condition before its pods are released, and its terminal condition once they are gone.
//!
//! The other submodules are `state` (the Job and its pods), `verdict` (whether it has finished), `policy` (failure and
//! success policies), `backoff` and `pods` (creation and deletion). Jobs managed by another controller are ignored.

use api::kinds::OWNER_INDEX;
use api::kinds::job::{JOB, MANAGER, TRACKING, is_finished};
use api::kinds::pod::POD;
use api::kinds::workload::selector;
use api::meta;
use api_json::{Value, json};
use api_views::{Job, OwnerReference, Pod};
use jiff::Timestamp;

use crate::resource_ext::ResourceExt;
use crate::workload::adoption::{creates_objects, selected_orphans};
use crate::workload::{adopt, controlled, labels, release, sooner};
use crate::{Action, Change, Controller, Key, Kinds, Patch, Plan, Preconditions, Target, View, Watch, change};

mod backoff;
mod pods;
mod policy;
mod state;
#[cfg(test)]
mod tests;
mod tracking;
mod verdict;

use state::JobState;

/// The Job controller.
pub const CONTROLLER: Controller = Controller {
    name: NAME,
    account: NAME,
    watches: &[Watch { kinds: Kinds::One(&JOB), keys: of_jobs }, Watch { kinds: Kinds::One(&POD), keys: of_pods }],
    on_cluster_change: change::ignore_cluster,
    reconcile,
};

const NAME: &str = "job-controller";

/// The key prefix for a pod that may be orphaned. No object name can start with it.
const ORPHAN: &str = "orphan/";

/// The maximum number of pods released, adopted or deleted per run.
const BURST: usize = 500;

/// Enqueues the Job. If it was removed, also enqueues its pods that still have the tracking finalizer.
fn of_jobs(change: &dyn Change, keys: &mut Vec<Key>) {
    keys.push(Key::new(change.namespace(), change.name()));

    if change.removed()
        && let Some(job) = change.before_as::<Job>()
    {
        for pod in change.indexed::<Pod>(OWNER_INDEX, job.uid()) {
            if is_tracked(&pod) && is_of(&pod, job.uid()) {
                keys.push(orphan_key(change.namespace(), pod.name()));
            }
        }
    }
}

/// Enqueues the pod's old and new Job, and the pod itself if it may be orphaned.
fn of_pods(change: &dyn Change, keys: &mut Vec<Key>) {
    let old = change.before_as::<Pod>();
    let new = change.after_as::<Pod>();
    for pod in [&old, &new].into_iter().flatten() {
        keys.extend(owner(pod).map(|owner| Key::new(change.namespace(), owner.name())));
    }

    let Some(pod) = new else { return };
    let was_offered = |old: &Pod| labels(old.as_value()) == labels(pod.as_value()) && old.controller_ref().is_none();
    let is_adoptable =
        pod.controller_ref().is_none() && !old.as_ref().is_some_and(was_offered) && !labels(pod.as_value()).is_empty();
    let may_be_orphan = api::kinds::pod::is_terminal(pod.as_value()) || pod.is_being_deleted() || old.is_none();
    if is_adoptable || (is_tracked(&pod) && may_be_orphan) {
        keys.push(orphan_key(change.namespace(), change.name()));
    }
}

fn orphan_key(namespace: &str, name: &str) -> Key {
    Key::new(namespace, format!("{ORPHAN}{name}"))
}

/// Returns the pod's controller reference if it is a Job.
fn owner(pod: &Pod) -> Option<&OwnerReference> {
    let is_job = |owner: &&OwnerReference| owner.kind() == JOB.kind() && owner.api_version() == JOB.api_version();
    pod.controller_ref().filter(is_job)
}

fn is_of(pod: &Pod, uid: &str) -> bool {
    owner(pod).is_some_and(|owner| owner.uid() == uid)
}

/// Returns whether the pod has the tracking finalizer.
fn is_tracked(pod: &Pod) -> bool {
    meta::finalizers(pod.as_value()).any(|finalizer| finalizer == TRACKING)
}

/// Returns whether another controller manages the Job.
fn is_foreign(job: &Job) -> bool {
    let manager = job.spec().managed_by();
    !manager.is_empty() && manager != MANAGER
}

fn reconcile(view: &dyn View, key: &Key, now: Timestamp) -> Plan {
    if let Some(pod) = key.name.strip_prefix(ORPHAN) {
        let pod = view.pods().get(&key.namespace, pod);
        return Plan { actions: pod.and_then(|pod| sync_orphan(view, &pod)).into_iter().collect(), wake_at: None };
    }

    let job = view.jobs().get(&key.namespace, &key.name).filter(|job| !is_foreign(job) && !is_finished(job.as_value()));
    job.map(|job| sync_job(view, &job, now)).unwrap_or_default()
}

/// Removes the finalizer of a pod whose Job is deleted or finished. Lets a matching Job adopt a pod without a
/// controller.
fn sync_orphan(view: &dyn View, pod: &Pod) -> Option<Action> {
    let namespace = pod.namespace();
    if pod.controller_ref().is_none() {
        let is_adopter = |job: &Job| can_adopt(job, pod) && !is_finished(job.as_value()) && !is_foreign(job);
        if !pod.is_being_deleted()
            && let Some(job) = view.jobs().list(namespace).find(is_adopter)
        {
            return Some(adopt_pod(pod, &job));
        }
        return is_tracked(pod).then(|| remove_finalizer(pod));
    }

    let owner = owner(pod)?;
    if !is_tracked(pod) {
        return None;
    }

    let job = view.jobs().get(namespace, owner.name()).filter(|job| job.uid() == owner.uid());
    if job.is_some_and(|job| is_foreign(&job) || !is_finished(job.as_value())) {
        return None;
    }
    Some(remove_finalizer(pod))
}

/// Returns whether the Job selects the pod and can adopt it.
fn can_adopt(job: &Job, pod: &Pod) -> bool {
    !job.is_being_deleted() && selector(job.as_value()).matches(&labels(pod.as_value()))
}

/// Adopts a pod and adds the tracking finalizer.
fn adopt_pod(pod: &Pod, job: &Job) -> Action {
    let mut action = adopt(&POD, pod.as_value(), job.as_value());
    if let Action::Patch { patch: Patch::Merge(patch), .. } = &mut action {
        let others = meta::finalizers(pod.as_value()).filter(|finalizer| *finalizer != TRACKING);
        patch["metadata"]["finalizers"] = others.chain([TRACKING]).collect();
    }
    action
}

/// Removes the tracking finalizer.
fn remove_finalizer(pod: &Pod) -> Action {
    let others: Vec<Value> =
        meta::finalizers(pod.as_value()).filter(|finalizer| *finalizer != TRACKING).map(Value::from).collect();
    let others = if others.is_empty() { Value::Null } else { others.into() };
    let patch = Patch::Merge(json!({ "metadata": { "finalizers": others } }));
    Action::Patch {
        target: Target::of(&POD, pod.as_value()),
        part: "",
        patch,
        only: Preconditions::unchanged(pod.as_value()),
    }
}

/// Releases and adopts pods. The Job is reconciled only once the set of its pods is settled.
fn sync_job(view: &dyn View, job: &Job, now: Timestamp) -> Plan {
    let pods = controlled::<Pod>(view, job.as_value());
    if job.is_being_deleted() {
        return sync_pods(view, job, &pods, now);
    }

    let pod_selector = selector(job.as_value());
    let mismatched = pods.iter().filter(|pod| !pod_selector.matches(&labels(pod.as_value())));
    let releases: Vec<Action> =
        mismatched.take(BURST).map(|pod| release(&POD, pod.as_value(), job.as_value())).collect();
    if !releases.is_empty() {
        return Plan { actions: releases, wake_at: None };
    }

    let plan = sync_pods(view, job, &pods, now);
    if !is_new(job) && !creates_objects(&plan) {
        return plan;
    }

    let orphans = selected_orphans(view, &POD, job.as_value());
    let adoptions: Vec<Action> = orphans.iter().take(BURST).map(|pod| adopt_pod(Pod::of(pod), job)).collect();
    if adoptions.is_empty() { plan } else { Plan { actions: adoptions, wake_at: None } }
}

/// Returns whether the Job has never been reconciled. Every status write sets `ready`.
fn is_new(job: &Job) -> bool {
    job.status().ready_opt().is_none()
}

/// Plans a run for a Job whose set of pods is settled: creates or deletes pods, writes the status, and releases the
/// pods that it has recorded.
fn sync_pods(view: &dyn View, job: &Job, owned: &[Pod], now: Timestamp) -> Plan {
    let state = JobState::of(view, job, owned, now);
    let verdict = verdict::of(&state);

    let mut actions = Vec::new();
    let mut wake_at = if verdict.is_none() { verdict::deadline(&state) } else { None };

    // While a verdict is not stored yet, pods are neither created nor deleted: the status write may still fail.
    match &verdict {
        Some(verdict) if verdict.stored => actions.extend(pods::stop(&state, verdict.failed)),
        None if !job.is_being_deleted() => {
            let managed = pods::manage(view, &state);
            actions.extend(managed.actions);
            wake_at = sooner(wake_at, managed.wake_at);
        }
        _ => {}
    }

    let suspended = job.spec().suspend();
    actions.extend(tracking::status_actions(&state, verdict.as_ref(), suspended));
    actions.extend(tracking::release_actions(&state, verdict.as_ref()));
    Plan { actions, wake_at }
}
