//! CREATE. Spec: <https://kubernetes.io/docs/reference/using-api/api-concepts/#generated-values>.

use std::borrow::Cow;
use std::sync::Arc;

use api::kinds::node::NODE;
use api::kinds::{Ctx, Kind};
use api::{meta, names};
use api_json::Value;
use store::{Guard, View};

use super::commit::{Decision, Draft, Step, Write};
use super::context::WriteContext;
use super::own_objects::{self, Manifest};
use super::{additions, managed_fields};
use crate::admission::plugins::namespace_lifecycle;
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
    let cx = WriteContext { shared, request: &request, options: &options };

    let manifest = own_objects::may_be_own(cx.kind(), &request.target.namespace).then(|| object.clone());
    match (create(cx, object).await, manifest) {
        (Err(error), Some(manifest)) => own_objects::replace(cx, Manifest::Whole(manifest), error).await,
        (result, _) => result,
    }
}

/// Creates a decoded object in its served form.
async fn create(cx: WriteContext<'_>, object: Value) -> Result<Reply, ApiError> {
    let kind = cx.kind();
    if kind.custom().is_some() && cx.shared.catalogs.current().is_terminating(kind) {
        return Err(ApiError::crd_terminating(kind));
    }

    let is_name_generated = meta::name(&object).is_empty() && !meta::generate_name(&object).is_empty();
    let object = prepare(cx.request, object, &object::uid())?;
    if !is_name_generated {
        return create_named(cx, object, Name::Given).await;
    }

    for _ in 0..MAX_NAMES {
        let mut named = object.clone();
        meta::set_name(&mut named, names::generate(meta::generate_name(&object), rand::random()));
        match create_named(cx, named, Name::Generated).await {
            Err(error) if error.status.reason == "AlreadyExists" => {}
            settled => return settled,
        }
    }
    Err(ApiError::name_generation(kind, meta::generate_name(&object)))
}

/// The origin of a new object's name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Name {
    /// The client chose it.
    Given,
    /// The server made it from `generateName`.
    Generated,
}

/// Creates a prepared object whose name is set.
pub(super) async fn create_named(cx: WriteContext<'_>, object: Value, name: Name) -> Result<Reply, ApiError> {
    let kind = cx.kind();
    // If the result does not depend on other objects, compute it once instead of on every attempt.
    let is_independent = !admission::mutates(kind) && kind.custom().is_none_or(|custom| !custom.converts);
    let finished = is_independent.then(|| finish_unmutated(cx, object.clone()));

    admission::plugins::service_account::default_account::await_default(cx.shared, kind, &object).await;
    let _quota_lock =
        admission::plugins::resource_quota::lock_namespace(cx.shared, kind, meta::namespace(&object)).await?;

    let reply = cx.commit(meta::name(&object), Create { cx, object: &object, name, finished }).await?;
    Ok(unversioned(kind, cx.options, reply))
}

/// The creation of a prepared object.
struct Create<'a> {
    cx: WriteContext<'a>,
    object: &'a Value,
    name: Name,
    /// The stored form if no webhook or policy applies, unless it depends on other objects.
    finished: Option<Result<Value, ApiError>>,
}

impl Decision for Create<'_> {
    fn draft(&mut self, view: &View) -> Result<Option<Draft>, ApiError> {
        let mut draft = draft(self.cx, view, self.object.clone())?;
        // Mutating admission sees only `generateName`, as upstream.
        if self.name == Name::Generated {
            meta::set(&mut draft.new, "name", None);
        }
        Ok(Some(draft))
    }

    fn decide(&mut self, view: &View, mutated: Option<&Value>) -> Result<Step, ApiError> {
        match (&self.finished, mutated) {
            (Some(finished), None) => step(self.cx, view, finished.as_ref().map_err(ApiError::clone)?, Vec::new()),
            _ => decide(self.cx, view, self.object.clone(), mutated),
        }
    }
}

/// Returns a prepared object as mutating webhooks and policies receive it.
pub(super) fn draft(cx: WriteContext<'_>, view: &View, mut object: Value) -> Result<Draft, ApiError> {
    check_namespace(cx, view, &object)?;
    default_and_own(cx, &mut object)?;
    admission::mutate(&cx.shared.config, view, cx.kind(), &mut object)?;

    for field in ["uid", "creationTimestamp"] {
        meta::set(&mut object, field, None);
    }
    Ok(Draft { new: object, old: Value::Null })
}

/// Decides the creation of a prepared object. `mutated` is the result of mutating admission on its [`draft`].
pub(super) fn decide(
    cx: WriteContext<'_>,
    view: &View,
    mut object: Value,
    mutated: Option<&Value>,
) -> Result<Step, ApiError> {
    if mutated.is_none() && !admission::mutates(cx.kind()) {
        return step(cx, view, &finish_unmutated(cx, object)?, Vec::new());
    }

    check_namespace(cx, view, &object)?;
    match mutated {
        Some(mutated) => object = restore_server_fields(cx, &object, mutated)?,
        None => default_and_own(cx, &mut object)?,
    }

    // The plugins run both before and after the webhooks, so they also see a container that a webhook injects.
    let guards = admission::mutate(&cx.shared.config, view, cx.kind(), &mut object)?;
    admission::plugins::default_ingress_class::reassign(cx.shared, view, cx.request, &mut object, None);

    normalize(cx, &mut object)?;
    step(cx, view, &finish(cx, object)?, guards)
}

