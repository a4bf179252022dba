//! `GET /mesh/v1/problems`: the cluster's list of problems.

use http::Response;

use super::MonitoringRequest;
use super::permissions::{self, EVENTS, NODES};
use crate::authorizer;
use crate::http::body::ReplyBody;
use crate::status::ApiError;

/// Serves the list.
pub(super) async fn handle(req: MonitoringRequest<'_>) -> Result<Response<ReplyBody>, ApiError> {
    // Like Events, the list names routes and volumes of every namespace.
    for permission in [NODES, EVENTS] {
        authorizer::request(req.shared, &permissions::within(&req.user, permission, "")).await?;
    }

    req.respond(200, "application/json", req.shared.monitoring.records()?.problems())
}
