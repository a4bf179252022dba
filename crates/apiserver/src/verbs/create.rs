//! CREATE. Spec: <https://kubernetes.io/docs/reference/using-api/api-concepts/#generated-values>.

use std::borrow::Cow;
use std::sync::Arc;

use api::kinds::{Ctx, Kind};
use api::{meta, names};
use serde_json::Value;
use store::{Guard, View};

use super::commit::{self, Step, Write};
use super::managed_fields;
use crate::admission::plugins::namespace_lifecycle;
use crate::admission::webhooks::DynamicAdmission;
use crate::admission::{self};
use crate::request::options::WriteOptions;
use crate::request::{Object, Payload, Reply, Request, decode};
use crate::state::ServerState;
use crate::status::ApiError;
use crate::{object, service_allocation};

/// Number of names to try for a `generateName` before returning a conflict, as upstream.
const MAX_NAMES: usize = 8;

/// Handles a create request.
pub(super) async fn handle(shared: &Arc<ServerState>, request: Request) -> Result<Reply, ApiError> {
    let options = WriteOptions::of(&request, "CreateOptions")?;
    let (object, mut warnings) = decode::object(&request, options.validation)?;
    warnings.extend((request.target.kind.hooks.warnings)(&object));
    create(shared, &request, &options, object).await.map(|reply| reply.warn(warnings))
}

/// Creates a decoded object in its served form.
pub(crate) async fn create(
    shared: &Arc<ServerState>,
    request: &Request,
    options: &WriteOptions,
    object: Value,
) -> Result<Reply, ApiError> {
    let kind = request.target.kind;
    if kind.hooks.custom.is_some() && shared.catalogs.current().is_terminating(kind) {
        return Err(ApiError::crd_terminating(kind));
    }
    let generated = meta::name(&object).is_empty() && !meta::generate_name(&object).is_empty();
    let mut object = prepare(request, object, &object::uid())?;
    admission::plugins::certificates::set_requester(request, &mut object);
    if !generated {
        return create_named(shared, request, options, object).await;
    }
    for _ in 0..MAX_NAMES {
        let mut named = object.clone();
        meta::set_name(&mut named, names::generate(meta::generate_name(&object), rand::random()));
        match create_named(shared, request, options, named).await {
            Err(error) if error.status.reason == "AlreadyExists" => {}
            settled => return settled,
        }
    }
    Err(ApiError::name_generation(kind, meta::generate_name(&object)))
}

/// Creates a prepared object whose name is set.
async fn create_named(
    shared: &Arc<ServerState>,
    request: &Request,
    options: &WriteOptions,
    object: Value,
) -> Result<Reply, ApiError> {
    let kind = request.target.kind;
    // If the result does not depend on other objects, compute it once instead of on every attempt.
    let early = !admission::mutates(kind) && kind.hooks.custom.is_none_or(|custom| !custom.converts);
    let early = early.then(|| finish(request, options, object.clone(), managed_fields::record_create)).transpose()?;
    let contended = || ApiError::contended(kind, meta::name(&object));
    let settle = |view: &View, changed: Option<&Value>| match (&early, changed) {
        (Some(object), None) => decide(shared, view, request, object, Vec::new()),
        (_, changed) => {
            let object = changed.unwrap_or(&object).clone();
            complete_and_decide(shared, view, request, options, object, managed_fields::record_create)
        }
    };
    admission::plugins::service_account::default_account::await_default(shared, kind, &object).await;
    let _quota_lock =
        admission::plugins::resource_quota::lock_namespace(shared, kind, meta::namespace(&object)).await?;
    let admission_chain = Some(DynamicAdmission::new(request, false, options.dry_run));
    let made = commit::run_with_admission(shared, options.commit_options(), contended, admission_chain, settle).await;
    made.map(|reply| unversioned(kind, options, reply))
}

/// Records field ownership for a new object.
pub(super) type RecordOwnership = fn(&Request, &WriteOptions, &mut Value) -> Result<(), ApiError>;

