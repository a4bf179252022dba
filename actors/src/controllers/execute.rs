//! Executes plans through the API pipeline, so that authorization, admission and field ownership apply to every write.

use api::kinds::secret::SECRET;
use api::meta;
use api_client::events::{self, Recorder};
use api_json::{Value, json};
use apiserver::client::PatchType;
use apiserver::{ApiError, Client};
use controllers::{Action, Event, Patch, Preconditions, Propagation, Target};
use futures::future::join_all;
use futures::{StreamExt, stream};
use http::StatusCode;
use node_base::handles::LocalApi;
use volume_manager::removal::VolumeRemover;

/// Concurrent writes per plan. They share commits but leave capacity for other writers.
const CONCURRENCY: usize = 16;

/// A failed action.
#[derive(Debug, thiserror::Error)]
#[error("{what}: {source}")]
pub(super) struct Failure {
    what: String,
    /// Whether the action creates or deletes an object or volume data.
    is_create_or_delete: bool,
    source: ApiError,
}

impl Failure {
    /// Returns whether the write may still take effect.
    pub(super) fn is_unknown(&self) -> bool {
        self.source.code() >= StatusCode::INTERNAL_SERVER_ERROR.as_u16()
    }

    /// Returns whether the object changed since the plan was made, so that a new plan should be made right away.
    pub(super) fn is_conflict(&self) -> bool {
        self.source.code() == StatusCode::CONFLICT
    }

    /// Returns the API error message if the action was a create or delete.
    pub(super) fn rejection(&self) -> Option<String> {
        self.is_create_or_delete.then(|| self.source.to_string())
    }
}

/// The client and event recorder with which actions are executed.
#[derive(Clone, Copy)]
pub(super) struct Executor<'a> {
    pub(super) api: &'a LocalApi,
    pub(super) volume_remover: &'a VolumeRemover,
    pub(super) client: &'a Client,
    pub(super) events: &'a Recorder,
}

/// Executes all actions.
///
/// # Errors
/// Returns one failure. An unknown outcome has the highest priority and a conflict the lowest.
pub(super) async fn all(executor: Executor<'_>, actions: Vec<Action>) -> Result<(), Failure> {
    // One failure does not cancel the other writes, because a cancelled write would have an unknown outcome.
    let pending = stream::iter(actions).map(|action| with_follow_up(executor, action));
    let results: Vec<Result<(), Failure>> = pending.buffer_unordered(CONCURRENCY).collect().await;

    let failures = results.into_iter().filter_map(Result::err);
    failures.max_by_key(|failure| (failure.is_unknown(), !failure.is_conflict())).map_or(Ok(()), Err)
}

/// Executes one action and its follow-up action.
async fn with_follow_up(executor: Executor<'_>, action: Action) -> Result<(), Failure> {
    let (first, second) = action.split();
    single(executor, first).await?;
    match second {
        Some(second) => single(executor, second).await,
        None => Ok(()),
    }
}

/// Executes one action that has no follow-up. Creating an object that exists, or deleting one that does not, succeeds.
async fn single(executor: Executor<'_>, action: Action) -> Result<(), Failure> {
    let client = executor.client;
    let what = describe(&action);
    let is_create_or_delete = matches!(
        action,
        Action::Create { .. } | Action::Delete { .. } | Action::DeleteAggregated { .. } | Action::RemoveData { .. }
    );

    let done = match action {
        Action::Create { kind, namespace, object } => {
            ignore_status(StatusCode::CONFLICT, client.create(&kind, &namespace, &object).await)
        }
        Action::Update { kind, part, object } => client.update(&kind, part, &object).await.map(drop),
        Action::Patch { target, part, patch, only: preconditions } => {
            self::patch(client, &target, part, &patch, &preconditions).await
        }
        Action::Delete { target, only: preconditions, propagation } => {
            delete(client, &target, &preconditions, propagation, None).await
        }
        Action::ForceDelete { target, only: preconditions } => {
            delete(client, &target, &preconditions, None, Some(0)).await
        }
        Action::RemoveData { node, handle, is_ephemeral } => {
            remove_data(executor.volume_remover, &node, &handle, is_ephemeral).await
        }
        Action::DeleteAggregated { namespace, api_services } => {
            let deletions = api_services.iter().map(|name| client.delete_aggregated(name, &namespace));
            join_all(deletions).await.into_iter().collect()
        }
        Action::SignToken(secret) => sign(executor, secret).await,
        Action::Event(event) => {
            record_event(executor.events, event);
            Ok(())
        }
        // Already split by the caller. Follow-up actions do not nest.
        Action::Then(..) => Ok(()),
    };

    done.map_err(|source| Failure { what, is_create_or_delete, source })
}

