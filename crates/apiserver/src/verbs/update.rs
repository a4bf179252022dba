//! UPDATE, and the logic in [`change`] that all modifications of an existing object share.
//!
//! See <https://kubernetes.io/docs/reference/using-api/api-concepts/#update-mechanism-update>.

use std::{borrow::Cow, sync::Arc};

use api::{
    field::{Errors, Path},
    kinds::{Ctx, Kind},
    meta,
};
use serde_json::Value;
use store::{Guard, Op, Record, View};

use super::{
    commit::{self, Step, Write},
    create, lifecycle, managed_fields,
    upsert::{self, Ways},
};
use crate::{
    admission::{self, webhooks::Attention},
    object,
    request::{Object, Reply, Request, decode, options::WriteOptions},
    service_allocation,
    state::ServerState,
    status::ApiError,
};

/// Handles an update request.
pub(super) async fn answer(shared: &Arc<ServerState>, request: Request) -> Result<Reply, ApiError> {
    let options = WriteOptions::of(&request, "UpdateOptions")?;
    let (mut object, warnings) = decode::object(&request, options.validation)?;
    decode::check_place(&request.target, &mut object)?;
    let change = |_: &Value| Ok(object.clone());
    if !request.target.kind.hooks.create_on_update || request.target.sub.is_some() {
        let reply = self::change(shared, &request, &options, change, managed_fields::updated).await?;
        return Ok(reply.warn(warnings));
    }
    let make = |uid: &str| made(&request, object.clone(), uid);
    let ways = Ways { change, make, changed: managed_fields::updated, made: managed_fields::created };
    let reply = upsert::answer(shared, &request, &options, ways).await?;
    let told = if reply.code == 201 { (request.target.kind.hooks.warnings)(&object) } else { Vec::new() };
    Ok(reply.warn(warnings).warn(told))
}

/// Prepares the object for a PUT that creates it. Its resource version is ignored.
fn made(request: &Request, mut object: Value, uid: &str) -> Result<Value, ApiError> {
    check_uid(request, &object, "")?;
    meta::set(&mut object, "resourceVersion", None);
    create::prepare(request, object, uid)
}

/// Checks the object's optional UID precondition.
fn check_uid(request: &Request, object: &Value, found: &str) -> Result<(), ApiError> {
    let uid = meta::uid(object);
    if uid.is_empty() || uid == found {
        return Ok(());
    }
    let why = format!("Precondition failed: UID in precondition: {uid}, UID in object meta: {found}");
    Err(ApiError::conflict(request.target.kind, &request.target.name, &why))
}

/// Checks the object's resource version, which is required unless the kind allows unconditional updates.
fn check_version(kind: &Kind, name: &str, object: &Value, found: &str) -> Result<(), ApiError> {
    match meta::resource_version(object) {
        "" | "0" if kind.hooks.unconditional_update => Ok(()),
        "" | "0" => {
            let mut errors = Errors::new();
            errors.invalid(&Path::new("metadata").child("resourceVersion"), 0, "must be specified for an update");
            Err(ApiError::invalid(kind.group, kind.plural, name, &errors))
        }
        version if version == found => Ok(()),
        _ => Err(ApiError::modified(kind, name)),
    }
}

/// Records field ownership after a change. The arguments are the request, its options, and the old and new objects in
/// served form.
pub(crate) type Own = fn(&Request, &WriteOptions, &Value, &mut Value) -> Result<(), ApiError>;

/// Modifies an existing object. `make` computes the new served form from the old one.
pub(crate) async fn change(
    shared: &Arc<ServerState>,
    request: &Request,
    options: &WriteOptions,
    make: impl Fn(&Value) -> Result<Value, ApiError> + Send + Sync,
    own: Own,
) -> Result<Reply, ApiError> {
    let target = &request.target;
    let key = object::key(target.kind, &target.namespace, &target.name);
    let contended = || ApiError::contended(target.kind, &target.name);
    let grows = admission::plugins::resource_quota::grows(target.kind, target.sub.map_or("", |sub| sub.name));
    let _turn = if grows {
        admission::plugins::resource_quota::turn(shared, target.kind, &target.namespace).await?
    } else {
        None
    };
    let decide = |view: &View, changed: Option<&Value>| {
        let record = view.get(&key).ok_or_else(|| ApiError::not_found(target.kind, &target.name))?;
        let old = request.served(record)?;
        let new =
            finish(request, options, &old, changed.map_or_else(|| make(&old), |changed| Ok(changed.clone()))?, own)?;
        step(shared, view, request, record, &old, new)
    };
    let attention = Some(Attention::new(request, false, options.dry_run));
    commit::attended(shared, options.terms(), contended, attention, decide).await
}

