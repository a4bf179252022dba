//! Creates a Job's pods and deletes excess ones.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/job/#parallel-jobs>,
//! <https://kubernetes.io/docs/concepts/workloads/controllers/job/#pod-replacement-policy>.

use std::collections::{BTreeMap, BTreeSet};

use api::kinds::job::{INDEX, INDEX_FAILURES, INDEX_IGNORED};
use api::kinds::pod::POD;
use api::kinds::read::child;
use api::meta;
use api_json::json;
use api_views::{Container, EnvVar, Pod, PodTemplateSpec};
use jiff::Timestamp;

use super::backoff::IndexFailures;
use super::state::{JobState, index_of};
use super::{BURST, NAME, TRACKING, backoff, is_tracked, remove_finalizer};
use crate::replica_set::rank;
use crate::resource_ext::ResourceExt;
use crate::workload::{PendingEvent, fresh_name_from, pod_of, strip_generated_suffix};
use crate::{Action, Plan, View};

/// The environment variable that holds the completion index.
const INDEX_ENV: &str = "JOB_COMPLETION_INDEX";

/// The maximum length of a pod name before its generated suffix.
const STEM_BYTES: usize = 58;

/// The place of a new pod in an Indexed Job.
#[derive(Clone, Copy)]
struct Completion<'a> {
    index: i64,
    /// The failed pod whose failure counts it inherits.
    replaces: Option<&'a Pod>,
}

/// Creates or deletes pods to approach the desired number.
pub(super) fn manage(view: &dyn View, state: &JobState<'_>) -> Plan {
    if state.job.spec().suspend() {
        let batch = state.active.iter().take(BURST);
        return Plan { actions: batch.flat_map(|pod| delete_uncounted(state, pod)).collect(), wake_at: None };
    }

    let desired = desired_active(state);
    let surplus = surplus(state, desired);
    if !surplus.is_empty() {
        let batch = surplus.iter().take(BURST);
        return Plan { actions: batch.flat_map(|pod| delete_uncounted(state, pod)).collect(), wake_at: None };
    }

    let terminating = if state.only_failed { state.terminating().count() } else { 0 };
    match desired.saturating_sub(terminating + state.active.len()) {
        0 => Plan::default(),
        missing => create(view, state, missing),
    }
}

/// Returns how many pods should be active now.
fn desired_active(state: &JobState<'_>) -> usize {
    let parallelism = usize::try_from(state.job.spec().parallelism()).unwrap_or_default();
    match state.completions {
        // In a work queue, one success means that the queue is empty. The other pods finish, but none is added.
        None if state.succeeded > 0 => state.active.len(),
        None => parallelism,
        Some(completions) => usize::try_from(completions - state.succeeded).unwrap_or_default().min(parallelism),
    }
}

/// Returns the excess pods: those with an invalid or duplicate index, and those above the desired number.
fn surplus<'a>(state: &JobState<'a>, desired: usize) -> Vec<&'a Pod> {
    let ranked = rank::ranked(&state.active, &[], state.now);

    let mut used_indexes = BTreeSet::new();
    // Pods are ranked in deletion order, so the last pod of each index stays.
    let stays = |pod: &&Pod| state.has_valid_index(pod) && (!state.indexed || used_indexes.insert(index_of(pod)));
    let (valid, mut surplus): (Vec<&Pod>, Vec<&Pod>) = ranked.into_iter().rev().partition(stays);

    let above_desired = state.active.len().saturating_sub(desired + surplus.len());
    surplus.extend(valid.into_iter().rev().take(above_desired));
    surplus
}

/// Deletes a pod without counting it, by removing its finalizer first.
fn delete_uncounted(state: &JobState<'_>, pod: &Pod) -> Vec<Action> {
    let event = PendingEvent::normal("SuccessfulDelete", format!("Deleted pod: {}", pod.name()));
    let event = event.record(state.job, NAME);

    if is_tracked(pod) {
        return vec![remove_finalizer(pod).then(delete(pod)), event];
    }
    vec![delete(pod).then(event)]
}

