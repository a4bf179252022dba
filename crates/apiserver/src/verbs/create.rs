//! CREATE. Spec: <https://kubernetes.io/docs/reference/using-api/api-concepts/#generated-values>.

use std::borrow::Cow;
use std::sync::Arc;

use api::kinds::node::NODE;
use api::kinds::{Ctx, Kind};
use api::{meta, names};
use api_json::Value;
use store::{Guard, View};

use super::commit::{self, Mutation, Step, Write};
use super::managed_fields;
use super::own_objects::{self, Manifest};
use crate::admission::plugins::namespace_lifecycle;
use crate::admission::webhooks::DynamicAdmission;
use crate::admission::{self};
use crate::request::options::WriteOptions;
use crate::request::{Object, Payload, Reply, Request, decode};
use crate::state::ServerState;
use crate::status::ApiError;
use crate::{object, saved_nodes, service_allocation};

/// Number of names to try for a `generateName` before returning a conflict, as upstream.
const MAX_NAMES: usize = 8;

/// Handles a create request.
pub(super) async fn handle(shared: &Arc<ServerState>, request: Request) -> Result<Reply, ApiError> {
    let options = WriteOptions::of(&request, "CreateOptions")?;
    let object = decode::object(&request, options.validation)?;

    let manifest = own_objects::may_be_own(request.target.kind, &request.target.namespace).then(|| object.clone());
    match (create(shared, &request, &options, object).await, manifest) {
        (Err(error), Some(manifest)) => {
            own_objects::replace(shared, &request, &options, Manifest::Whole(manifest), error).await
        }
        (result, _) => result,
    }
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

    let is_name_generated = meta::name(&object).is_empty() && !meta::generate_name(&object).is_empty();
    let object = prepare(request, object, &object::uid())?;
    if !is_name_generated {
        return create_named(shared, request, options, object, false, managed_fields::record_create).await;
    }

    for _ in 0..MAX_NAMES {
        let mut named = object.clone();
        meta::set_name(&mut named, names::generate(meta::generate_name(&object), rand::random()));
        match create_named(shared, request, options, named, true, managed_fields::record_create).await {
            Err(error) if error.status.reason == "AlreadyExists" => {}
            settled => return settled,
        }
    }
    Err(ApiError::name_generation(kind, meta::generate_name(&object)))
}

/// Creates a prepared object whose name is set.
pub(super) async fn create_named(
    shared: &Arc<ServerState>,
    request: &Request,
    options: &WriteOptions,
    object: Value,
    is_name_generated: bool,
    record_ownership: RecordOwnership,
) -> Result<Reply, ApiError> {
    let kind = request.target.kind;
    // If the result does not depend on other objects, compute it once instead of on every attempt.
    let is_independent = !admission::mutates(kind) && kind.hooks.custom.is_none_or(|custom| !custom.converts);
    let precomputed = is_independent.then(|| finish(request, options, object.clone(), record_ownership));

    let contended = || ApiError::contended(kind, meta::name(&object));
    let settle = |view: &View, mutation: Mutation<'_>| {
        if let (Some(finished), Mutation::NotNeeded) = (&precomputed, mutation) {
            return decide(shared, view, (request, options), finished.as_ref().map_err(ApiError::clone)?, Vec::new());
        }

        let mut step =
            complete_and_decide(shared, view, (request, options), object.clone(), mutation, record_ownership)?;
        // Mutating admission sees only `generateName`, as upstream.
        if let (Step::Mutate(new, _), true) = (&mut step, is_name_generated) {
            meta::set(new, "name", None);
        }
        Ok(step)
    };

    admission::plugins::service_account::default_account::await_default(shared, kind, &object).await;
    let _quota_lock =
        admission::plugins::resource_quota::lock_namespace(shared, kind, meta::namespace(&object)).await?;

    let admission_chain = Some(DynamicAdmission::new(request, false, options.dry_run));
    let created =
        commit::run_with_admission(shared, options.commit_options(), contended, admission_chain, settle).await;
    created.map(|reply| unversioned(kind, options, reply))
}

/// Records field ownership for a new object.
pub(super) type RecordOwnership = fn(&Request, &WriteOptions, &mut Value) -> Result<(), ApiError>;

