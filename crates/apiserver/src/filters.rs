//! The filter chain. Every HTTP request passes it once before it is handled, except for the dashboard's static files and
//! its sign-in endpoint.
//!
//! The order is authentication, audit, impersonation, authorization, timeout and flow control. No filter reads the
//! request body.

pub(crate) mod authentication;
mod authorization;
mod flow_control;
mod impersonation;
mod timeout;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use auth::Attributes;
use auth::audit::Stage;
use auth::user::ANONYMOUS;

use self::flow_control::Seats;
use crate::audit;
use crate::request::User;
use crate::request::audit_trail::AuditTrail;
use crate::request::head::{Head, Session};
use crate::router::{Destination, Route};
use crate::state::ServerState;
use crate::status::ApiError;

/// A request that has passed all filters.
pub(crate) struct Accepted {
    /// The authenticated user.
    pub(crate) caller: Arc<User>,
    /// The user after impersonation.
    pub(crate) user: Arc<User>,
    /// Must be held until the handler returns.
    pub(crate) seats: Seats,
    /// The time limit of a request that is not long-running.
    pub(crate) timeout: Duration,
}

/// Why the chain rejected a request.
pub(crate) enum Rejection {
    /// Authentication, impersonation or authorization failed, or the timeout is invalid.
    Denied(ApiError),
    /// Flow control found no seat in time.
    Throttled(ApiError),
}

/// Runs all filters, and starts the audit record in `trail`. Updates `route` if the request is for a kind that was defined a moment ago.
pub(crate) async fn run(
    shared: &Arc<ServerState>,
    session: &Session,
    head: &mut Head,
    route: &mut Route,
    trail: &mut AuditTrail,
) -> Result<Accepted, Rejection> {
    let stale_token = OnceLock::new();
    let authenticated = authentication::user(shared, session, head, &stale_token).await;
    if let Some(credential) = audit::sign_in::credential(session, head) {
        Box::pin(audit::sign_in::record(shared, session, credential, authenticated.as_deref())).await;
    }

    let caller = match authenticated {
        Ok(caller) => caller,
        Err(error) => {
            let trail =
                audit::begin(shared, session, head, &route.destination.attributes(&User::default(), head)).await;
            trail.record_unauthenticated(audit::status(&error));
            return Err(Rejection::Denied(error));
        }
    };

    tracing::Span::current().record("user", caller.name.as_str());
    if caller.name != ANONYMOUS {
        session.mark_authenticated();
    }

    if route.may_be_stale(head) {
        Box::pin(refresh_route(shared, &caller, head, route)).await;
    }

    let destination = &route.destination;
    // The record names the caller, and starts before impersonation and authorization so that their denials are audited.
    *trail = audit::begin(shared, session, head, &destination.attributes(&caller, head)).await;
    if let Some(stale) = stale_token.get() {
        stale.annotate(trail);
    }
    trail.record(Stage::RequestReceived);

    let user = impersonation::apply(shared, caller.clone(), head, destination).await.map_err(Rejection::Denied)?;
    if !Arc::ptr_eq(&user, &caller) {
        trail.set_impersonated(&user);
    }

    authorization::check(shared, &user, head, destination, trail).await.map_err(Rejection::Denied)?;
    if destination.is_long_running() {
        // An administrator may have allowed anonymous watches.
        session.mark_authenticated();
    }

    // Monitoring queries have a `timeout` parameter in Prometheus's syntax.
    let timeout = match destination.is_long_running() || matches!(destination, Destination::Monitoring(_)) {
        true => shared.config.request_timeout(),
        false => timeout::parse(&head.query, shared.config.request_timeout()).map_err(Rejection::Denied)?,
    };
    let seats = flow_control::acquire(shared, &user, head, route, timeout).await.map_err(Rejection::Throttled)?;
    Ok(Accepted { caller, user, seats, timeout })
}

/// Routes the request again with the latest CRDs. That costs a linearizable read, so it is skipped for an anonymous
/// user and if impersonation is denied.
async fn refresh_route(shared: &ServerState, caller: &Arc<User>, head: &mut Head, route: &mut Route) {
    let attributes = Attributes::path(caller, "get", &head.path);
    let user = impersonation::impersonated(shared, Arc::clone(caller), head, &attributes).await;
    if user.is_ok_and(|user| user.name != ANONYMOUS) {
        route.refresh(shared, head).await;
    }
}