fn delete(pod: &Pod) -> Action {
    Action::delete(&POD, pod.as_value())
}

/// Deletes the active pods of a Job that is finishing. They count as failed only if the Job has failed.
pub(super) fn stop(state: &JobState<'_>, has_failed: bool) -> Vec<Action> {
    if !has_failed {
        return state.active.iter().take(BURST).flat_map(|pod| delete_uncounted(state, pod)).collect();
    }

    let stop_pod = |pod: &&Pod| {
        let event = PendingEvent::normal("SuccessfulDelete", format!("Deleted pod: {}", pod.name()));
        delete(pod).then(event.record(state.job, NAME))
    };
    state.active.iter().take(BURST).map(stop_pod).collect()
}

/// Creates one batch of the `missing` pods, or waits until the backoff has ended.
fn create(view: &dyn View, state: &JobState<'_>, missing: usize) -> Plan {
    let create_error = view.failure().map(|why| strip_generated_suffix(why, state.job.as_value()));
    let mut actions = Vec::new();
    if let Some(why) = &create_error {
        let event = PendingEvent::warning("FailedCreate", format!("Error creating: {why}"));
        actions.push(event.record(state.job, NAME));
    }

    let batch = batch(state, missing, create_error.is_some());
    if state.failed_indexes.is_some() {
        return create_per_index(view, state, batch, actions);
    }

    if let Some(until) = backoff::RecentFailures::of(state).backoff_end(view).filter(|until| *until > state.now) {
        return Plan { actions, wake_at: Some(until) };
    }

    if state.indexed {
        for (position, index) in open_indexes(state).into_iter().take(batch).enumerate() {
            actions.push(create_pod(view, state, position, Some(Completion { index, replaces: None })));
        }
    } else {
        actions.extend((0..batch).map(|position| create_pod(view, state, position, None)));
    }
    Plan { actions, wake_at: (batch < missing).then_some(state.now) }
}

/// Creates pods for a Job with `backoffLimitPerIndex`, where each index has its own backoff.
fn create_per_index(view: &dyn View, state: &JobState<'_>, batch: usize, mut actions: Vec<Action>) -> Plan {
    let replaced = replaced(state);
    let backoff_end = |index: &i64| replaced.get(index).map_or(Timestamp::MIN, |pod| backoff::until_for(view, pod));
    let (ready, waiting): (Vec<i64>, Vec<i64>) =
        open_indexes(state).into_iter().partition(|index| backoff_end(index) <= state.now);

    for (position, &index) in ready.iter().take(batch).enumerate() {
        let completion = Completion { index, replaces: replaced.get(&index).copied() };
        actions.push(create_pod(view, state, position, Some(completion)));
    }

    let wake_at = if ready.len() > batch { Some(state.now) } else { waiting.iter().map(backoff_end).min() };
    Plan { actions, wake_at }
}

/// Returns the slow-start batch size. It doubles each run, and is one after a failed creation.
fn batch(state: &JobState<'_>, missing: usize, failed: bool) -> usize {
    let started = state.active.len() + usize::try_from(state.succeeded).unwrap_or_default();
    missing.min(if failed { 1 } else { started + 1 }).min(BURST)
}

/// Returns the indexes that have no pod and have neither completed nor failed.
fn open_indexes(state: &JobState<'_>) -> Vec<i64> {
    let terminating = state.only_failed.then(|| state.terminating()).into_iter().flatten();
    let occupying = state.active.iter().copied().chain(terminating);

    let mut taken = state.done.with(occupying.filter_map(index_of));
    if let Some(failed) = &state.failed_indexes {
        taken = taken.union(failed);
    }
    taken.missing(state.completions.unwrap_or_default()).take(BURST).collect()
}