/// Takes a prepared object through mutating admission, finishes it and decides the write.
pub(super) fn complete_and_decide(
    shared: &Arc<ServerState>,
    view: &View,
    (request, options): (&Request, &WriteOptions),
    mut object: Value,
    mutation: Mutation<'_>,
    record_ownership: RecordOwnership,
) -> Result<Step, ApiError> {
    let kind = request.target.kind;
    let mutation = mutation.based_on("");
    if matches!(mutation, Mutation::NotNeeded) && !admission::mutates(kind) {
        let finished = finish(request, options, object, record_ownership)?;
        return decide(shared, view, (request, options), &finished, Vec::new());
    }

    // Report a missing namespace before any other error.
    namespace_lifecycle::check_namespace_active(view, kind, meta::namespace(&object), meta::name(&object))?;
    // Continue with the object that mutating admission returned. It may have changed the fields that the server
    // controls, so they are set again.
    if let Mutation::Done(mutated, _) = mutation {
        let original = std::mem::take(&mut object);
        object = prepare(request, mutated.clone(), meta::uid(&original))?;
        managed_fields::copy(mutated, &mut object);
        if meta::name(&object).is_empty() && !meta::generate_name(&object).is_empty() {
            let name = match meta::generate_name(&object) {
                prefix if prefix == meta::generate_name(&original) => meta::name(&original).to_owned(),
                prefix => names::generate(prefix, rand::random()),
            };
            meta::set_name(&mut object, name);
        }
        decode::apply_defaults(kind, &mut object)?;
    } else {
        decode::apply_defaults(kind, &mut object)?;
        // Record ownership first. Fields added by admission have no manager, so a later apply that omits them does not
        // remove them.
        record_ownership(request, options, &mut object)?;
    }

    // The plugins run both before and after the webhooks, so they also see a container that a webhook injects.
    let guards = admission::mutate(&shared.config, view, kind, &mut object)?;
    if matches!(mutation, Mutation::Pending) {
        ["uid", "creationTimestamp"].into_iter().for_each(|field| meta::set(&mut object, field, None));
        return Ok(Step::Mutate(object, Value::Null));
    }

    admission::plugins::default_ingress_class::reassign(shared, view, request, &mut object, None);
    decide(shared, view, (request, options), &finish(request, options, object, |_, _, _| Ok(()))?, guards)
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

/// Sets the fields that the server controls. The name may still be unset. Every verb that can create an object calls
/// this.
pub(super) fn prepare(request: &Request, mut object: Value, uid: &str) -> Result<Value, ApiError> {
    decode::check_name_and_namespace(&request.target, &mut object)?;
    decode::check_lists(request.target.kind, &object, None)?;
    admission::plugins::node_restriction::check_submitted(request, Some(&object), None)?;

    for field in ["deletionTimestamp", "deletionGracePeriodSeconds", "selfLink", "managedFields"] {
        meta::set(&mut object, field, None);
    }
    meta::set_uid(&mut object, uid);
    meta::set_creation_timestamp(&mut object, meta::time(request.now));
    admission::plugins::certificates::set_requester(request, &mut object);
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
    // Validation recognizes a new object by its missing resource version, and only then applies the rules for creation.
    if options.dry_run || !has_version(&object) {
        meta::set(&mut object, "resourceVersion", None);
    }

    request.warnings.add(api::object_meta::deduplicate_owners(&mut object));
    api::gates::drop_disabled(kind, &mut object, None);
    decode::apply_defaults(kind, &mut object)?;

    // Fields that the kind adds, such as a Job's selector, have no manager.
    record_ownership(request, options, &mut object)?;
    (kind.hooks.prepare_create)(&mut object, &Ctx { now: request.now });
    if kind.hooks.custom.is_some() {
        // A status that was dropped on create may still have defaults.
        decode::apply_defaults(kind, &mut object)?;
    }

    decode::validate(kind, &object)?;
    request.to_storage(&mut object)?;
    decode::check_depth(kind, &object, None)?;
    Ok(object)
}

/// Returns whether the object has a resource version that a create rejects. As upstream, any other text is ignored.
fn has_version(object: &Value) -> bool {
    meta::resource_version(object).parse::<u64>().is_ok_and(|version| version != 0)
}

/// Decides the write, with the precondition that the name is unused. A conflict is returned inside [`Step::Skip`]
/// instead of as an error, so that validating admission still runs first.
fn decide(
    shared: &Arc<ServerState>,
    view: &View,
    (request, options): (&Request, &WriteOptions),
    object: &Value,
    mut guards: Vec<Guard>,
) -> Result<Step, ApiError> {
    let kind = request.target.kind;
    let namespace = meta::namespace(object);
    let name = meta::name(object);
    let key = object::key(kind, namespace, name);
    guards.extend(namespace_lifecycle::check_namespace_active(view, kind, namespace, name)?);

    // As upstream, a denial by validating admission is reported first.
    if has_version(object) && !options.dry_run {
        let error = ApiError::bad_request("resourceVersion should not be set on objects to be created");
        return Ok(Step::Skip(object::put(kind, key, object), Err(error)));
    }

    let existing = view.get(&key);
    if let Some(record) = existing.filter(|record| options.replaces != Some(record.modified)) {
        let is_terminating = meta::is_being_deleted(&object::decode(record));
        let error =
            if is_terminating { ApiError::still_exists(kind, name) } else { ApiError::already_exists(kind, name) };
        return Ok(Step::Skip(object::put(kind, key, object), Err(error)));
    }

    guards.extend(admission::create(shared, view, request, object)?);
    guards.push(match existing {
        Some(replaced) => Guard::Unchanged(Arc::clone(&key), replaced.modified),
        None => Guard::Absent(Arc::clone(&key)),
    });
    let (quota_guards, quota_ops) = admission::plugins::resource_quota::charge(view, request, kind, None, object)?;
    guards.extend(quota_guards);

    let mut object = Cow::Borrowed(object);
    admission::plugins::exposure::admit(shared, view, request, None, &mut object)?;
    admission::policies::type_check(shared, view, request, &mut object);
    let (allocation_guards, allocation_ops) =
        service_allocation::on_write(&shared.pools, view, request.now, kind, None, &mut object)?;
    guards.extend(allocation_guards);

    let saved_node = if std::ptr::eq(kind, &NODE) { saved_nodes::on_create(view, &mut object)? } else { None };
    let (saved_node_guard, saved_node_op) = saved_node.unzip();
    guards.extend(saved_node_guard);

    let warnings = (kind.stored().hooks.warnings)(&object);
    let reply = Box::new(move |revision, ops: Vec<store::Op>| {
        let record = ops.into_iter().find_map(|op| object::record(op, None, revision));
        Reply::created(Object::Stored(record.expect("a create puts one record"))).warn(warnings)
    });

    // The object's own operation comes first, because admission and dry runs look only at the first.
    let mut ops = vec![object::put(kind, key, &object)];
    ops.extend(allocation_ops);
    ops.extend(quota_ops);
    ops.extend(saved_node_op);
    Ok(Step::Write(Write { guards, ops, reply }))
}
