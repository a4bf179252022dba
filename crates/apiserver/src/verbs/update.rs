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
use store::{Guard, Key, Op, Record, View};

use super::commit::{Decision, Draft, Step, Write};
use super::context::WriteContext;
use super::{additions, create, lifecycle, managed_fields, upsert};
use crate::admission::plugins::backup_hooks::HookChange;
use crate::admission::plugins::backup_target;
use crate::admission::{self};
use crate::request::options::WriteOptions;
use crate::request::route::Verb;
use crate::request::{BodyType, Object, Reply, Request, decode};
use crate::state::ServerState;
use crate::status::ApiError;
use crate::{object, saved_nodes, service_allocation};

/// Handles an update request.
pub(super) async fn handle(shared: &Arc<ServerState>, request: Request) -> Result<Reply, ApiError> {
    let options = WriteOptions::of(&request, "UpdateOptions")?;
    let mut object = decode::object(&request, options.validation)?;
    decode::require_name(&request.target, &object)?;
    decode::check_name_and_namespace(&request.target, &mut object)?;

    let cx = WriteContext { shared, request: &request, options: &options };
    let replace = |_: &Value| Ok(object.clone());
    if !cx.kind().hooks().create_on_update || request.target.sub.is_some() {
        return change(cx, replace).await;
    }

    upsert::handle(cx, replace, |uid: &str| new_object(&request, object.clone(), uid)).await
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
        return decode::reject_if_invalid(&request.target.kind, &request.target.name, &errors);
    }

    let why = format!("Precondition failed: UID in precondition: {uid}, UID in object meta: {stored_uid}");
    Err(ApiError::conflict(&request.target.kind, &request.target.name, &why))
}

/// Checks the object's resource version, which is required unless the kind allows unconditional updates.
fn check_version(kind: &Kind, name: &str, object: &Value, stored_version: &str) -> Result<(), ApiError> {
    match meta::resource_version(object) {
        "" | "0" if kind.hooks().unconditional_update => Ok(()),
        "" | "0" => {
            let mut errors = Errors::new();
            errors.invalid(&Path::new("metadata").child("resourceVersion"), 0, "must be specified for an update");
            Err(ApiError::invalid(kind.group(), kind.plural(), name, &errors))
        }
        version if version == stored_version => Ok(()),
        _ => Err(ApiError::modified(kind, name)),
    }
}

/// Computes an object's new served form from the old one. It runs again after each conflict.
pub(super) trait Edit: Fn(&Value) -> Result<Value, ApiError> + Send + Sync {}

impl<F: Fn(&Value) -> Result<Value, ApiError> + Send + Sync> Edit for F {}

/// Modifies an existing object.
pub(super) async fn change(cx: WriteContext<'_>, edit: impl Edit) -> Result<Reply, ApiError> {
    let target = &cx.request.target;
    let can_increase_usage =
        admission::plugins::resource_quota::can_increase_usage(&target.kind, target.sub.map_or("", |sub| sub.name));
    let _quota_lock = if can_increase_usage {
        admission::plugins::resource_quota::lock_namespace(cx.shared, &target.kind, &target.namespace).await?
    } else {
        None
    };

    cx.commit(&target.name, Update::new(cx, edit)).await
}

/// The update of the request's target.
pub(super) struct Update<'a, E> {
    cx: WriteContext<'a>,
    key: Key,
    edit: E,
}

impl<'a, E: Edit> Update<'a, E> {
    pub(super) fn new(cx: WriteContext<'a>, edit: E) -> Self {
        let target = &cx.request.target;
        Self { cx, key: object::key(&target.kind, &target.namespace, &target.name), edit }
    }

    /// Returns whether the object exists.
    pub(super) fn is_possible(&self, view: &View) -> bool {
        view.get(&self.key).is_some()
    }

