//! `GET /mesh/v1/problems` and `/mesh/v1/timeline`: the cluster's current problems and its recent failures.

use http::Response;

use super::MonitoringRequest;
use super::permissions::{self, EVENTS, NODES};
use crate::authorizer;
use crate::http::body::ReplyBody;
use crate::status::ApiError;

/// Serves the list.
pub(super) async fn handle(req: MonitoringRequest<'_>) -> Result<Response<ReplyBody>, ApiError> {
    authorize(&req).await?;
    req.respond(200, "application/json", req.shared.monitoring.records()?.problems())
}

/// Serves the timeline.
pub(super) async fn handle_timeline(req: MonitoringRequest<'_>) -> Result<Response<ReplyBody>, ApiError> {
    authorize(&req).await?;
    req.respond(200, "application/json", req.shared.monitoring.records()?.timeline())
}

/// Requires the cluster-wide permissions to list Nodes and Events, because both responses name objects of every
/// namespace.
async fn authorize(req: &MonitoringRequest<'_>) -> Result<(), ApiError> {
    for permission in [NODES, EVENTS] {
        authorizer::request(req.shared, &permissions::within(&req.user, permission, "")).await?;
    }
    Ok(())
}