/// Returns the failed pod to replace for each index. That pod is retained until its replacement carries its failure
/// count.
pub(super) fn replaced<'a>(state: &JobState<'a>) -> BTreeMap<i64, &'a Pod> {
    let mut last: BTreeMap<i64, &Pod> = BTreeMap::new();
    let Some(failed_indexes) = &state.failed_indexes else { return last };
    let running: BTreeSet<Option<i64>> = state.active.iter().map(|pod| index_of(pod)).collect();

    let failed =
        state.pods.iter().copied().filter(|pod| is_tracked(pod) && state.has_valid_index(pod) && state.is_failed(pod));
    for pod in failed {
        let Some(index) = index_of(pod) else { continue };
        if state.done.has(index) || failed_indexes.has(index) || running.contains(&Some(index)) {
            continue;
        }

        let order = |pod: &Pod| (IndexFailures::before(pod).total(), backoff::finished(pod));
        if last.get(&index).is_none_or(|latest| order(latest) <= order(pod)) {
            last.insert(index, pod);
        }
    }
    last
}

/// Creates the pod at this position of a batch.
fn create_pod(view: &dyn View, state: &JobState<'_>, position: usize, completion: Option<Completion<'_>>) -> Action {
    let mut template = state.job.spec().template().clone();
    if let Some(completion) = completion {
        set_index(state, &mut template, completion);
    }

    let job = state.job.name();
    let end = match completion {
        Some(Completion { index, .. }) => format!("-{index}-"),
        None => "-".to_owned(),
    };

    // Truncate the Job's name, so that the index stays in the pod's name.
    let start: String = job.chars().take(STEM_BYTES - end.len()).collect();
    let stem = format!("{start}{end}");
    let name = fresh_name_from(view, &POD, state.job.as_value(), &stem, position);

    let event = PendingEvent::normal("SuccessfulCreate", format!("Created pod: {name}"));
    let mut action = pod_of(state.job.as_value(), &template, name);
    if let Action::Create { object, .. } = &mut action {
        meta::set_generate_name(object, stem);
        let others = meta::finalizers(template.as_value()).filter(|finalizer| *finalizer != TRACKING);
        object["metadata"]["finalizers"] = others.chain([TRACKING]).collect();
    }
    action.then(event.record(state.job, NAME))
}

/// Sets the completion index in the pod's environment, hostname, labels and annotations.
fn set_index(state: &JobState<'_>, template: &mut PodTemplateSpec, Completion { index, replaces }: Completion<'_>) {
    let spec = template.spec_mut();
    spec.init_containers_mut().iter_mut().for_each(add_index_env);
    spec.containers_mut().iter_mut().for_each(add_index_env);
    spec.as_value_mut()["hostname"] = format!("{}-{index}", state.job.name()).into();

    if child(template.as_value_mut(), "metadata").is_none() {
        return;
    }
    let metadata = template.metadata_mut().as_value_mut();
    if let Some(labels) = child(metadata, "labels") {
        labels.insert(INDEX, index.to_string().into());
    }
    let Some(annotations) = child(metadata, "annotations") else { return };
    annotations.insert(INDEX, index.to_string().into());

    if state.failed_indexes.is_none() {
        return;
    }

    let mut failures = replaces.map(IndexFailures::before).unwrap_or_default();
    match replaces {
        Some(pod) if state.counts(pod) => failures.counted += 1,
        Some(_) => failures.ignored += 1,
        None => {}
    }

    annotations.insert(INDEX_FAILURES, failures.counted.to_string().into());
    if failures.ignored > 0 {
        annotations.insert(INDEX_IGNORED, failures.ignored.to_string().into());
    }
}

/// Adds the index variable, unless the container defines it.
fn add_index_env(container: &mut Container) {
    let Some(container) = container.as_value_mut().as_object_mut() else { return };
    let Some(list) = container.entry("env").or_insert_with(|| json!([])).as_array_mut() else { return };

    if list.iter().all(|variable| EnvVar::of(variable).name() != INDEX_ENV) {
        let path = format!("metadata.labels['{INDEX}']");
        list.push(json!({ "name": INDEX_ENV, "valueFrom": { "fieldRef": { "apiVersion": "v1", "fieldPath": path } } }));
    }
}
