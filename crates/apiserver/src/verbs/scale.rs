//! The `scale` subresource of any kind that has one.
//!
//! See `Scale` in <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/deployment-v1/>.

use std::sync::Arc;

use api::{
    facts,
    field::Errors,
    kinds::{Kind, workload::scale},
    meta,
};
use serde_json::Value;

use super::{get, managed_fields, update};
use crate::{
    conversion, object,
    request::{Answer, BodyType, Object, Reply, Request, decode, options::WriteOptions, route::Verb},
    state::ServerState,
    status::ApiError,
};

/// Handles a get, update or patch of an object's scale.
pub(super) async fn answer(shared: &Arc<ServerState>, request: Request) -> Result<Reply, ApiError> {
    let kind = request.target.kind;
    let reply = match request.verb {
        Verb::Get => get::answer(shared, request).await?,
        Verb::Update => replace(shared, &request).await?,
        _ => patch(shared, &request).await?,
    };
    let reply = conversion::reply(shared, kind, reply).await?;
    let whole = match &reply.answer {
        Answer::Object(Object::Stored(record)) => object::served(kind, record),
        Answer::Object(Object::Made(value)) => value.clone(),
        _ => return Ok(reply),
    };
    Ok(Reply { answer: Answer::Object(Object::Made(scale::of(kind, &whole))), ..reply })
}

async fn replace(shared: &Arc<ServerState>, request: &Request) -> Result<Reply, ApiError> {
    let options = WriteOptions::of(request, "UpdateOptions")?;
    let (mut wanted, warnings) = decode::object(request, options.validation)?;
    decode::check_place(&request.target, &mut wanted)?;
    check(&wanted, &request.target.name)?;
    let change = |old: &Value| Ok(scaled(request.target.kind, old, &wanted));
    update::change(shared, request, &options, change, managed_fields::updated).await.map(|reply| reply.warn(warnings))
}

async fn patch(shared: &Arc<ServerState>, request: &Request) -> Result<Reply, ApiError> {
    let options = WriteOptions::of(request, "PatchOptions")?;
    let change = |old: &Value| {
        let wanted = patched(request, &options, old)?;
        check(&wanted, &request.target.name)?;
        Ok(scaled(request.target.kind, old, &wanted))
    };
    update::change(shared, request, &options, change, managed_fields::updated).await
}

/// Applies the patch to the current scale. An apply is treated as a merge, because a Scale has only one field to own.
fn patched(request: &Request, options: &WriteOptions, old: &Value) -> Result<Value, ApiError> {
    let kind = request.target.kind;
    let mut wanted = scale::of(kind, old);
    match request.body_type {
        BodyType::JsonPatch => api::patch::json(&mut wanted, &request.body)?,
        BodyType::StrategicPatch => {
            let ty = facts::ty(scale::TYPE).ok_or_else(|| ApiError::internal("Scale has no schema"))?;
            api::patch::strategic(&mut wanted, &request.body, ty)?;
        }
        BodyType::Apply => {
            let given = decode::parse(request)?;
            api::patch::merge(&mut wanted, given.to_string().as_bytes())?;
        }
        _ => api::patch::merge(&mut wanted, &request.body)?,
    }
    decode::conform(&mut wanted, scale::TYPE, ("v1", "Scale"), options.validation)?;
    decode::check_place(&request.target, &mut wanted)?;
    Ok(wanted)
}

fn scaled(kind: &Kind, old: &Value, wanted: &Value) -> Value {
    let mut new = old.clone();
    scale::apply(kind, &mut new, wanted);
    new
}

fn check(wanted: &Value, name: &str) -> Result<(), ApiError> {
    let mut errors = Errors::new();
    scale::validate(wanted, &mut errors);
    let named = Some(meta::name(wanted)).filter(|name| !name.is_empty()).unwrap_or(name);
    if errors.is_empty() { Ok(()) } else { Err(ApiError::invalid("autoscaling", "Scale", named, &errors)) }
}
