//! UPDATE, and the logic in [`change`] that all modifications of an existing object share.
//!
//! See <https://kubernetes.io/docs/reference/using-api/api-concepts/#update-mechanism-update>.

use std::borrow::Cow;
use std::sync::Arc;

use api::field::{Errors, Path};
use api::kinds::pod::POD;
use api::kinds::{Ctx, Kind};
use api::meta;
use api_json::Value;
use store::{Guard, Op, Record, View};

use super::commit::{self, Mutation, Step, Write};
use super::upsert::{self, UpsertSteps};
use super::{create, lifecycle, managed_fields};
use crate::admission::plugins::backup_hooks::HookChange;
use crate::admission::plugins::backup_target;
use crate::admission::webhooks::DynamicAdmission;
use crate::admission::{self};
use crate::request::options::WriteOptions;
use crate::request::route::Verb;
use crate::request::{BodyType, Object, Reply, Request, decode};
use crate::state::ServerState;
use crate::status::ApiError;
use crate::{object, service_allocation};

/// Handles an update request.
pub(super) async fn handle(shared: &Arc<ServerState>, request: Request) -> Result<Reply, ApiError> {
    let options = WriteOptions::of(&request, "UpdateOptions")?;
    let mut object = decode::object(&request, options.validation)?;
    decode::require_name(&request.target, &object)?;
    decode::check_name_and_namespace(&request.target, &mut object)?;

    let change = |_: &Value| Ok(object.clone());
    if !request.target.kind.hooks.create_on_update || request.target.sub.is_some() {
        return self::change(shared, &request, &options, change, managed_fields::record_update).await;
    }

    let make = |uid: &str| new_object(&request, object.clone(), uid);
    let steps = UpsertSteps {
        change,
        make,
        own_update: managed_fields::record_update,
        own_create: managed_fields::record_create,
    };
    upsert::handle(shared, &request, &options, steps).await
}

/// Prepares the object for a PUT that creates it. Its resource version is ignored.
fn new_object(request: &Request, mut object: Value, uid: &str) -> Result<Value, ApiError> {
    check_uid(request, &object, "")?;
    meta::set(&mut object, "resourceVersion", None);
    create::prepare(request, object, uid)
}

/// Checks the object's optional UID. It is a precondition in an update, and an immutable field in a patch.
fn check_uid(request: &Request, object: &Value, stored_uid: &str) -> Result<(), ApiError> {
    let uid = meta::uid(object);
    if uid.is_empty() || uid == stored_uid {
        return Ok(());
    }

    if request.verb == Verb::Patch {
        let mut errors = Errors::new();
        errors.invalid(&Path::new("metadata").child("uid"), uid, "field is immutable");
        return decode::reject_if_invalid(request.target.kind, &request.target.name, &errors);
    }

    let why = format!("Precondition failed: UID in precondition: {uid}, UID in object meta: {stored_uid}");
    Err(ApiError::conflict(request.target.kind, &request.target.name, &why))
}

/// Checks the object's resource version, which is required unless the kind allows unconditional updates.
fn check_version(kind: &Kind, name: &str, object: &Value, stored_version: &str) -> Result<(), ApiError> {
    match meta::resource_version(object) {
        "" | "0" if kind.hooks.unconditional_update => Ok(()),
        "" | "0" => {
            let mut errors = Errors::new();
            errors.invalid(&Path::new("metadata").child("resourceVersion"), 0, "must be specified for an update");
            Err(ApiError::invalid(kind.group, kind.plural, name, &errors))
        }
        version if version == stored_version => Ok(()),
        _ => Err(ApiError::modified(kind, name)),
    }
}

/// Records field ownership after a change. The arguments are the request, its options, and the old and new objects in
/// served form.
pub(crate) type RecordOwnership = fn(&Request, &WriteOptions, &Value, &mut Value) -> Result<(), ApiError>;

