//! API Priority and Fairness: waits until the request may run.

use auth::Attributes;
use tokio::time::{Instant, timeout_at};

use crate::flow_control::Seat;
use crate::request::head::Head;
use crate::request::route::Verb;
use crate::request::{User, attributes};
use crate::router::Destination;
use crate::state::ServerState;
use crate::state::query_limits::Permit;
use crate::status::ApiError;
use crate::streams;

/// The capacity that a running request occupies. Dropping this value releases it.
pub(crate) struct Seats {
    _priority_level: Option<Seat>,
    _tenant: Option<Permit>,
    /// When the request started to wait.
    pub(crate) queued_at: Instant,
}

/// Waits for a seat. Watches, streams and requests for aggregated APIs need none, because they are long-running.
pub(super) async fn acquire(
    shared: &ServerState,
    user: &User,
    head: &Head,
    destination: &Destination,
) -> Result<Seats, ApiError> {
    let (queued_at, timeout) = (Instant::now(), shared.config.request_timeout());
    let path = Attributes::path(user, "get", &head.path);
    let (tenant, seat) = match destination {
        // The handler answers these with 405 or 406 and does no work.
        Destination::Resource { verb: None, .. }
        | Destination::Resource { format: None, .. }
        | Destination::ResourceMetrics { format: None, .. } => (None, None),
        Destination::Resource { target, .. } if streams::is_stream(target) => (None, None),
        Destination::Resource { verb: Some(Verb::Watch), .. } | Destination::Aggregated { .. } => (None, None),
        Destination::Resource { target, verb: Some(verb), .. } => {
            let request_attributes = attributes::attributes(user, Some(*verb), target, &head.query);
            (None, Some(shared.flow.acquire_seat(&request_attributes, verb.reads(), timeout).await?))
        }
        Destination::ResourceMetrics { info, .. } => {
            (None, Some(shared.flow.acquire_seat(&info.attributes(user), true, timeout).await?))
        }
        Destination::NonResource => (None, Some(shared.flow.acquire_seat(&path, true, timeout).await?)),
        Destination::Monitoring(_) => {
            let tenant = shared.monitoring.limits.tenant(&user.name);
            let both = async {
                // Acquire the tenant's permit first, so that a request that waits for it holds no seat of a priority
                // level.
                let admitted = tenant.admit().await?;
                Ok::<_, ApiError>((Some(admitted), Some(shared.flow.acquire_seat(&path, true, timeout).await?)))
            };
            Box::pin(timeout_at(queued_at + timeout, both)).await.map_err(|_| ApiError::timeout())??
        }
    };
    Ok(Seats { _priority_level: seat, _tenant: tenant, queued_at })
}
