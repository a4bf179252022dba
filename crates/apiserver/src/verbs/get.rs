//! GET of one object. Spec: <https://kubernetes.io/docs/reference/using-api/api-concepts/#resource-versions>.

use std::sync::Arc;

use store::Freshness;

use super::resource_version;
use crate::object;
use crate::request::{Object, Reply, Request};
use crate::state::ServerState;
use crate::status::ApiError;

/// Returns the stored object.
pub(super) async fn handle(shared: &Arc<ServerState>, request: Request) -> Result<Reply, ApiError> {
    let target = &request.target;
    let freshness = resource_version::freshness(request.query.get("resourceVersion"))?;
    let view = shared.storage.read(freshness).await?;

    let key = object::key(&target.kind, &target.namespace, &target.name);
    let record = view.get(&key).ok_or_else(|| ApiError::not_found(&target.kind, &target.name))?;

    let warnings = (freshness == Freshness::Any).then(|| resource_version::age_warning(shared)).flatten();
    Ok(Reply::ok(Object::Stored(Arc::clone(record))).warn(warnings))
}
