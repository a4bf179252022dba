//! API Priority and Fairness: waits until the request may run.

use std::time::Duration;

use auth::Attributes;
use tokio::time::{Instant, timeout_at};

use crate::flow_control::Seat;
use crate::request::head::Head;
use crate::request::{User, attributes};
use crate::router::{Destination, Route};
use crate::state::ServerState;
use crate::state::query_limits::Permit;
use crate::status::ApiError;

/// The capacity that a running request occupies. Dropping this value releases it.
pub(crate) struct Seats {
    _priority_level: Option<Seat>,
    _tenant: Option<Permit>,
    /// When the request started to wait.
    pub(crate) queued_at: Instant,
}

/// Waits for a seat, and records the matching FlowSchema in `route`. Long-running requests need no seat.
pub(super) async fn acquire(
    shared: &ServerState,
    user: &User,
    head: &Head,
    route: &mut Route,
    timeout: Duration,
) -> Result<Seats, ApiError> {
    let mut seats = Seats { _priority_level: None, _tenant: None, queued_at: Instant::now() };
    let (attributes, reads) = match &route.destination {
        destination if destination.is_long_running() => return Ok(seats),
        Destination::Resource { target, verb: Some(verb), format: Some(_) } => {
            (attributes::attributes(user, Some(*verb), target, &head.query), verb.reads())
        }
        Destination::ResourceMetrics { info, format: Some(_) } => (info.attributes(user), true),
        Destination::Images { info, .. } => (info.attributes(user), info.verb == "list"),
        Destination::Admin(operation) => (crate::node_client::admin::attributes(*operation, user), false),
        Destination::NonResource | Destination::Monitoring(_) => (Attributes::path(user, "get", &head.path), true),
        // The handler responds with 405 or 406 and does no work.
        _ => return Ok(seats),
    };

    route.flow_schema = shared.flow.classify(&attributes);
    let seat = shared.flow.acquire_seat(route.flow_schema.as_deref(), &attributes, reads, timeout);
    if !matches!(route.destination, Destination::Monitoring(_)) {
        seats._priority_level = Some(seat.await?);
        return Ok(seats);
    }

    let tenant = shared.monitoring.limits.tenant(&user.name);
    // Acquire the tenant's permit first, so that a request that waits for it holds no seat of a priority level.
    let both = async { Ok::<_, ApiError>((Some(tenant.admit().await?), Some(seat.await?))) };
    let both = Box::pin(timeout_at(seats.queued_at + timeout, both));
    (seats._tenant, seats._priority_level) = both.await.map_err(|_| ApiError::timeout())??;
    Ok(seats)
}