/// Modifies an existing object. `make` computes the new served form from the old one.
pub(crate) async fn change(
    shared: &Arc<ServerState>,
    request: &Request,
    options: &WriteOptions,
    make: impl Fn(&Value) -> Result<Value, ApiError> + Send + Sync,
    record_ownership: RecordOwnership,
) -> Result<Reply, ApiError> {
    let target = &request.target;
    let key = object::key(target.kind, &target.namespace, &target.name);
    let contended = || ApiError::contended(target.kind, &target.name);

    let can_increase_usage =
        admission::plugins::resource_quota::can_increase_usage(target.kind, target.sub.map_or("", |sub| sub.name));
    let _quota_lock = if can_increase_usage {
        admission::plugins::resource_quota::lock_namespace(shared, target.kind, &target.namespace).await?
    } else {
        None
    };

    let decide = |view: &View, mutation: Mutation<'_>| {
        let record = view.get(&key).ok_or_else(|| ApiError::not_found(target.kind, &target.name))?;
        decide(shared, view, (request, options), record, mutation, &make, record_ownership)
    };
    let admission_chain = Some(DynamicAdmission::new(request, false, options.dry_run));
    commit::run_with_admission(shared, options.commit_options(), contended, admission_chain, decide).await
}

/// Decides the update of a stored object. `make` computes the new served form from the old one. If mutating admission
/// has yet to run, returns [`Step::Mutate`], and the write loop calls this again with the mutated object.
pub(super) fn decide(
    shared: &Arc<ServerState>,
    view: &View,
    (request, options): (&Request, &WriteOptions),
    record: &Arc<Record>,
    mutation: Mutation<'_>,
    make: impl Fn(&Value) -> Result<Value, ApiError>,
    record_ownership: RecordOwnership,
) -> Result<Step, ApiError> {
    let kind = request.target.kind;
    let old = request.served(record)?;
    let make = |old: &Value| {
        let submitted = make(old)?;
        admission::plugins::rbac_escalation::check_submitted(shared, request, &submitted, old)?;
        Ok::<_, ApiError>(submitted)
    };

    let mut new = match mutation.based_on(meta::resource_version(&old)) {
        Mutation::NotNeeded => {
            let mut new = prepare(request, &old, make(&old)?)?;
            record_ownership(request, options, &old, &mut new)?;
            new
        }
        Mutation::Pending => {
            // Ownership is recorded first, so fields that admission sets have no manager.
            let mut new = make(&old)?;
            let mut prepared = prepare(request, &old, new.clone())?;
            record_ownership(request, options, &old, &mut prepared)?;
            kind.default(&mut new);
            managed_fields::copy(&prepared, &mut new);
            return Ok(Step::Mutate(new, old));
        }
        Mutation::Done(mutated, _) => {
            let mut new = mutated.clone();
            decode::check_name_and_namespace(&request.target, &mut new)?;
            let mut new = prepare(request, &old, new)?;
            managed_fields::copy(mutated, &mut new);
            new
        }
    };

    admission::plugins::default_ingress_class::reassign(shared, view, request, &mut new, Some(&old));
    if request.body_type == BodyType::Apply {
        managed_fields::discard_time_only_change(&old, &mut new);
    }

    let mut errors = Errors::new();
    decode::check_update(kind, request.target.sub.map_or("", |sub| sub.name), &new, &old, &mut errors);
    decode::reject_if_invalid(kind, &request.target.name, &errors)?;
    step(shared, view, request, record, &old, new)
}

/// Checks the preconditions, applies defaults, and resets the fields that the request may not change.
fn prepare(request: &Request, old: &Value, mut new: Value) -> Result<Value, ApiError> {
    let kind = request.target.kind;
    let name = request.target.name.as_str();
    check_uid(request, &new, meta::uid(old))?;
    check_version(kind, name, &new, meta::resource_version(old))?;
    decode::check_lists(kind, &new, Some(old))?;

    carry_over(&mut new, old);
    backup_target::ignore_kubelet_change(request, old, &mut new);
    request.warnings.add(api::object_meta::deduplicate_owners(&mut new));
    api::gates::drop_disabled(kind, &mut new, Some(old));
    decode::apply_defaults(kind, &mut new)?;
    admission::plugins::node_restriction::check_submitted(request, Some(&new), Some(old))?;

    match request.target.sub {
        Some(sub) => sub.prepare_update(&mut new, old),
        None => (kind.hooks.prepare_update)(&mut new, old),
    }
    (kind.hooks.stamp)(&mut new, old, &Ctx { now: request.now });
    Ok(new)
}

