//! PATCH: JSON, merge, strategic and apply.
//! Spec: <https://kubernetes.io/docs/reference/using-api/api-concepts/#patch-and-update>.

use std::sync::Arc;

use api::field::{Errors, Path};
use api::strict::{DecodeError, Mode};
use api::{gotext, meta};
use api_json::Value;

use super::context::WriteContext;
use super::{own_objects, update};
use crate::request::options::WriteOptions;
use crate::request::{Body, BodyType, Reply, Request, decode};
use crate::state::ServerState;
use crate::status::ApiError;

/// The patch types that custom resources support.
pub(super) const PATCHES_OF_CUSTOM: &[&str] =
    &["application/json-patch+json", "application/merge-patch+json", "application/apply-patch+yaml"];

/// Handles a patch request.
pub(super) async fn handle(shared: &Arc<ServerState>, request: Request) -> Result<Reply, ApiError> {
    let options = WriteOptions::of(&request, "PatchOptions")?;
    let cx = WriteContext { shared, request: &request, options: &options };
    if request.body_type == BodyType::Apply {
        return super::apply::handle(cx).await;
    }

    let (patch, duplicates) = match request.body_type {
        // A JSON Patch is parsed from the body when it is applied.
        BodyType::JsonPatch => (Value::Null, Vec::new()),
        // Custom resources have no patch strategy for lists, except in server-side apply.
        BodyType::StrategicPatch if request.target.kind.custom().is_some() => {
            return Err(ApiError::unsupported_media(PATCHES_OF_CUSTOM));
        }
        _ => match &request.body {
            Body::Decoded(patch) if patch.is_object() => (patch.clone(), Vec::new()),
            body => api::patch::parse(&body.to_bytes())?,
        },
    };

    let error = match update::change(cx, |old: &Value| patched(cx, &patch, &duplicates, old)).await {
        Ok(reply) => return Ok(reply),
        Err(error) => error,
    };

    match own_objects::last_applied(&request, &patch) {
        Some(manifest) => own_objects::replace(cx, manifest, error).await,
        None => Err(error),
    }
}

/// Applies the patch to `old`, and returns the result. `duplicates` are the errors for the patch's duplicate fields.
fn patched(cx: WriteContext<'_>, patch: &Value, duplicates: &[String], old: &Value) -> Result<Value, ApiError> {
    let WriteContext { request, options, .. } = cx;
    let target = &request.target;

    let mut new = old.clone();
    match request.body_type {
        BodyType::JsonPatch => api::patch::json(&mut new, &request.body.to_bytes())?,
        BodyType::StrategicPatch => {
            let ty = target.kind.ty().ok_or_else(|| ApiError::internal("the kind has no schema"))?;
            api::patch::strategic_parsed(&mut new, patch, ty)?;
        }
        _ => api::patch::merge_parsed(&mut new, patch),
    }

    let shown = |new: &Value| match request.body_type {
        BodyType::StrategicPatch => gotext::plain(patch),
        _ => new.to_string(),
    };
    // Check this first, because decoding drops an empty string.
    if new["apiVersion"] == "" && request.body_type != BodyType::StrategicPatch {
        return Err(ApiError::bad_request("a patch may not clear apiVersion"));
    }

    let unknown = target.kind.conform(&mut new).map_err(|error| invalid_patch(shown(&new), &error))?;
    let field_errors = [duplicates, &unknown].concat();
    if options.validation == Mode::Strict && !field_errors.is_empty() {
        return Err(invalid_patch(shown(&new), &DecodeError::Strict(field_errors)));
    }
    if options.validation == Mode::Warn {
        request.warnings.add(field_errors);
    }

    // A strategic patch is applied to a typed object, whose type it cannot change.
    for field in ["apiVersion", "kind"] {
        if (new.get(field).is_none() || request.body_type == BodyType::StrategicPatch) && new.is_object() {
            new[field] = old[field].clone();
        }
    }

    decode::require_name(target, &new)?;
    if meta::api_version(&new) != meta::api_version(old) || meta::kind(&new) != meta::kind(old) {
        let why = DecodeError::Type("a patch may not change apiVersion or kind".to_owned());
        return Err(invalid_patch(shown(&new), &why));
    }
    decode::check_name_and_namespace(target, &mut new)?;
    Ok(new)
}

/// Returns a 422 that blames the patch rather than a field, as upstream.
fn invalid_patch(shown: String, error: &DecodeError) -> ApiError {
    let mut errors = Errors::new();
    errors.invalid(&Path::new("patch"), shown, error.to_string());
    ApiError::invalid("", "", "", &errors)
}