    fn record<'v>(&self, view: &'v View) -> Result<&'v Arc<Record>, ApiError> {
        view.get(&self.key).ok_or_else(|| ApiError::not_found(self.cx.kind(), &self.cx.request.target.name))
    }

    /// Returns the object as the client submitted it.
    fn submitted(&self, old: &Value) -> Result<Value, ApiError> {
        let submitted = (self.edit)(old)?;
        admission::plugins::rbac_escalation::check_submitted(self.cx.shared, self.cx.request, &submitted, old)?;
        Ok(submitted)
    }
}

impl<E: Edit> Decision for Update<'_, E> {
    fn draft(&mut self, view: &View) -> Result<Option<Draft>, ApiError> {
        let old = self.cx.request.served(self.record(view)?)?;
        let mut new = self.submitted(&old)?;

        // Ownership is recorded first, so fields that admission sets have no manager.
        let mut prepared = prepare(self.cx.request, &old, new.clone())?;
        self.cx.record_ownership(Some(&old), &mut prepared)?;

        self.cx.kind().default(&mut new);
        managed_fields::copy(&prepared, &mut new);
        Ok(Some(Draft { new, old }))
    }

    fn decide(&mut self, view: &View, mutated: Option<&Value>) -> Result<Step, ApiError> {
        let request = self.cx.request;
        let record = self.record(view)?;
        let old = request.served(record)?;

        let new = if let Some(mutated) = mutated {
            let mut new = mutated.clone();
            decode::check_name_and_namespace(&request.target, &mut new)?;
            let mut new = prepare(request, &old, new)?;
            managed_fields::copy(mutated, &mut new);
            new
        } else {
            let mut new = prepare(request, &old, self.submitted(&old)?)?;
            self.cx.record_ownership(Some(&old), &mut new)?;
            new
        };

        step(self.cx, view, record, &old, finish(self.cx, view, &old, new)?)
    }
}

/// Completes and validates a prepared object.
fn finish(cx: WriteContext<'_>, view: &View, old: &Value, mut new: Value) -> Result<Value, ApiError> {
    let WriteContext { shared, request, .. } = cx;
    let kind = cx.kind();

    admission::plugins::default_ingress_class::reassign(shared, view, request, &mut new, Some(old));
    if request.body_type == BodyType::Apply {
        managed_fields::discard_time_only_change(old, &mut new);
    }

    let mut errors = Errors::new();
    decode::check_update(kind, request.target.sub.map_or("", |sub| sub.name), &new, old, &mut errors);
    decode::reject_if_invalid(kind, &request.target.name, &errors)?;
    Ok(new)
}

/// Checks the preconditions, applies defaults, and resets the fields that the request may not change.
fn prepare(request: &Request, old: &Value, mut new: Value) -> Result<Value, ApiError> {
    let kind = &request.target.kind;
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
        Some(sub) => kind.prepare_subresource_update(sub, &mut new, old),
        None => (kind.hooks().prepare_update)(&mut new, old),
    }
    (kind.hooks().stamp)(&mut new, old, &Ctx { now: request.now });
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
fn step(cx: WriteContext<'_>, view: &View, record: &Arc<Record>, old: &Value, new: Value) -> Result<Step, ApiError> {
    let WriteContext { shared, request, .. } = cx;
    let kind = cx.kind();
    let mut guards = admission::update(shared, view, request, old, &new)?;
    guards.push(Guard::Unchanged(Arc::clone(&record.key), record.modified));

    if meta::is_being_deleted(&new) && !lifecycle::is_removal_blocked(kind, &new) {
        let mut ops = vec![Op::Delete(Arc::clone(&record.key))];
        ops.extend(service_allocation::on_delete(kind, old));
        if let Some(retention) = saved_nodes::on_delete(view, kind, old) {
            guards.extend(retention.guards);
            ops.extend(retention.ops);
        }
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

    let mut write = Write { guards, ops, reply };
    additions::admit(view, kind, &new, Some(old), &mut write)?;

    let hooks = if kind.is(&POD) { HookChange::between(request, old, &new) } else { None };
    Ok(Step::for_write(write, hooks))
}

/// Returns the kind's warnings about the updated object.
fn warnings(request: &Request, old: &Value, new: &Value) -> Vec<String> {
    let hooks = &request.target.kind.hooks();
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