/// Copies the metadata that a client may omit but not change.
fn carry_over(new: &mut Value, old: &Value) {
    let is_set =
        |object: &Value, field| !meta::get(object).and_then(|metadata| metadata.get(field)).is_none_or(Value::is_null);
    let mut keep = |field| meta::set(new, field, meta::get(old).and_then(|metadata| metadata.get(field)).cloned());
    ["resourceVersion", "generation", "creationTimestamp"].into_iter().for_each(&mut keep);

    if is_set(old, "deletionTimestamp") {
        keep("deletionTimestamp");
    }
    meta::set(new, "selfLink", None);
    for field in ["uid", "deletionGracePeriodSeconds"] {
        if !is_set(new, field) {
            meta::set(new, field, meta::get(old).and_then(|metadata| metadata.get(field)).cloned());
        }
    }
}

/// Decides the write: nothing if the object is unchanged, or a deletion if its last finalizer was removed.
fn step(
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

    if meta::is_being_deleted(&new) && !lifecycle::is_removal_blocked(kind, &new) {
        let mut ops = vec![Op::Delete(Arc::clone(&record.key))];
        ops.extend(service_allocation::on_delete(kind, old));
        return Ok(Step::Finalize(Write { guards, ops, reply: final_state_reply(new.clone()) }, new));
    }

    let kind_warnings = warnings(request, old, &new);
    let (quota_guards, quota_ops) = admission::plugins::resource_quota::charge(view, request, kind, Some(old), &new)?;
    guards.extend(quota_guards);

    let mut new = Cow::Owned(new);
    admission::plugins::exposure::admit(shared, view, request, Some(old), &mut new)?;
    admission::policies::type_check(shared, view, request, &mut new);
    let (allocation_guards, allocation_ops) =
        service_allocation::on_write(&shared.pools, view, request.now, kind, Some(old), &mut new)?;
    guards.extend(allocation_guards);

    request.to_storage(new.to_mut())?;
    decode::check_depth(kind, &new, Some(old))?;
    let put = object::put(kind, Arc::clone(&record.key), &new);
    if matches!(&put, Op::Put { body, .. } if *body == record.body) {
        return Ok(Step::Skip(put, Ok(Reply::ok(Object::Stored(Arc::clone(record))).warn(kind_warnings))));
    }

    let created = record.created;
    let reply = Box::new(move |revision, ops: Vec<Op>| {
        let record = ops.into_iter().find_map(|op| object::record(op, Some(created), revision));
        Reply::ok(Object::Stored(record.expect("an update puts one record"))).warn(kind_warnings)
    });

    let mut ops = vec![put];
    ops.extend(allocation_ops);
    ops.extend(quota_ops);

    let hooks = if std::ptr::eq(kind, &POD) { HookChange::between(request, old, &new) } else { None };
    Ok(Step::for_write(Write { guards, ops, reply }, hooks))
}

/// Returns the kind's warnings about the updated object.
fn warnings(request: &Request, old: &Value, new: &Value) -> Vec<String> {
    let hooks = &request.target.kind.hooks;
    let should_warn = request.target.sub.is_none() && (hooks.warns_on_update)(new, old);
    if should_warn { (hooks.warnings)(new) } else { Vec::new() }
}

/// Replies with the object's final state.
fn final_state_reply(mut last: Value) -> Box<dyn FnOnce(store::Revision, Vec<Op>) -> Reply + Send> {
    Box::new(move |revision, _| {
        meta::set_resource_version(&mut last, revision.0.to_string());
        Reply::ok(Object::Served(last))
    })
}
