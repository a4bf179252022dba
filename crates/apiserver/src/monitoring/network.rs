//! `GET /mesh/v1/network`: the members, their sites, the paths between them and the addresses that they announce.

use http::Response;
use serde_json::{Map, Value};

use super::MonitoringRequest;
use super::permissions::{self, NODES, Permission};
use crate::authorizer;
use crate::http::body::ReplyBody;
use crate::status::ApiError;

/// The permission to see load balancer addresses, which belong to the Services of any namespace.
const SERVICES: Permission = ["list", "", "services", ""];

/// Serves the network map.
pub(super) async fn handle(req: MonitoringRequest<'_>) -> Result<Response<ReplyBody>, ApiError> {
    // The route's check also accepts a RoleBinding, which grants nothing on a cluster-scoped resource.
    authorizer::request(req.shared, &permissions::within(&req.user, NODES, "")).await?;
    let map = req.shared.monitoring.records()?.network_map().await;

    if authorizer::request(req.shared, &permissions::within(&req.user, SERVICES, "")).await.is_ok() {
        return req.respond(200, "application/json", map.to_vec());
    }

    let mut fields: Map<String, Value> = serde_json::from_slice(&map).unwrap_or_default();
    fields.remove("addresses");
    req.respond(200, "application/json", Value::Object(fields).to_string().into_bytes())
}
