//! The verb handlers. Each is generic over kinds.

use std::sync::Arc;

use api::kinds::component_status::COMPONENT_STATUS;
use api::kinds::pod::binding::BINDING;

use crate::request::route::Verb;
use crate::request::{Reply, Request};
use crate::state::ServerState;
use crate::status::ApiError;

mod additions;
mod apply;
pub(crate) mod binding;
mod collection;
pub mod commit;
mod component_status;
mod context;
mod create;
mod delete;
pub(crate) mod eviction;
mod get;
mod k3s_compat;
mod lifecycle;
pub(crate) mod list;
pub mod managed_fields;
mod own_objects;
mod patch;
pub mod pipeline;
pub mod resource_version;
pub mod reviews;
mod scale;
pub(crate) mod token_last_used;
pub mod token_request;
pub(crate) mod token_use;
pub(crate) mod update;
mod upsert;
pub mod watch;

/// Dispatches an authorized request. Every handler except GET is boxed, because a write's future is many times larger
/// and would be moved with every request.
pub(crate) async fn handle(shared: &Arc<ServerState>, request: Request) -> Result<Reply, ApiError> {
    if request.target.kind.is(&BINDING) {
        return Box::pin(binding::handle(shared, request)).await;
    }
    if request.target.kind.is(&COMPONENT_STATUS) {
        return Box::pin(component_status::handle(shared, &request)).await;
    }
    if !request.target.kind.is_stored() {
        return Box::pin(reviews::handle(shared, request)).await;
    }

    match (request.verb, request.target.sub.map(|sub| sub.name)) {
        (Verb::Create, Some("token")) => Box::pin(token_request::handle(shared, request)).await,
        (Verb::Create, Some("binding")) => Box::pin(binding::handle(shared, request)).await,
        (Verb::Create, Some("eviction")) => Box::pin(eviction::handle(shared, request)).await,
        (Verb::Get | Verb::Update | Verb::Patch, Some("scale")) => Box::pin(scale::handle(shared, request)).await,
        (Verb::Create, _) => Box::pin(create::handle(shared, request)).await,
        (Verb::Get, _) => get::handle(shared, request).await,
        (Verb::List, _) => Box::pin(list::handle(shared, request)).await,
        (Verb::Watch, _) => Box::pin(watch::handle(shared, request)).await,
        (Verb::Update, _) => Box::pin(update::handle(shared, request)).await,
        (Verb::Patch, _) => Box::pin(patch::handle(shared, request)).await,
        (Verb::Delete, _) => Box::pin(delete::handle(shared, request)).await,
        (Verb::DeleteCollection, _) => Box::pin(collection::handle(shared, request)).await,
        (Verb::Options, _) => Err(ApiError::method_not_allowed()),
    }
}
