//! Authorizes requests with RBAC and the node authorizer, using the indexes in `state::rbac`.
//!
//! A request is first evaluated against local state. A denied request is evaluated again against the latest state, so a
//! client can use a new grant, or a pod just bound to its node, as soon as it has observed it. See
//! <https://kubernetes.io/docs/reference/access-authn-authz/authorization/>.

use std::time::Duration;

use auth::Attributes;
use auth::user::ANONYMOUS;
use store::{Freshness, ReadError};
use tokio::time::timeout;

use crate::http::query::Query;
use crate::request::route::{Target, Verb};
use crate::request::{Request, User};
use crate::state::ServerState;
use crate::state::rbac::{Authorizers, granted};
use crate::status::ApiError;

/// Maximum time that a denied request waits for the latest state.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// Waits until the indexes reflect all acknowledged writes. Returns `false` without a quorum, and for anonymous users,
/// who cannot have observed a write.
pub(crate) async fn catch_up(shared: &ServerState, user: &User) -> bool {
    let newest = async {
        shared.storage.read(Freshness::Linearizable).await?;
        shared.authorizers.caught_up().await;
        Ok::<_, ReadError>(())
    };
    user.name != ANONYMOUS && matches!(timeout(CATCH_UP_TIMEOUT, newest).await, Ok(Ok(())))
}

/// Runs an authorization check, and runs it again on the latest state if it fails.
///
/// # Errors
/// The last denial.
pub(crate) async fn check_with_retry<T, E>(
    shared: &ServerState,
    user: &User,
    check: impl Fn(&Authorizers) -> Result<T, E>,
) -> Result<T, E> {
    match check(&shared.authorizers) {
        Err(_) if catch_up(shared, user).await => check(&shared.authorizers),
        result => result,
    }
}

/// Authorizes a resource request.
///
/// # Errors
/// 403 if the request is denied.
pub(crate) async fn resource(shared: &ServerState, request: &Request) -> Result<(), ApiError> {
    self::target(shared, &request.user, request.verb, &request.target, &request.query).await
}

/// Authorizes `user` to perform `verb` on `target`.
///
/// # Errors
/// 403 if the request is denied.
pub(crate) async fn target(
    shared: &ServerState,
    user: &User,
    verb: Verb,
    target: &Target,
    query: &Query,
) -> Result<(), ApiError> {
    check_with_retry(shared, user, |rules| rules.check_target(user, verb, target, query)).await
}

/// Authorizes a non-resource request.
///
/// # Errors
/// 403 if the request is denied.
pub(crate) async fn path(shared: &ServerState, user: &User, verb: &str, path: &str) -> Result<(), ApiError> {
    let attrs = Attributes::path(user, verb, path);
    let result = check_with_retry(shared, user, |rules| granted(rules.authorize(&attrs))).await;
    result.map_err(|_| ApiError::forbidden_path(&user.name, verb, path))
}

/// Authorizes a resource or non-resource request.
///
/// # Errors
/// 403 if the request is denied.
pub(crate) async fn request(shared: &ServerState, attrs: &Attributes<'_>) -> Result<(), ApiError> {
    let result = check_with_retry(shared, attrs.user, |rules| granted(rules.authorize(attrs))).await;
    result.map_err(|decision| match attrs.is_resource {
        true => {
            let of = api::status::GroupResource::new(attrs.group, attrs.resource);
            api::status::Status::forbidden(of, attrs.name, decision.message(attrs)).into()
        }
        false => ApiError::forbidden_path(&attrs.user.name, attrs.verb, attrs.path),
    })
}
