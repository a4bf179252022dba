//! Creates a Job's pods and deletes excess ones.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/job/#parallel-jobs>,
//! <https://kubernetes.io/docs/concepts/workloads/controllers/job/#pod-replacement-policy>.

use std::collections::{BTreeMap, BTreeSet};

use api::kinds::job::{INDEX, INDEX_FAILURES, INDEX_IGNORED};
use api::kinds::pod::POD;
use api::kinds::read::child;
use api::meta;
use api_json::{Value, json};
use api_views::Pod;
use jiff::Timestamp;

use super::state::{JobState, index_of};
use super::{BURST, NAME, TRACKING, backoff, is_tracked, remove_finalizer};
use crate::replica_set::rank;
use crate::workload::{PendingEvent, fresh_name_from, pod_of, strip_generated_suffix};
use crate::{Action, Plan, Preconditions, Target, View};

/// The environment variable that holds the completion index.
const INDEX_ENV: &str = "JOB_COMPLETION_INDEX";

/// The maximum length of a pod name before its generated suffix.
const STEM_BYTES: usize = 58;

/// Creates or deletes pods to approach the desired number.
pub(super) fn manage(view: &dyn View, state: &JobState<'_>) -> Plan {
    if state.job.spec().suspend() {
        let all = state.active.iter().take(BURST);
        return Plan { actions: all.flat_map(|pod| delete_uncounted(state, pod)).collect(), wake_at: None };
    }
    let desired = desired_active(state);
    let surplus = surplus(state, desired);
    if !surplus.is_empty() {
        let some = surplus.iter().take(BURST);
        return Plan { actions: some.flat_map(|pod| delete_uncounted(state, pod)).collect(), wake_at: None };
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
    let (stay, mut go): (Vec<&Pod>, Vec<&Pod>) = ranked.into_iter().rev().partition(stays);
    let more = state.active.len().saturating_sub(desired + go.len());
    go.extend(stay.into_iter().rev().take(more));
    go
}

/// Deletes a pod without counting it, by removing its finalizer first.
fn delete_uncounted(state: &JobState<'_>, pod: &Pod) -> Vec<Action> {
    let event = PendingEvent::normal("SuccessfulDelete", format!("Deleted pod: {}", meta::name(pod)));
    let event = event.record(state.job, NAME);
    if is_tracked(pod) {
        return vec![remove_finalizer(pod).then(delete(pod)), event];
    }
    vec![delete(pod).then(event)]
}

fn delete(pod: &Pod) -> Action {
    Action::Delete { target: Target::of(&POD, pod), only: Preconditions::uid(pod), propagation: None }
}

/// Deletes the active pods of a Job that is finishing.
pub(super) fn stop(state: &JobState<'_>) -> Vec<Action> {
    let one = |pod: &&Pod| {
        let event = PendingEvent::normal("SuccessfulDelete", format!("Deleted pod: {}", meta::name(pod)));
        delete(pod).then(event.record(state.job, NAME))
    };
    state.active.iter().take(BURST).map(one).collect()
}

fn create(view: &dyn View, state: &JobState<'_>, missing: usize) -> Plan {
    let create_error = view.failure().map(|why| strip_generated_suffix(why, state.job));
    let mut actions = Vec::new();
    if let Some(why) = &create_error {
        let event = PendingEvent::warning("FailedCreate", format!("Error creating: {why}"));
        actions.push(event.record(state.job, NAME));
    }
    let batch = batch(state, missing, create_error.is_some());
    let wake_at = (batch < missing).then_some(state.now);
    if state.failed_indexes.is_some() {
        return create_per_index(view, state, batch, actions);
    }
    if let Some(until) = backoff::RecentFailures::of(state).backoff_end(view).filter(|until| *until > state.now) {
        return Plan { actions, wake_at: Some(until) };
    }
    if state.indexed {
        let open = open_indexes(state).into_iter().take(batch).enumerate();
        actions.extend(open.map(|(at, index)| pod(view, state, at, Some((index, None)))));
    } else {
        actions.extend((0..batch).map(|at| pod(view, state, at, None)));
    }
    Plan { actions, wake_at }
}

/// Creates pods for a Job with `backoffLimitPerIndex`, where each index has its own backoff.
fn create_per_index(view: &dyn View, state: &JobState<'_>, batch: usize, mut actions: Vec<Action>) -> Plan {
    let replaced = replaced(state);
    let until = |index: &i64| replaced.get(index).map_or(Timestamp::MIN, |pod| backoff::until_for(view, pod));
    let open: Vec<i64> = open_indexes(state).into_iter().take(BURST).collect();
    let (ready, waiting): (Vec<i64>, Vec<i64>) = open.into_iter().partition(|index| until(index) <= state.now);
    let some = ready.iter().take(batch).enumerate();
    actions.extend(some.map(|(at, index)| pod(view, state, at, Some((*index, replaced.get(index).copied())))));
    let more = (ready.len() > batch).then_some(state.now);
    Plan { actions, wake_at: more.or_else(|| waiting.iter().map(until).min()) }
}

/// Returns the slow-start batch size. It doubles each run, and is one after a failed creation.
fn batch(state: &JobState<'_>, missing: usize, failed: bool) -> usize {
    let there = state.active.len() + usize::try_from(state.succeeded).unwrap_or_default();
    missing.min(if failed { 1 } else { there + 1 }).min(BURST)
}

/// Returns the indexes that have no pod and have neither completed nor failed.
fn open_indexes(state: &JobState<'_>) -> Vec<i64> {
    let running = state.active.iter().copied().filter_map(index_of);
    let terminating = state.terminating().filter(|_| state.only_failed).filter_map(index_of);
    let taken = state.done.with(running.chain(terminating));
    let taken = state.failed_indexes.as_ref().map_or_else(|| taken.clone(), |lost| taken.union(lost));
    taken.missing(state.completions.unwrap_or_default()).take(BURST).collect()
}

/// Returns the failed pod to replace for each index. That pod is retained until its replacement carries its failure
/// count.
pub(super) fn replaced<'a>(state: &JobState<'a>) -> BTreeMap<i64, &'a Pod> {
    let mut last: BTreeMap<i64, &Pod> = BTreeMap::new();
    let Some(lost) = &state.failed_indexes else { return last };
    let running: BTreeSet<Option<i64>> = state.active.iter().map(|pod| index_of(pod)).collect();
    let failed =
        state.pods.iter().copied().filter(|pod| is_tracked(pod) && state.has_valid_index(pod) && state.is_failed(pod));
    for pod in failed {
        let Some(index) = index_of(pod) else { continue };
        if state.done.has(index) || lost.has(index) || running.contains(&Some(index)) {
            continue;
        }
        let order = |pod: &Pod| {
            let (counted, ignored) = backoff::failures(pod);
            (counted + ignored, backoff::finished(pod))
        };
        if last.get(&index).is_none_or(|before| order(before) <= order(pod)) {
            last.insert(index, pod);
        }
    }
    last
}

