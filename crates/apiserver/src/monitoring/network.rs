//! `GET /mesh/v1/network`: the members, their sites and the paths between them.

use http::Response;

use super::MonitoringRequest;
use super::permissions::{self, NODES};
use crate::authorizer;
use crate::http::body::ReplyBody;
use crate::status::ApiError;

/// Serves the network map.
pub(super) async fn handle(req: MonitoringRequest<'_>) -> Result<Response<ReplyBody>, ApiError> {
    // The route's check also accepts a RoleBinding, which grants nothing on a cluster-scoped resource.
    authorizer::request(req.shared, &permissions::within(&req.user, NODES, "")).await?;
    let map = req.shared.monitoring.records()?.network_map().await;
    req.respond(200, "application/json", map.to_vec())
}
