//! Writes a status condition if it has changed.

use std::sync::Arc;

use api::{
    condition,
    kinds::{Kind, read::text},
    meta,
};
use auth::User;
use serde_json::Value;
use tracing::debug;

use crate::{client::Client, state::ServerState};

/// Sets a condition on an object if its status or reason changed.
pub(crate) async fn tell(shared: &Arc<ServerState>, kind: &'static Kind, one: &mut Value, told: Value) {
    let known = condition::of(one, text(&told, "/type")).map(|known| (&known["status"], &known["reason"]));
    if known == Some((&told["status"], &told["reason"])) {
        return;
    }
    condition::set_in(one, told, clock::now());
    let client = Client::new(shared.clone()).of(User::new("system:apiserver", &["system:masters"]), "mesh");
    // Another API server may have written it first. The next probe sees that.
    if let Err(error) = client.update(kind, "status", one).await {
        debug!(%error, name = meta::name(one), "cannot update status condition");
    }
}
