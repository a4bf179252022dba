//! The `scale` subresource of any kind that has one.
//!
//! See `Scale` in <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/deployment-v1/>.

use std::sync::Arc;

use api::field::Errors;
use api::kinds::Kind;
use api::kinds::workload::scale;
use api::{meta, type_info};
use api_json::{Value, json};

use super::context::WriteContext;
use super::patch::PATCHES_OF_CUSTOM;
use super::{get, managed_fields, update};
use crate::request::options::WriteOptions;
use crate::request::route::Verb;
use crate::request::{BodyType, Object, Payload, Reply, Request, decode};
use crate::state::ServerState;
use crate::status::ApiError;
use crate::{conversion, object};

/// Handles a get, update or patch of an object's scale.
pub(super) async fn handle(shared: &Arc<ServerState>, request: Request) -> Result<Reply, ApiError> {
    let kind = request.target.kind.clone();
    let reply = match request.verb {
        Verb::Get => get::handle(shared, request).await?,
        Verb::Update => replace(shared, &request).await?,
        _ => patch(shared, &request).await?,
    };
    let reply = conversion::reply(shared, &kind, reply).await?;
    let whole = match &reply.payload {
        Payload::Object(Object::Stored(record)) => object::served(&kind, record),
        Payload::Object(Object::Served(value)) => value.clone(),
        _ => return Ok(reply),
    };
    Ok(Reply { payload: Payload::Object(Object::Served(scale::of(&kind, &whole))), ..reply })
}

async fn replace(shared: &Arc<ServerState>, request: &Request) -> Result<Reply, ApiError> {
    let options = WriteOptions::of(request, "UpdateOptions")?;
    let mut desired = decode::object(request, options.validation)?;
    decode::check_name_and_namespace(&request.target, &mut desired)?;
    validate_scale(request, &desired)?;
    let change = |old: &Value| Ok(with_scale(&request.target.kind, old, &desired));
    update::change(WriteContext { shared, request, options: &options }, change).await
}

/// Patches the object's Scale, and writes the result back to the object.
async fn patch(shared: &Arc<ServerState>, request: &Request) -> Result<Reply, ApiError> {
    let options = WriteOptions::of(request, "PatchOptions")?;
    let kind = &request.target.kind;
    let is_apply = request.body_type == BodyType::Apply;
    let takes_ownership = is_apply && decode::parse(request)?["spec"]["replicas"].is_number();

    let change = |old: &Value| {
        let desired = patched_scale(request, &options, old)?;
        validate_scale(request, &desired)?;
        match takes_ownership {
            // Ownership is recorded on the object, so this applies the one field that the Scale stands for.
            true => managed_fields::applied(request, &options, Some(old), &with_scale(kind, &json!({}), &desired)),
            false => Ok(with_scale(kind, old, &desired)),
        }
    };

    update::change(WriteContext { shared, request, options: &options }, change).await
}

/// Applies the patch to the current scale.
fn patched_scale(request: &Request, options: &WriteOptions, old: &Value) -> Result<Value, ApiError> {
    let kind = &request.target.kind;
    let mut desired = scale::of(kind, old);
    match request.body_type {
        BodyType::JsonPatch => api::patch::json(&mut desired, &request.body.to_bytes())?,
        BodyType::StrategicPatch if kind.custom().is_some() => {
            return Err(ApiError::unsupported_media(PATCHES_OF_CUSTOM));
        }
        BodyType::StrategicPatch => {
            let ty = type_info::ty(scale::TYPE).ok_or_else(|| ApiError::internal("Scale has no schema"))?;
            api::patch::strategic(&mut desired, &request.body.to_bytes(), ty)?;
        }
        BodyType::Apply => {
            let given = decode::parse(request)?;
            if !meta::managed_fields(&given).is_empty() {
                return Err(ApiError::bad_request("metadata.managedFields must be nil"));
            }
            api::patch::merge(&mut desired, given.to_string().as_bytes())?;
        }
        _ => api::patch::merge(&mut desired, &request.body.to_bytes())?,
    }

    request.warnings.add(decode::conform(&mut desired, scale::TYPE, "v1", "Scale", options.validation)?);
    decode::check_name_and_namespace(&request.target, &mut desired)?;
    Ok(desired)
}

/// Returns a copy of `old` with the Scale `desired` applied to it.
fn with_scale(kind: &Kind, old: &Value, desired: &Value) -> Value {
    let mut new = old.clone();
    scale::apply(kind, &mut new, desired);
    new
}

fn validate_scale(request: &Request, desired: &Value) -> Result<(), ApiError> {
    let kind = &request.target.kind;
    let mut errors = Errors::new();
    if kind.custom().is_none() {
        decode::check_metadata(kind, desired, &mut errors);
    }
    scale::validate(desired, &mut errors);

    if errors.is_empty() {
        Ok(())
    } else {
        Err(ApiError::invalid("autoscaling", "Scale", &request.target.name, &errors))
    }
}