/// Runs mutating admission on a new object, finishes it and decides the write.
pub(super) fn complete_and_decide(
    shared: &Arc<ServerState>,
    view: &View,
    request: &Request,
    options: &WriteOptions,
    mut object: Value,
    record_ownership: RecordOwnership,
) -> Result<Step, ApiError> {
    let kind = request.target.kind;
    // A webhook may have changed the object since `prepare`.
    decode::check_lists(kind, &object, None)?;
    if admission::mutates(kind) {
        // Report a missing namespace before any other error.
        namespace_lifecycle::check_namespace_active(view, kind, meta::namespace(&object), meta::name(&object))?;
        kind.default(&mut object);
        // Record ownership first. Fields added by admission have no manager, so a later apply that omits them does not
        // remove them.
        record_ownership(request, options, &mut object)?;
        let guards = admission::mutate(&shared.config, view, kind, &mut object)?;
        let object = finish(request, options, object, |_, _, _| Ok(()))?;
        return decide(shared, view, request, &object, guards);
    }
    let object = finish(request, options, object, record_ownership)?;
    decide(shared, view, request, &object, Vec::new())
}

/// Removes the resource version from the result of a dry-run create.
pub(super) fn unversioned(kind: &'static Kind, options: &WriteOptions, reply: Reply) -> Reply {
    let Payload::Object(Object::Stored(record)) = &reply.payload else { return reply };
    if !options.dry_run || reply.code != 201 {
        return reply;
    }
    let mut object = object::served(kind, record);
    meta::set_resource_version(&mut object, "");
    Reply { payload: Payload::Object(Object::Served(object)), ..reply }
}

/// Sets the server-controlled metadata. The name may still be unset.
pub(super) fn prepare(request: &Request, mut object: Value, uid: &str) -> Result<Value, ApiError> {
    if !meta::resource_version(&object).is_empty() {
        return Err(ApiError::bad_request("resourceVersion should not be set on objects to be created"));
    }
    decode::check_name_and_namespace(&request.target, &mut object)?;
    decode::check_lists(request.target.kind, &object, None)?;
    for field in ["deletionTimestamp", "deletionGracePeriodSeconds", "generation", "selfLink", "managedFields"] {
        meta::set(&mut object, field, None);
    }
    meta::set_uid(&mut object, uid);
    meta::set_creation_timestamp(&mut object, meta::time(request.now));
    Ok(object)
}

/// Defaults and validates the object, and converts it to its stored form.
fn finish(
    request: &Request,
    options: &WriteOptions,
    mut object: Value,
    record_ownership: RecordOwnership,
) -> Result<Value, ApiError> {
    let kind = request.target.kind;
    kind.default(&mut object);
    // Fields that the kind adds, such as a Job's selector, have no manager.
    record_ownership(request, options, &mut object)?;
    (kind.hooks.prepare_create)(&mut object, &Ctx { now: request.now });
    if kind.hooks.custom.is_some() {
        // A status that was dropped on create may still have defaults.
        kind.default(&mut object);
    }
    decode::validate(kind, &object)?;
    request.to_storage(&mut object)?;
    decode::check_depth(kind, &object, None)?;
    Ok(object)
}

/// Decides the write, with the precondition that the name is unused.
fn decide(
    shared: &Arc<ServerState>,
    view: &View,
    request: &Request,
    object: &Value,
    mut guards: Vec<Guard>,
) -> Result<Step, ApiError> {
    let kind = request.target.kind;
    let (namespace, name) = (meta::namespace(object), meta::name(object));
    let key = object::key(kind, namespace, name);
    guards.extend(namespace_lifecycle::check_namespace_active(view, kind, namespace, name)?);
    if let Some(record) = view.get(&key) {
        let is_terminating = meta::is_being_deleted(&object::decode(record));
        return Err(if is_terminating {
            ApiError::still_exists(kind, name)
        } else {
            ApiError::already_exists(kind, name)
        });
    }
    guards.extend(admission::create(shared, view, request, object)?);
    guards.push(Guard::Absent(Arc::clone(&key)));
    let (quota_guards, quota_ops) = admission::plugins::resource_quota::charge(view, request, kind, None, object)?;
    guards.extend(quota_guards);
    let mut object = Cow::Borrowed(object);
    let (allocation_guards, allocation_ops) =
        service_allocation::on_write(&shared.pools, view, request.now, kind, None, &mut object)?;
    guards.extend(allocation_guards);
    let reply = Box::new(|revision, ops: Vec<store::Op>| {
        let record = ops.into_iter().find_map(|op| object::record(op, None, revision));
        Reply::created(Object::Stored(record.expect("a create puts one record")))
    });
    let mut ops = vec![object::put(kind, key, &object)];
    ops.extend(allocation_ops);
    ops.extend(quota_ops);
    Ok(Step::Write(Write { guards, ops, reply }))
}