/// Treats an error with status `code` as success.
fn ignore_status(code: StatusCode, result: Result<Value, ApiError>) -> Result<(), ApiError> {
    match result {
        Err(error) if error.code() != code => Err(error),
        _ => Ok(()),
    }
}

async fn patch(
    client: &Client,
    target: &Target,
    part: &str,
    patch: &Patch,
    preconditions: &Preconditions,
) -> Result<(), ApiError> {
    let patch_type = match patch {
        Patch::Merge(_) => PatchType::MergePatch,
        Patch::Json(_) => PatchType::JsonPatch,
    };
    let patch = patch.with_preconditions(preconditions);
    client.patch(&target.kind, &target.namespace, &target.name, part, &patch, patch_type).await.map(drop)
}

async fn delete(
    client: &Client,
    target: &Target,
    preconditions: &Preconditions,
    propagation: Option<Propagation>,
    grace_seconds: Option<i64>,
) -> Result<(), ApiError> {
    let mut options = json!({ "preconditions": { "uid": preconditions.uid } });
    if let Some(version) = &preconditions.version {
        options["preconditions"]["resourceVersion"] = version.as_str().into();
    }
    if let Some(propagation) = propagation {
        options["propagationPolicy"] = propagation.as_str().into();
    }
    if let Some(seconds) = grace_seconds {
        options["gracePeriodSeconds"] = seconds.into();
    }

    ignore_status(StatusCode::NOT_FOUND, client.delete(&target.kind, &target.namespace, &target.name, &options).await)
}

/// Removes a local volume's data. After a failure the outcome is unknown, so the removal is retried.
async fn remove_data(remover: &VolumeRemover, node: &str, handle: &str, is_ephemeral: bool) -> Result<(), ApiError> {
    let removed = remover.remove(node, handle, is_ephemeral).await;
    removed.map_err(|error| ApiError::unavailable(error.to_string()))
}

async fn sign(executor: Executor<'_>, mut secret: Value) -> Result<(), ApiError> {
    let serving = executor.api.get().ok_or_else(|| ApiError::unavailable("the API server is not running yet"))?;

    secret["stringData"]["token"] = serving.server.secret_token(&secret)?.into();
    executor.client.update(&SECRET, "", &secret).await.map(drop)
}

/// Records an Event on a best-effort basis.
pub(super) fn record_event(recorder: &Recorder, event: Event) {
    recorder.record(events::Event {
        involved: events::involved(&event.about),
        component: event.component,
        kind: event.severity,
        reason: event.reason.to_owned(),
        action: "",
        message: event.message,
        // With the plan's time, its Events would all get the same name.
        at: clock::now(),
    });
}

fn describe(action: &Action) -> String {
    let (verb, plural, namespace, name) = match action {
        Action::Create { kind, namespace, object } => ("create", kind.plural(), namespace.as_str(), meta::name(object)),
        Action::Update { kind, object, .. } => ("update", kind.plural(), meta::namespace(object), meta::name(object)),
        Action::Patch { target, .. } => ("patch", target.kind.plural(), &*target.namespace, &*target.name),
        Action::Delete { target, .. } | Action::ForceDelete { target, .. } => {
            ("delete", target.kind.plural(), &*target.namespace, &*target.name)
        }
        Action::DeleteAggregated { namespace, .. } => ("delete", "aggregated objects", namespace.as_str(), "*"),
        Action::Then(first, _) => return describe(first),
        Action::RemoveData { node, handle, .. } => ("remove", "data", &**node, &**handle),
        Action::SignToken(secret) => ("sign", SECRET.plural(), meta::namespace(secret), meta::name(secret)),
        Action::Event(event) => ("record", event.reason, meta::namespace(&event.about), meta::name(&event.about)),
    };
    format!("{verb} {plural} {namespace}/{name}")
}
