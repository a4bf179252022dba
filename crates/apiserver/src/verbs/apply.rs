//! Server-side apply: merges a manager's configuration into the object, or creates the object.
//!
//! See <https://kubernetes.io/docs/reference/using-api/server-side-apply/>.

use api::field::{Errors, Path};
use api::meta;
use api_json::Value;

use super::context::WriteContext;
use super::own_objects::{self, Manifest};
use super::{create, managed_fields, upsert};
use crate::request::{Reply, decode};
use crate::status::ApiError;

/// Handles an apply patch.
pub(super) async fn handle(cx: WriteContext<'_>) -> Result<Reply, ApiError> {
    let WriteContext { request, options, .. } = cx;
    if request.query.get("fieldManager").is_none() {
        let mut errors = Errors::new();
        errors.required(&Path::new("fieldManager"), "is required for apply patch");
        return Err(ApiError::invalid("meta.k8s.io", "PatchOptions", "", &errors));
    }

    let mut config = decode::object(request, options.validation)?;
    decode::check_name_and_namespace(&request.target, &mut config)?;

    let merge = |old: &Value| managed_fields::applied(request, options, Some(old), &config);
    match upsert::handle(cx, merge, |uid: &str| new_object(cx, &config, uid)).await {
        Err(error) => own_objects::replace(cx, Manifest::Applied(config), error).await,
        applied => applied,
    }
}

/// Builds a new object from an apply configuration.
pub(super) fn new_object(cx: WriteContext<'_>, config: &Value, uid: &str) -> Result<Value, ApiError> {
    let WriteContext { request, options, .. } = cx;
    let target = &request.target;
    if target.sub.is_some() || !meta::uid(config).is_empty() {
        return Err(ApiError::not_found(&target.kind, &target.name));
    }

    let new = managed_fields::applied(request, options, None, config)?;
    // `prepare` drops the managed fields that a client sent, but these were computed by the apply.
    let entries = meta::get(&new).and_then(|metadata| metadata.get("managedFields")).cloned();
    let mut new = create::prepare(request, new, uid)?;
    meta::set(&mut new, "managedFields", entries);
    // A manifest that was exported from a cluster can still have its resource version.
    meta::set(&mut new, "resourceVersion", None);
    Ok(new)
}
