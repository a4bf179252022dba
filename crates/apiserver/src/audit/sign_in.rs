//! Records sign-ins to the dashboard.
//!
//! The dashboard has no session on the server. To sign in, it sends a marked SelfSubjectReview with the user's
//! credentials. With single sign-on, it first has the server redeem a code for a token.

use auth::User;
use http::{Method, StatusCode, header};

use super::action::{self, AuditAction};
use crate::request::head::{Head, Session};
use crate::state::ServerState;
use crate::status::ApiError;

const REVIEW_PATH: &str = "/apis/authentication.k8s.io/v1/selfsubjectreviews";

/// Returns the kind of credential if a request is a sign-in. A visit to the sign-in page presents none.
pub(crate) fn credential(session: &Session, head: &Head) -> Option<&'static str> {
    if head.method != Method::POST || head.path != REVIEW_PATH || head.query.get("dashboardSignIn").is_none() {
        return None;
    }
    if session.certificate.is_some() {
        return Some("certificate");
    }

    head.headers.contains_key(header::AUTHORIZATION).then_some("token")
}

/// Records an attempt to sign in with this kind of credential.
pub(crate) async fn record(
    shared: &ServerState,
    session: &Session,
    credential: &str,
    outcome: Result<&User, &ApiError>,
) {
    let attempt = AuditAction::new("create", "signins", credential).with_address(session.client);
    let attempt = match outcome {
        Ok(user) => attempt.by(user.clone()),
        Err(error) => attempt.with_status(StatusCode::from_u16(error.code()).unwrap_or(StatusCode::UNAUTHORIZED)),
    };

    action::record(shared, attempt).await;
}
