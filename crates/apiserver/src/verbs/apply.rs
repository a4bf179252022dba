//! Server-side apply: merges a manager's configuration into the object, or creates the object.
//!
//! See <https://kubernetes.io/docs/reference/using-api/server-side-apply/>.

use std::sync::Arc;

use api::field::{Errors, Path};
use api::meta;
use api_json::Value;

use super::own_objects::{self, Manifest};
use super::upsert::{self, UpsertSteps};
use super::{create, managed_fields};
use crate::request::options::WriteOptions;
use crate::request::{Reply, Request, decode};
use crate::state::ServerState;
use crate::status::ApiError;

/// Handles an apply patch.
pub(super) async fn handle(
    shared: &Arc<ServerState>,
    request: &Request,
    options: &WriteOptions,
) -> Result<Reply, ApiError> {
    if request.query.get("fieldManager").is_none() {
        let mut errors = Errors::new();
        errors.required(&Path::new("fieldManager"), "is required for apply patch");
        return Err(ApiError::invalid("meta.k8s.io", "PatchOptions", "", &errors));
    }

    let mut config = decode::object(request, options.validation)?;
    decode::check_name_and_namespace(&request.target, &mut config)?;

    let steps = UpsertSteps {
        change: |old: &Value| managed_fields::applied(request, options, Some(old), &config),
        make: |uid: &str| new_object(request, options, &config, uid),
        // Apply has already recorded field ownership.
        own_update: |_, _, _, _| Ok(()),
        own_create: |_, _, _| Ok(()),
    };
    match upsert::handle(shared, request, options, steps).await {
        Err(error) => own_objects::replace(shared, request, options, Manifest::Applied(config), error).await,
        applied => applied,
    }
}

/// Builds a new object from an apply configuration.
pub(super) fn new_object(
    request: &Request,
    options: &WriteOptions,
    config: &Value,
    uid: &str,
) -> Result<Value, ApiError> {
    let target = &request.target;
    if target.sub.is_some() || !meta::uid(config).is_empty() {
        return Err(ApiError::not_found(target.kind, &target.name));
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
