//! Records the run of a backup hook as an exec by the pod's node (ADR 118).
//!
//! Only voters have an audit log, so a node reports each run first. The report is a create of `pods/exec` through the
//! members' API, which cannot open streams. Its body has the fields `hook`, `container` and `command`.

use api::kinds::pod::POD;
use api::kinds::read::{items, text};
use api_json::{Value, json};
use auth::audit::Stage;
use auth::{AuthzResult, backup_hook};
use go_compat::url::escape;
use http::StatusCode;
use store::Freshness;

use crate::object;
use crate::request::route::Verb;
use crate::request::{Object, Reply, Request, decode};
use crate::state::ServerState;
use crate::status::ApiError;

/// The audit annotation that distinguishes a hook from other execs. Its value is the hook's pod annotation.
const HOOK_ANNOTATION: &str = "local.mesh.dev/backup-hook";

/// Returns whether a request from one of Mesh's own components reports a hook.
pub(crate) fn is_report(request: &Request) -> bool {
    request.verb == Verb::Create
        && request.target.kind.is(&POD)
        && request.target.sub.is_some_and(|sub| sub.name == "exec")
        && request.user.node_name().is_some()
}

/// Records a report with the stages, URI and status of an exec.
///
/// # Errors
/// See [`check`]. A rejected report is recorded too.
pub(crate) async fn record(shared: &ServerState, mut request: Request) -> Result<Reply, ApiError> {
    let report = decode::parse(&request)?;
    super::begin_internal(shared, &mut request, &exec_query(&report)).await;

    let trail = &request.audit;
    check(shared, &request, &report).await.inspect_err(|error| super::record_error(trail, error))?;

    trail.set_decision(&AuthzResult::allow("a node runs the backup hooks of its pods"));
    trail.annotate(HOOK_ANNOTATION, || report["hook"].as_str().unwrap_or_default().to_owned());
    super::record_code(trail, StatusCode::SWITCHING_PROTOCOLS.as_u16());
    trail.record(Stage::ResponseStarted);

    Ok(Reply::created(Object::Served(json!({}))))
}

/// Fails with 400 for an unknown hook, and with 404 unless the pod is on the reporting node. It never returns 403,
/// because the node takes that to mean that the voter's release has no such reports.
async fn check(shared: &ServerState, request: &Request, report: &Value) -> Result<(), ApiError> {
    if ![backup_hook::PRE, backup_hook::POST].contains(&report["hook"].as_str().unwrap_or_default()) {
        return Err(ApiError::bad_request("a node can only report a backup hook"));
    }

    let target = &request.target;
    let view = shared.storage.read(Freshness::Linearizable).await?;
    let pod = view.get(&object::key(&POD, &target.namespace, &target.name)).map(|record| object::decode(record));
    if pod.is_none_or(|pod| Some(text(&pod, "/spec/nodeName")) != request.user.node_name()) {
        return Err(ApiError::not_found(&POD, &target.name));
    }
    Ok(())
}

/// Returns the query of the equivalent exec.
fn exec_query(report: &Value) -> String {
    let mut query = format!("?container={}", escape(text(report, "/container")));
    for argument in items(report, "/command").iter().filter_map(Value::as_str) {
        query.push_str("&command=");
        query.push_str(&escape(argument));
    }
    query
}
