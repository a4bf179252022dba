//! DELETE: removes the object, or sets its `deletionTimestamp` if finalizers, a grace period or a namespace's content
//! block removal.
//!
//! See <https://kubernetes.io/docs/concepts/architecture/garbage-collection/>.

use std::sync::Arc;

use api::kinds::Kind;
use api::meta;
use api::status::Status;
use api_json::{Value, json};
use store::{Guard, Op, Record, View};

use super::commit::{self, Step, Write};
use super::lifecycle;
use crate::admission::webhooks::DynamicAdmission;
use crate::admission::{self};
use crate::request::options::{CommitOptions, DeleteOptions, Propagation};
use crate::request::{Object, Reply, Request};
use crate::state::ServerState;
use crate::status::{ApiError, resource};
use crate::{object, saved_nodes, service_allocation};

/// The finalizer that orphans dependents.
const ORPHAN: &str = "orphan";

/// The finalizer that waits for dependents to be deleted.
const FOREGROUND: &str = "foregroundDeletion";

/// The warning for deleting a Job without a propagation policy.
const JOB_PODS_WARNING: &str = "child pods are preserved by default when jobs are deleted; set propagationPolicy=Background to remove them \
                         or set propagationPolicy=Orphan to suppress this warning";

/// Handles a delete request.
pub(super) async fn handle(shared: &Arc<ServerState>, request: Request) -> Result<Reply, ApiError> {
    let options = DeleteOptions::of(&request)?;
    Ok(delete(shared, &request, &options).await?.warn(warning(&request.target.kind, &options)))
}

/// Returns the warning for deleting objects of this kind, if there is one.
pub(super) fn warning(kind: &Kind, options: &DeleteOptions) -> Option<String> {
    ((kind.group(), kind.plural()) == ("batch", "jobs") && options.propagation.is_none())
        .then(|| JOB_PODS_WARNING.to_owned())
}

/// Deletes the request's target.
pub(super) async fn delete(
    shared: &Arc<ServerState>,
    request: &Request,
    options: &DeleteOptions,
) -> Result<Reply, ApiError> {
    let target = &request.target;
    let key = object::key(&target.kind, &target.namespace, &target.name);
    let commit_options = CommitOptions { dry_run: options.dry_run, term: request.term, now: request.now };

    let contended = || ApiError::contended(&target.kind, &target.name);
    let decide = |view: &View| {
        let record = view.get(&key).ok_or_else(|| ApiError::not_found(&target.kind, &target.name))?;
        step(shared, view, request, options, record, |_| {})
    };

    let admission_chain = Some(DynamicAdmission::new(request, true, options.dry_run));
    commit::run(shared, commit_options, contended, admission_chain, decide).await
}

/// Decides the write for a deletion. If the object is not removed immediately, `annotate` can record the reason on it.
pub(super) fn step(
    shared: &ServerState,
    view: &View,
    request: &Request,
    options: &DeleteOptions,
    record: &Arc<Record>,
    annotate: impl FnOnce(&mut Value),
) -> Result<Step, ApiError> {
    let kind = &request.target.kind;
    let old = object::decode(record);
    check_preconditions(kind, options, &old)?;

    let mut guards = admission::delete(shared, view, request, &old)?;
    guards.push(Guard::Unchanged(Arc::clone(&record.key), record.modified));

    let member_warning = saved_nodes::deletion_warning(view, kind, &old);

    let mut new = old.clone();
    // `hooks.cleanup` is a finalizer that the first deletion adds for some kinds, such as a CRD.
    let starts_cleanup = !kind.hooks().cleanup.is_empty() && !meta::is_being_deleted(&old);
    // Events have no dependents. They ignore the propagation policy, and so does the first deletion of a CRD.
    if !starts_cleanup && (kind.plural() != "events" || kind.custom().is_some()) {
        set_propagation_finalizer(&mut new, options.propagation.or_else(|| default_propagation(kind, &old)));
    }
    if starts_cleanup {
        let others = meta::finalizers(&new).filter(|finalizer| *finalizer != kind.hooks().cleanup);
        let all: Value = others.chain([kind.hooks().cleanup]).collect();
        meta::set(&mut new, "finalizers", Some(all));
    }

    if lifecycle::begin_deletion(kind, &mut new, options.grace_seconds, request.now) {
        let mut ops = vec![Op::Delete(Arc::clone(&record.key))];
        ops.extend(service_allocation::on_delete(kind, &old));
        if let Some(retention) = saved_nodes::on_delete(view, kind, &old) {
            guards.extend(retention.guards);
            ops.extend(retention.ops);
        }

        let reply = if replies_with_object(kind) { object_reply(new) } else { status_reply(kind, &old) };
        let reply = Box::new(move |revision, ops| reply(revision, ops).warn(member_warning));
        return Ok(Step::Write(Write { guards, ops, reply }));
    }

    annotate(&mut new);
    let code = if options.responds_accepted { 202 } else { 200 };
    let put = object::put(kind, Arc::clone(&record.key), &new);
    if matches!(&put, Op::Put { body, .. } if *body == record.body) {
        return Ok(Step::Skip(put, Ok(Reply { code, ..Reply::ok(Object::Stored(Arc::clone(record))) })));
    }

    let created = record.created;
    let reply = Box::new(move |revision, ops: Vec<Op>| {
        let record = ops.into_iter().find_map(|op| object::record(op, Some(created), revision));
        Reply { code, ..Reply::ok(Object::Stored(record.expect("a marked object is put"))) }.warn(member_warning)
    });
    Ok(Step::Write(Write { guards, ops: vec![put], reply }))
}

