//! Writes a status condition if it has changed.

use std::sync::Arc;

use api::kinds::Kind;
use api::kinds::read::text;
use api::{condition, meta};
use api_json::Value;
use auth::User;
use tracing::debug;

use crate::client::Client;
use crate::state::ServerState;

/// Sets a condition on an object if its status or reason changed.
pub(crate) async fn set_condition(shared: &Arc<ServerState>, kind: &Kind, object: &mut Value, desired: Value) {
    let known = condition::of(object, text(&desired, "/type")).map(|known| (&known["status"], &known["reason"]));
    if known == Some((&desired["status"], &desired["reason"])) {
        return;
    }

    condition::set_in(object, desired, clock::now());
    let client = Client::new(shared.clone()).as_user(User::new("system:apiserver", &["system:masters"]), "mesh");
    // Another API server may have written it first. The next probe sees that.
    if let Err(error) = client.update(kind, "status", object).await {
        debug!(%error, name = meta::name(object), "cannot update status condition");
    }
}
