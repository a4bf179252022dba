//! May he? RBAC and the node authorizer, on an index that follows the store. Main type: [`Rules`].
//!
//! What this node has is asked first. A refusal gets a second chance on the newest state, so that whoever was told of a
//! grant, or of a pod bound to his node, may use it at once.
//! Spec: <https://kubernetes.io/docs/reference/access-authn-authz/authorization/>.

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

/// Longest that a refusal waits for the newest state.
const SECOND_CHANCE: Duration = Duration::from_secs(1);

/// Waits until the index holds all that is acknowledged. Tells whether it does: not for strangers, who have been told of
/// nothing, nor without a quorum.
pub(crate) async fn catch_up(shared: &ServerState, user: &User) -> bool {
    let newest = async {
        shared.storage.read(Freshness::Linearizable).await?;
        shared.rules.caught_up().await;
        Ok::<_, ReadError>(())
    };
    user.name != ANONYMOUS && matches!(timeout(SECOND_CHANCE, newest).await, Ok(Ok(())))
}

/// Asks whether a user may, and once more on the newest state where he may not.
///
/// # Errors
/// The last refusal.
pub(crate) async fn ask<T, E>(shared: &ServerState, user: &User, may: impl Fn(&Rules) -> Result<T, E>) -> Result<T, E> {
    match may(&shared.rules) {
        Err(_) if catch_up(shared, user).await => may(&shared.rules),
        told => told,
    }
}

/// May this request go on?
///
/// # Errors
/// 403 where not.
pub(crate) async fn resource(shared: &ServerState, request: &Request) -> Result<(), ApiError> {
    self::target(shared, &request.user, request.verb, &request.target, &request.query).await
}

/// May this user do this to that?
///
/// # Errors
/// 403 where not.
pub(crate) async fn target(
    shared: &ServerState,
    user: &User,
    verb: Verb,
    target: &Target,
    query: &Query,
) -> Result<(), ApiError> {
    ask(shared, user, |rules| rules.may(user, verb, target, query)).await
}

/// May this user touch this path?
///
/// # Errors
/// 403 where not.
pub(crate) async fn path(shared: &ServerState, user: &User, verb: &str, path: &str) -> Result<(), ApiError> {
    let asked = Attributes::path(user, verb, path);
    let told = ask(shared, user, |rules| granted(rules.ask(&asked))).await;
    told.map_err(|_| ApiError::forbidden_path(&user.name, verb, path))
}

/// May this request go on, whatever it is about?
///
/// # Errors
/// 403 where not.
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