fn check_preconditions(kind: &Kind, options: &DeleteOptions, old: &Value) -> Result<(), ApiError> {
    let checks =
        [("UID", &options.uid, meta::uid(old)), ("ResourceVersion", &options.version, meta::resource_version(old))];
    for (what, expected, actual) in checks {
        if let Some(expected) = expected.as_ref().filter(|expected| *expected != actual) {
            let why =
                format!("Precondition failed: {what} in precondition: {expected}, {what} in object meta: {actual}");
            return Err(ApiError::conflict(kind, meta::name(old), &why));
        }
    }
    Ok(())
}

/// Kinds that orphan their dependents by default, for compatibility with older clients.
const ORPHANING: [(&str, &str); 2] = [("", "replicationcontrollers"), ("batch", "jobs")];

/// Returns the kind's default propagation policy, unless the object's finalizers already specify one.
fn default_propagation(kind: &Kind, object: &Value) -> Option<Propagation> {
    let has_policy = meta::finalizers(object).any(|finalizer| finalizer == ORPHAN || finalizer == FOREGROUND);
    (!has_policy && ORPHANING.contains(&(kind.group(), kind.plural()))).then_some(Propagation::Orphan)
}

/// Sets the garbage collector's finalizers for `propagation`. `None` leaves them unchanged.
fn set_propagation_finalizer(object: &mut Value, propagation: Option<Propagation>) {
    let Some(propagation) = propagation else { return };
    let others = meta::finalizers(object).filter(|finalizer| *finalizer != ORPHAN && *finalizer != FOREGROUND);
    let mut all: Vec<Value> = others.map(Value::from).collect();

    match propagation {
        Propagation::Orphan => all.push(ORPHAN.into()),
        Propagation::Foreground => all.push(FOREGROUND.into()),
        Propagation::Background => {}
    }
    meta::set(object, "finalizers", (!all.is_empty()).then(|| all.into()));
}

/// Kinds whose deletion returns the object instead of a Status. Upstream is inconsistent here.
const RETURNED: [(&str, &str); 16] = [
    ("", "persistentvolumeclaims"),
    ("", "persistentvolumes"),
    ("", "podtemplates"),
    ("", "resourcequotas"),
    ("", "serviceaccounts"),
    ("", "services"),
    ("resource.k8s.io", "deviceclasses"),
    ("resource.k8s.io", "devicetaintrules"),
    ("resource.k8s.io", "resourceclaims"),
    ("resource.k8s.io", "resourceclaimtemplates"),
    ("resource.k8s.io", "resourceslices"),
    ("storage.k8s.io", "csidrivers"),
    ("storage.k8s.io", "csinodes"),
    ("storage.k8s.io", "storageclasses"),
    ("storage.k8s.io", "volumeattachments"),
    ("storage.k8s.io", "volumeattributesclasses"),
];

fn replies_with_object(kind: &Kind) -> bool {
    kind.hooks().grace.is_some() || RETURNED.contains(&(kind.group(), kind.plural()))
}

/// Replies with the object's final state. Used for kinds with a grace period and for [`RETURNED`].
fn object_reply(mut last: Value) -> Box<dyn FnOnce(store::Revision, Vec<Op>) -> Reply + Send> {
    Box::new(move |revision, _| {
        meta::set_resource_version(&mut last, revision.0.to_string());
        Reply::ok(Object::Served(last))
    })
}

/// Replies with a success Status.
fn status_reply(kind: &Kind, old: &Value) -> Box<dyn FnOnce(store::Revision, Vec<Op>) -> Reply + Send> {
    let name = meta::name(old).to_owned();
    let uid = meta::uid(old).to_owned();
    let kind = kind.clone();
    Box::new(move |_, _| {
        let group_resource = resource(&kind);
        let mut status = Status::success(None);
        status.code = 0;
        let mut status = api_json::to_value(status).unwrap_or_default();
        status.as_object_mut().map(|fields| fields.remove("code"));

        let mut details = json!({ "name": name, "kind": group_resource.resource, "uid": uid });
        if !group_resource.group.is_empty() {
            details["group"] = group_resource.group.into();
        }
        status["details"] = details;
        Reply::ok(Object::Served(status))
    })
}