/// Creates one pod. For an Indexed Job, `index` holds its index and the pod it replaces, if any.
fn pod(view: &dyn View, state: &JobState<'_>, at: usize, index: Option<(i64, Option<&Pod>)>) -> Action {
    let mut template = state.job.spec().template().to_value();
    if let Some((index, before)) = index {
        set_index(state, &mut template, index, before);
    }
    let job = meta::name(state.job);
    let end = index.map_or_else(|| "-".to_owned(), |(index, _)| format!("-{index}-"));
    let start: String = job.chars().take(STEM_BYTES - end.len()).collect();
    let stem = format!("{start}{end}");
    let name = fresh_name_from(view, &POD, state.job, &stem, at);
    let event = PendingEvent::normal("SuccessfulCreate", format!("Created pod: {name}"));
    let mut action = pod_of(state.job, &template, name);
    if let Action::Create { object, .. } = &mut action {
        meta::set_generate_name(object, stem);
        let others: Vec<&str> = meta::finalizers(&template).filter(|one| *one != TRACKING).collect();
        object["metadata"]["finalizers"] = others.into_iter().chain([TRACKING]).collect();
    }
    action.then(event.record(state.job, NAME))
}

/// Sets the completion index in the pod's environment, hostname, labels and annotations.
fn set_index(state: &JobState<'_>, template: &mut Value, index: i64, before: Option<&Pod>) {
    for list in ["/spec/initContainers", "/spec/containers"] {
        let containers = template.pointer_mut(list).and_then(Value::as_array_mut);
        containers.into_iter().flatten().for_each(add_index_env);
    }
    template["spec"]["hostname"] = format!("{}-{index}", meta::name(state.job)).into();
    if child(template, "metadata").is_none() {
        return;
    }
    let metadata = &mut template["metadata"];
    if let Some(labels) = child(metadata, "labels") {
        labels.insert(INDEX, index.to_string().into());
    }
    let Some(annotations) = child(metadata, "annotations") else { return };
    annotations.insert(INDEX, index.to_string().into());
    if state.failed_indexes.is_none() {
        return;
    }
    let (mut counted, mut ignored) = before.map_or((0, 0), backoff::failures);
    if let Some(pod) = before {
        let counts = i64::from(state.counts(pod));
        counted += counts;
        ignored += 1 - counts;
    }
    annotations.insert(INDEX_FAILURES, counted.to_string().into());
    if ignored > 0 {
        annotations.insert(INDEX_IGNORED, ignored.to_string().into());
    }
}

/// Adds the index variable, unless the container defines it.
fn add_index_env(container: &mut Value) {
    let Some(container) = container.as_object_mut() else { return };
    let Some(list) = container.entry("env").or_insert_with(|| json!([])).as_array_mut() else { return };
    if list.iter().all(|one| one["name"] != INDEX_ENV) {
        let path = format!("metadata.labels['{INDEX}']");
        list.push(json!({ "name": INDEX_ENV, "valueFrom": { "fieldRef": { "apiVersion": "v1", "fieldPath": path } } }));
    }
}
