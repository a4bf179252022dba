//! Describes a join request for the audit log.

use apiserver::AuditAction;
use auth::User;
use http::StatusCode;
use net_cluster::admit::{Arrival, Decision};
use net_cluster::wire::{JoinRejection, JoinRequest};

/// Any client can send a request, so only an admitted node counts as authenticated.
pub(super) fn action(request: &JoinRequest, arrival: &Arrival, decision: &Decision) -> AuditAction {
    let action = AuditAction::new("join", "members", &request.name)
        .with_address(Some(arrival.from.ip()))
        .with("token-id", request.token)
        .with("member-id", request.node)
        .with("replace", request.replace);

    match decision {
        // A member that repeats its request is known by its key, whichever token it names.
        Ok((response, _)) if response.already => action.by(User::new(&format!("mesh:member:{}", request.node), &[])),
        Ok(_) => action.by(User::new(&format!("mesh:token:{}", request.token), &[])),
        Err(JoinRejection::Busy { .. }) => action.with_status(StatusCode::SERVICE_UNAVAILABLE),
        Err(rejection) => action.with_status(StatusCode::FORBIDDEN).with("reason", rejection),
    }
}