/// Reports a missing namespace, which comes before any other error.
fn check_namespace(cx: WriteContext<'_>, view: &View, object: &Value) -> Result<(), ApiError> {
    namespace_lifecycle::check_namespace_active(view, cx.kind(), meta::namespace(object), meta::name(object)).map(drop)
}

/// Records ownership before admission. The fields that admission adds then have no manager, so a later apply that omits
/// them does not remove them.
fn default_and_own(cx: WriteContext<'_>, object: &mut Value) -> Result<(), ApiError> {
    decode::apply_defaults(cx.kind(), object)?;
    cx.record_ownership(None, object)
}

/// Returns the result of mutating admission, with the fields that the server controls set again.
fn restore_server_fields(cx: WriteContext<'_>, original: &Value, mutated: &Value) -> Result<Value, ApiError> {
    let mut object = prepare(cx.request, mutated.clone(), meta::uid(original))?;
    managed_fields::copy(mutated, &mut object);

    if meta::name(&object).is_empty() && !meta::generate_name(&object).is_empty() {
        let name = match meta::generate_name(&object) {
            prefix if prefix == meta::generate_name(original) => meta::name(original).to_owned(),
            prefix => names::generate(prefix, rand::random()),
        };
        meta::set_name(&mut object, name);
    }

    decode::apply_defaults(cx.kind(), &mut object)?;
    Ok(object)
}

/// Removes the resource version from the result of a dry-run create.
pub(super) fn unversioned(kind: &Kind, options: &WriteOptions, reply: Reply) -> Reply {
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
    decode::check_lists(&request.target.kind, &object, None)?;
    admission::plugins::node_restriction::check_submitted(request, Some(&object), None)?;

    for field in ["deletionTimestamp", "deletionGracePeriodSeconds", "selfLink", "managedFields"] {
        meta::set(&mut object, field, None);
    }
    meta::set_uid(&mut object, uid);
    meta::set_creation_timestamp(&mut object, meta::time(request.now));
    admission::plugins::certificates::set_requester(request, &mut object);
    Ok(object)
}

/// Returns the stored form of an object that no admission plugin, webhook or policy changes.
fn finish_unmutated(cx: WriteContext<'_>, mut object: Value) -> Result<Value, ApiError> {
    normalize(cx, &mut object)?;
    // Fields that the kind adds afterwards, such as a Job's selector, have no manager.
    cx.record_ownership(None, &mut object)?;
    finish(cx, object)
}

/// Drops what is not stored, and applies the defaults.
fn normalize(cx: WriteContext<'_>, object: &mut Value) -> Result<(), ApiError> {
    // Validation recognizes a new object by its missing resource version, and only then applies the rules for creation.
    if cx.options.dry_run || !has_version(object) {
        meta::set(object, "resourceVersion", None);
    }

    cx.request.warnings.add(api::object_meta::deduplicate_owners(object));
    api::gates::drop_disabled(cx.kind(), object, None);
    decode::apply_defaults(cx.kind(), object)
}

/// Completes and validates a normalized object, and converts it to its stored form.
fn finish(cx: WriteContext<'_>, mut object: Value) -> Result<Value, ApiError> {
    let WriteContext { request, .. } = cx;
    let kind = cx.kind();

    (kind.hooks().prepare_create)(&mut object, &Ctx { now: request.now });
    if kind.custom().is_some() {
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
fn step(cx: WriteContext<'_>, view: &View, object: &Value, mut guards: Vec<Guard>) -> Result<Step, ApiError> {
    let WriteContext { shared, request, options } = cx;
    let kind = cx.kind();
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

    let saved_node = if kind.is(&NODE) { saved_nodes::on_create(view, &mut object)? } else { None };
    let (saved_node_guard, saved_node_op) = saved_node.unzip();
    guards.extend(saved_node_guard);

    let warnings = (kind.stored().hooks().warnings)(&object);
    let reply = Box::new(move |revision, ops: Vec<store::Op>| {
        let record = ops.into_iter().find_map(|op| object::record(op, None, revision));
        Reply::created(Object::Stored(record.expect("a create puts one record"))).warn(warnings)
    });

    // The object's own operation comes first, because admission and dry runs look only at the first.
    let mut ops = vec![object::put(kind, key, &object)];
    ops.extend(allocation_ops);
    ops.extend(quota_ops);
    ops.extend(saved_node_op);

    let mut write = Write { guards, ops, reply };
    additions::admit(view, kind, &object, None, &mut write)?;
    Ok(Step::Write(write))
}
