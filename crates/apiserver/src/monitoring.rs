//! The monitoring endpoints under `/mesh/`, which query the log, event and metric history of all nodes. The node
//! provides a [`MonitoringBackend`]. This module authorizes the user, queries every node and merges the results.
//!
//! These paths are not resources. A caller needs no permission for the path, only the permission to read the live
//! equivalent. Per-tenant limits bound the resources that queries can use.

mod applications;
mod audit;
mod encode;
mod events;
mod fan_out;
mod logs;
mod loki;
mod network;
pub(crate) mod permissions;
mod problems;
mod prometheus;
pub(crate) mod routes;
mod rules;
mod samples;
mod servers;
mod state_metrics;
mod times;

use std::sync::Arc;

use http::{Method, Response, header};
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use monitoring_promql::Budget;

use self::routes::Endpoint;
pub use self::routes::paths;
use crate::credentials::client_certificates::RequestLifetime;
use crate::http::body::{self, ReplyBody};
use crate::http::query::Query;
pub use crate::node_client::monitoring::{MonitoringBackend, Node, NodeQuery, NodeQueryError};
use crate::request::User;
use crate::request::head::Head;
use crate::response::{compress, plain};
use crate::state::ServerState;
use crate::state::query_limits::{EVALUATION_TIMEOUT, Tenant};
use crate::status::ApiError;
use crate::streams::events::Socket;

/// Total length of the parameters of one request, from its URL and its form.
const PARAMETER_BYTES_MAX: usize = 128 << 10;

/// Maximum number of parameters of one request. Each `match[]` is compiled and evaluated by itself.
const PARAMETERS_MAX: usize = 128;

/// An authorized request.
struct MonitoringRequest<'a> {
    shared: &'a Arc<ServerState>,
    user: Arc<User>,
    tenant: Arc<Tenant>,
    query: Query,
    lifetime: RequestLifetime,
}

impl MonitoringRequest<'_> {
    /// Runs part of a query off the serving threads: see [`Tenant::evaluate`].
    async fn evaluate<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Budget) -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        self.tenant.evaluate(EVALUATION_TIMEOUT, work).await
    }

    /// A response whose body is charged to the tenant until it is sent.
    fn respond(&self, code: u16, media: &'static str, body: Vec<u8>) -> Result<Response<ReplyBody>, ApiError> {
        Ok(plain(code, media, ReplyBody::Full(self.tenant.buffer(body)?)))
    }
}

/// Handles a request for one of the monitoring routes.
pub(crate) async fn handle(
    shared: &Arc<ServerState>,
    user: Arc<User>,
    head: &Head,
    body: Incoming,
    upgrade: Option<OnUpgrade>,
    lifetime: RequestLifetime,
) -> Result<Response<ReplyBody>, ApiError> {
    let (endpoint, rest) = routes::find(&head.segments).ok_or_else(ApiError::no_such_path)?;
    let tenant = shared.monitoring.limits.tenant(&user.name);
    let query = parameters(shared, head, body).await?;
    let authorized = MonitoringRequest { shared, user, tenant, query, lifetime };

    let rest: Vec<&str> = rest.iter().map(String::as_str).collect();
    match endpoint {
        Endpoint::Logs => logs::handle(authorized).await,
        Endpoint::Events => events::handle(authorized).await,
        Endpoint::Audit => audit::handle(authorized).await,
        Endpoint::StateMetrics => {
            state_metrics::handle(authorized).await.map(|response| compress::maybe(head, response))
        }
        Endpoint::Applications => applications::handle(authorized).await,
        Endpoint::Network => network::handle(authorized).await,
        Endpoint::Problems => problems::handle(authorized).await,
        Endpoint::Servers => servers::handle(authorized).await,
        Endpoint::Timeline => problems::handle_timeline(authorized).await,
        Endpoint::LokiTail => {
            let socket = Socket::negotiate(shared, head, upgrade)?;
            Ok(socket.send(loki::tail::messages(authorized).await?))
        }
        Endpoint::Loki => loki::handle(authorized, &rest).await,
        Endpoint::Prometheus => prometheus::handle(authorized, &rest).await,
    }
}

/// Returns the parameters from the URL and from a posted form, which Grafana uses for long queries.
async fn parameters(shared: &ServerState, head: &Head, body: Incoming) -> Result<Query, ApiError> {
    let form = match head.method {
        Method::GET | Method::HEAD => Query::default(),
        Method::POST => {
            let media = head.text(header::CONTENT_TYPE).unwrap_or_default();
            if !media.starts_with("application/x-www-form-urlencoded") {
                return Err(ApiError::bad_request(
                    "expected a form with content type application/x-www-form-urlencoded",
                ));
            }
            Query::parse(&String::from_utf8_lossy(&body::read(body, shared.config.body_timeout()).await?))
        }
        _ => return Err(ApiError::method_not_allowed()),
    };

    let pairs = || head.query.pairs().chain(form.pairs());
    if pairs().count() > PARAMETERS_MAX {
        return Err(ApiError::bad_request(format!("the request has more than {PARAMETERS_MAX} parameters")));
    }
    if pairs().map(|(name, value)| name.len() + value.len()).sum::<usize>() > PARAMETER_BYTES_MAX {
        return Err(ApiError::bad_request(format!("the parameters are longer than {PARAMETER_BYTES_MAX} bytes")));
    }
    Ok(Query::from_pairs(pairs().map(|(name, value)| (name.to_owned(), value.to_owned())).collect()))
}
