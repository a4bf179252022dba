//! Authorizes requests with RBAC, the node authorizer and webhooks. Requests from Mesh's own components skip the
//! webhooks, so that a webhook that runs in the cluster can always be started.
//!
//! A request is first evaluated against local state. A denied request is evaluated again against the latest state, so a
//! client can use a new grant, or a pod just bound to its node, as soon as it has observed it. See
//! <https://kubernetes.io/docs/reference/access-authn-authz/authorization/>.

mod webhooks;

use std::time::Duration;

use auth::user::ANONYMOUS;
use auth::{Attributes, Authorizer, AuthzResult};
use store::{Freshness, ReadError};
use tokio::time::timeout;

pub(crate) use self::webhooks::Decisions;
use crate::http::query::Query;
use crate::request::route::{Target, Verb};
use crate::request::{Request, User, attributes};
use crate::state::ServerState;
use crate::state::rbac::Authorizers;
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

/// Runs a check with all authorizers, including webhooks.
pub(crate) async fn decide<T>(shared: &ServerState, check: impl Fn(&dyn Authorizer) -> T) -> T {
    Decisions::prepare(shared, |chain| drop(check(chain))).await.apply(shared, &check)
}

/// Like [`decide`], but runs the check again on the latest state if it fails.
///
/// # Errors
/// The last denial.
pub(crate) async fn decide_with_retry<T, E>(
    shared: &ServerState,
    user: &User,
    check: impl Fn(&dyn Authorizer) -> Result<T, E>,
) -> Result<T, E> {
    match decide(shared, &check).await {
        Err(_) if catch_up(shared, user).await => decide(shared, &check).await,
        result => result,
    }
}

/// Evaluates a client's request.
pub(crate) async fn authorize(shared: &ServerState, attrs: &Attributes<'_>) -> AuthzResult {
    decide_with_retry(shared, attrs.user, |chain| granted(chain.authorize(attrs))).await.unwrap_or_else(|denied| denied)
}

/// Evaluates a request from one of Mesh's own components.
pub(crate) async fn authorize_internal(shared: &ServerState, attrs: &Attributes<'_>) -> AuthzResult {
    let attrs = &auth::node::for_built_in_kubelet(attrs);
    check_with_retry(shared, attrs.user, |rules| granted(rules.authorize(attrs))).await.unwrap_or_else(|denied| denied)
}

/// Turns a denial into an `Err`, which makes the caller retry on the latest state.
fn granted(result: AuthzResult) -> Result<AuthzResult, AuthzResult> {
    if result.is_allowed() { Ok(result) } else { Err(result) }
}

/// Turns a denial into a 403 error.
pub(crate) fn enforce(attrs: &Attributes<'_>, result: &AuthzResult) -> Result<(), ApiError> {
    match (result.is_allowed(), attrs.is_resource) {
        (true, _) => Ok(()),
        (false, true) => {
            let of = api::status::GroupResource::new(attrs.group, attrs.resource);
            Err(api::status::Status::forbidden(of, attrs.name, result.message(attrs)).into())
        }
        (false, false) => Err(ApiError::forbidden_path(&attrs.user.name, attrs.verb, attrs.path)),
    }
}

/// Authorizes a resource request from one of Mesh's own components.
///
/// # Errors
/// 403 if the request is denied.
pub(crate) async fn internal(shared: &ServerState, request: &Request) -> Result<(), ApiError> {
    let attrs = attributes::attributes(&request.user, Some(request.verb), &request.target, &request.query);
    let result = authorize_internal(shared, &attrs).await;
    request.audit.set_decision(&result);
    enforce(&attrs, &result)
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
    request(shared, &attributes::attributes(user, Some(verb), target, query)).await
}

/// Authorizes a resource or non-resource request.
///
/// # Errors
/// 403 if the request is denied.
pub(crate) async fn request(shared: &ServerState, attrs: &Attributes<'_>) -> Result<(), ApiError> {
    enforce(attrs, &authorize(shared, attrs).await)
}
