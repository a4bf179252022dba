//! `pods/eviction`: a deletion that a PodDisruptionBudget can reject. See
//! <https://kubernetes.io/docs/concepts/scheduling-eviction/api-eviction/>.
//!
//! Deleting the pod and decrementing its budget are one transaction, with preconditions on both. Evictions through
//! different nodes therefore never exceed the budget, and a failed eviction is never counted.

use std::sync::Arc;

use api::kinds::pod::{self, Condition, set_condition};
use api::meta;
use api_json::Value;
use store::{Freshness, Guard, View};

use self::budget::{Budget, Verdict};
pub use self::volumes::VOLUME_MOVE_FINALIZER;
use super::binding::success;
use super::commit::{self, Step};
use super::delete;
use crate::admission::webhooks;
use crate::object;
use crate::request::options::{CommitOptions, DeleteOptions, WriteOptions};
use crate::request::{Reply, Request, decode};
use crate::state::ServerState;
use crate::status::ApiError;

mod budget;
mod volumes;

/// The condition set on an evicted pod.
const CONDITION: Condition<'static> = Condition {
    r#type: "DisruptionTarget",
    status: "True",
    reason: "EvictionByEvictionAPI",
    message: "Eviction API: evicting",
    observed_generation: 0,
};

/// Handles an eviction request.
pub(super) async fn handle(shared: &Arc<ServerState>, request: Request) -> Result<Reply, ApiError> {
    let write = WriteOptions::of(&request, "CreateOptions")?;
    let mut eviction = decode::object(&request, write.validation)?;
    let target = &request.target;
    if meta::name(&eviction) != target.name {
        return Err(ApiError::bad_request("name in URL does not match name in Eviction object"));
    }

    decode::check_name_and_namespace(target, &mut eviction)?;
    let unstored = webhooks::Unstored { connects: false, dry_run: write.dry_run };
    let eviction = webhooks::admit_unstored(shared, &request, unstored, eviction).await?;

    let delete_options = eviction.get("deleteOptions").unwrap_or(&Value::Null);
    let mut options = DeleteOptions::read(delete_options, &request.query)?;
    options.dry_run |= write.dry_run;
    let commit_options = CommitOptions { dry_run: options.dry_run, ..write.commit_options() };

    // Preconditions only cover budgets that were read. Catch up first, so that a new budget is not missed.
    let view = shared.storage.read(Freshness::Linearizable).await?;
    let warnings = volumes::check(shared, view, &target.namespace, &target.name, options.dry_run).await?;

    let mut last_budget = None;
    let decided = {
        let decide = |view: &View| step(shared, view, &request, &options, &mut last_budget);
        commit::run(shared, commit_options, || ApiError::contended(&target.kind, &target.name), None, decide).await
    };

    match (decided, last_budget) {
        (Ok(_), _) => Ok(success().warn(warnings)),
        // Contention on the budget, or on a pod that is becoming ready. The client can only retry.
        (Err(error), Some(budget)) if is_contended(&error, &options) => Err(budget::busy(&budget)),
        (Err(error), _) => Err(error),
    }
}

/// Returns whether the error was caused by concurrent writes rather than by the client's precondition.
fn is_contended(error: &ApiError, options: &DeleteOptions) -> bool {
    error.code() == 409 && options.version.is_none() && error.retry_after.is_some()
}

/// Decides the write for one attempt, and stores the name of the budget that it read in `last_budget`.
fn step(
    shared: &ServerState,
    view: &View,
    request: &Request,
    options: &DeleteOptions,
    last_budget: &mut Option<String>,
) -> Result<Step, ApiError> {
    let target = &request.target;
    let key = object::key(&target.kind, &target.namespace, &target.name);
    let record = view.get(&key).ok_or_else(|| ApiError::not_found(&target.kind, &target.name))?;
    let evicted = object::decode(record);

    let budget = if is_exempt(&evicted) { None } else { Budget::of(view, &evicted)? };
    *last_budget = budget.as_ref().map(|budget| budget.name().to_owned());
    let verdict = match &budget {
        Some(budget) => budget.verdict(&evicted, request.now)?,
        None => Verdict::Free,
    };

    let mut step =
        delete::step(shared, view, request, options, record, |pod| set_condition(pod, CONDITION, request.now))?;
    // The budget changes in the same transaction, so two evictions cannot use the same allowance.
    if let (Step::Write(write), Some(budget), Verdict::Consumes(changed)) = (&mut step, &budget, verdict) {
        write.guards.push(Guard::Unchanged(Arc::clone(&budget.record.key), budget.record.modified));
        write.ops.push(budget::put(&budget.record, &changed));
    }
    Ok(step)
}

/// Returns whether budgets do not apply, because the pod is pending, finished or already terminating.
fn is_exempt(evicted: &Value) -> bool {
    let phase = evicted.pointer("/status/phase").and_then(Value::as_str);
    phase == Some("Pending") || pod::is_terminal(evicted) || meta::is_being_deleted(evicted)
}
