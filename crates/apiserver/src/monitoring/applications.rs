//! `GET /mesh/v1/applications`: the verdict of each workload.

use http::Response;

use super::MonitoringRequest;
use super::permissions::{self, PODS};
use crate::authorizer;
use crate::http::body::ReplyBody;
use crate::status::ApiError;

/// Serves the verdicts of the requested namespace, or of all namespaces.
pub(super) async fn handle(req: MonitoringRequest<'_>) -> Result<Response<ReplyBody>, ApiError> {
    let namespace = req.query.get("namespace").unwrap_or_default();
    authorizer::request(req.shared, &permissions::within(&req.user, PODS, namespace)).await?;

    req.respond(200, "application/json", req.shared.monitoring.records()?.applications(namespace))
}