/// Carries over metadata, then defaults and validates the object in its served form.
pub(super) fn finish(
    request: &Request,
    options: &WriteOptions,
    old: &Value,
    mut new: Value,
    own: Own,
) -> Result<Value, ApiError> {
    let (kind, name) = (request.target.kind, request.target.name.as_str());
    check_uid(request, &new, meta::uid(old))?;
    check_version(kind, name, &new, meta::resource_version(old))?;
    decode::check_lists(kind, &new, Some(old))?;
    carry_over(&mut new, old);
    kind.default(&mut new);
    match request.target.sub {
        Some(sub) => (sub.prepare_update)(&mut new, old),
        None => (kind.hooks.prepare_update)(&mut new, old),
    }
    (kind.hooks.stamp)(&mut new, old, &Ctx { now: request.now });
    own(request, options, old, &mut new)?;
    let mut errors = Errors::new();
    let part = request.target.sub.map_or("", |sub| sub.name);
    decode::check_update(kind, part, &new, old, &mut errors);
    decode::refuse(kind, name, &errors)?;
    Ok(new)
}

/// Copies the metadata that a client may omit but not change.
fn carry_over(new: &mut Value, old: &Value) {
    let is_set = |object: &Value, field| !meta::get(object).and_then(|m| m.get(field)).is_none_or(Value::is_null);
    let mut keep = |field| meta::set(new, field, meta::get(old).and_then(|m| m.get(field)).cloned());
    ["resourceVersion", "generation", "creationTimestamp"].into_iter().for_each(&mut keep);
    if is_set(old, "deletionTimestamp") {
        keep("deletionTimestamp");
    }
    for field in ["uid", "deletionGracePeriodSeconds"] {
        if !is_set(new, field) {
            meta::set(new, field, meta::get(old).and_then(|m| m.get(field)).cloned());
        }
    }
}

/// Decides the write: nothing if the object is unchanged, or a deletion if its last finalizer was removed.
pub(super) fn step(
    shared: &Arc<ServerState>,
    view: &View,
    request: &Request,
    record: &Arc<Record>,
    old: &Value,
    new: Value,
) -> Result<Step, ApiError> {
    let kind = request.target.kind;
    let mut guards = admission::update(shared, view, request, old, &new)?;
    guards.push(Guard::Unchanged(Arc::clone(&record.key), record.modified));
    if meta::is_being_deleted(&new) && !lifecycle::pending(kind, &new) {
        let mut ops = vec![Op::Delete(Arc::clone(&record.key))];
        ops.extend(service_allocation::removed(kind, old));
        return Ok(Step::Finalize(Write { guards, ops, reply: gone(new.clone()) }, new));
    }
    let told = warnings(request, old, &new);
    let (unchanged, counted) = admission::plugins::resource_quota::charge(view, request, kind, Some(old), &new)?;
    guards.extend(unchanged);
    let mut new = Cow::Owned(new);
    let (held, given) = service_allocation::written(&shared.pools, view, request.now, kind, Some(old), &mut new)?;
    guards.extend(held);
    request.to_storage(new.to_mut())?;
    decode::check_depth(kind, &new, Some(old))?;
    let put = object::put(kind, Arc::clone(&record.key), &new);
    if matches!(&put, Op::Put { body, .. } if *body == record.body) {
        return Ok(Step::Done(Reply::ok(Object::Stored(Arc::clone(record))).warn(told)));
    }
    let created = record.created;
    let reply = Box::new(move |revision, ops: Vec<Op>| {
        let record = ops.into_iter().find_map(|op| object::record(op, Some(created), revision));
        Reply::ok(Object::Stored(record.expect("an update puts one record"))).warn(told)
    });
    let mut ops = vec![put];
    ops.extend(given);
    ops.extend(counted);
    Ok(Step::Write(Write { guards, ops, reply }))
}

/// Returns the kind's warnings about the updated object.
fn warnings(request: &Request, old: &Value, new: &Value) -> Vec<String> {
    let hooks = &request.target.kind.hooks;
    let again = request.target.sub.is_none() && (hooks.warns_again)(new, old);
    if again { (hooks.warnings)(new) } else { Vec::new() }
}

/// Replies with the object's final state.
fn gone(mut last: Value) -> Box<dyn FnOnce(store::Revision, Vec<Op>) -> Reply + Send> {
    Box::new(move |revision, _| {
        meta::set_resource_version(&mut last, revision.0.to_string());
        Reply::ok(Object::Made(last))
    })
}
