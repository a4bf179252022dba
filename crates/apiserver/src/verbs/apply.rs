//! Server-side apply: merges a manager's configuration into the object, or creates the object.
//!
//! See <https://kubernetes.io/docs/reference/using-api/server-side-apply/>.

use std::sync::Arc;

use api::{
    field::{Errors, Path},
    meta,
};
use serde_json::Value;

use super::{
    create, managed_fields,
    upsert::{self, Ways},
};
use crate::{
    request::{Reply, Request, decode, options::WriteOptions},
    state::ServerState,
    status::ApiError,
};

/// Handles an apply patch.
pub(super) async fn answer(
    shared: &Arc<ServerState>,
    request: &Request,
    options: &WriteOptions,
) -> Result<Reply, ApiError> {
    if request.query.get("fieldManager").is_none() {
        let mut errors = Errors::new();
        errors.required(&Path::new("fieldManager"), "is required for apply patch");
        return Err(ApiError::invalid("meta.k8s.io", "PatchOptions", "", &errors));
    }
    let (mut config, warnings) = decode::object(request, options.validation)?;
    decode::check_place(&request.target, &mut config)?;
    let ways = Ways {
        change: |old: &Value| managed_fields::applied(request, options, Some(old), &config),
        make: |uid: &str| made(request, options, &config, uid),
        // Apply has already recorded field ownership.
        changed: |_, _, _, _| Ok(()),
        made: |_, _, _| Ok(()),
    };
    let reply = upsert::answer(shared, request, options, ways).await?;
    let told = if reply.code == 201 { (request.target.kind.hooks.warnings)(&config) } else { Vec::new() };
    Ok(reply.warn(warnings).warn(told))
}

/// Builds a new object from an apply configuration.
fn made(request: &Request, options: &WriteOptions, config: &Value, uid: &str) -> Result<Value, ApiError> {
    let target = &request.target;
    if target.sub.is_some() || !meta::uid(config).is_empty() {
        return Err(ApiError::not_found(target.kind, &target.name));
    }
    let new = managed_fields::applied(request, options, None, config)?;
    let entries = meta::get(&new).and_then(|m| m.get("managedFields")).cloned();
    let mut new = create::prepare(request, new, uid)?;
    meta::set(&mut new, "managedFields", entries);
    Ok(new)
}
