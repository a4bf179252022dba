//! Authorization with RBAC and the node authorizer, using indexes that are kept in sync with the store.
//!
//! A request is first evaluated against local state. A denied request is evaluated again against the latest state, so a
//! client can use a new grant, or a pod just bound to its node, as soon as it has observed it. See
//! <https://kubernetes.io/docs/reference/access-authn-authz/authorization/>.

use std::time::Duration;

use auth::{Attributes, user::ANONYMOUS};
use store::{Freshness, ReadError};
use tokio::time::timeout;

use crate::{
    http::query::Query,
    request::{
        Request, User,
        route::{Target, Verb},
    },
    state::{
        ServerState,
        rbac::{Rules, granted},
    },
    status::ApiError,
};

/// Maximum time that a denied request waits for the latest state.
const SECOND_CHANCE: Duration = Duration::from_secs(1);

/// Waits until the indexes reflect all acknowledged writes. Returns `false` without a quorum, and for anonymous users,
/// who cannot have observed a write.
pub(crate) async fn catch_up(shared: &ServerState, user: &User) -> bool {
    let newest = async {
        shared.storage.read(Freshness::Linearizable).await?;
        shared.rules.caught_up().await;
        Ok::<_, ReadError>(())
    };
    user.name != ANONYMOUS && matches!(timeout(SECOND_CHANCE, newest).await, Ok(Ok(())))
}

/// Runs an authorization check, and runs it again on the latest state if it fails.
///
/// # Errors
/// The last denial.
pub(crate) async fn ask<T, E>(shared: &ServerState, user: &User, may: impl Fn(&Rules) -> Result<T, E>) -> Result<T, E> {
    match may(&shared.rules) {
        Err(_) if catch_up(shared, user).await => may(&shared.rules),
        told => told,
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
    ask(shared, user, |rules| rules.may(user, verb, target, query)).await
}

/// Authorizes a non-resource request.
///
/// # Errors
/// 403 if the request is denied.
pub(crate) async fn path(shared: &ServerState, user: &User, verb: &str, path: &str) -> Result<(), ApiError> {
    let asked = Attributes::path(user, verb, path);
    let told = ask(shared, user, |rules| granted(rules.ask(&asked))).await;
    told.map_err(|_| ApiError::forbidden_path(&user.name, verb, path))
}

/// Authorizes a resource or non-resource request.
///
/// # Errors
/// 403 if the request is denied.
pub(crate) async fn request(shared: &ServerState, asked: &Attributes<'_>) -> Result<(), ApiError> {
    let told = ask(shared, asked.user, |rules| granted(rules.ask(asked))).await;
    told.map_err(|answer| match asked.is_resource {
        true => {
            let of = api::status::GroupResource::new(asked.group, asked.resource);
            api::status::Status::forbidden(of, asked.name, answer.message(asked)).into()
        }
        false => ApiError::forbidden_path(&asked.user.name, asked.verb, asked.path),
    })
}
