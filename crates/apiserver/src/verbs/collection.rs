//! DELETECOLLECTION: deletes each selected object as if by a separate request, and returns the list.

use std::sync::Arc;

use store::Freshness;

use super::{delete, list};
use crate::admission::plugins::node_restriction;
use crate::object;
use crate::request::options::DeleteOptions;
use crate::request::route::{Target, Verb};
use crate::request::selectors::Selection;
use crate::request::{Items, Payload, Reply, Request};
use crate::state::ServerState;
use crate::status::ApiError;

/// Deletes the objects that exist now. Objects created in the meantime are kept.
pub(super) async fn handle(shared: &Arc<ServerState>, request: Request) -> Result<Reply, ApiError> {
    let options = DeleteOptions::of(&request)?;
    let target = &request.target;
    let selection = Selection::of(&target.kind, &target.namespace, &request.query)?;
    node_restriction::check_submitted(&request, None, None)?;

    let view = shared.storage.read(Freshness::Linearizable).await?;
    let items = list::select(shared, &target.kind, &view, &selection, 0, None, request.now).await?;

    for record in &items.records {
        let item = Target {
            name: object::name_of(&record.key).to_owned(),
            namespace: namespace_of(&record.key),
            ..target.clone()
        };
        let request = Request { target: item, verb: Verb::Delete, ..request.clone() };
        // An object that was deleted in the meantime is not an error.
        match delete::delete(shared, &request, &options).await {
            Err(error) if error.code() != 404 => return Err(error),
            _ => {}
        }
    }

    let items = Items { continue_token: String::new(), remaining: None, ..items };
    Ok(Reply {
        code: 200,
        payload: Payload::List(items),
        warnings: delete::warning(&target.kind, &options).into_iter().collect(),
    })
}

fn namespace_of(key: &str) -> String {
    api::key::parse(key).map(|parts| parts.namespace.to_owned()).unwrap_or_default()
}
