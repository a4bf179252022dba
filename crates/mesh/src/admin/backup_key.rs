//! The server side of the options of `mesh backup key`.

use actors::Node;
use admin_protocol::KeyRequest;
use anyhow::{Result, anyhow};
use api_json::{Value, json};
use pki::recovery_key;

pub(super) async fn handle(node: &Node, request: KeyRequest) -> Result<Value> {
    super::secrets::voter_secrets(node).await?;

    let response = match request {
        KeyRequest::List => node.store.view().await.map(|view| json!(recovery_key::generations(&view))),
        KeyRequest::Get(generation) => {
            recovery_key::load_generation(&node.recovery_keys, generation).await.map(|key| key.expose().into())
        }
        KeyRequest::New => recovery_key::start_generation(&node.recovery_keys).await.map(Value::from),
        KeyRequest::Import(text) => recovery_key::import(&node.recovery_keys, text.parse()?).await.map(Value::from),
    };
    response.map_err(|error| anyhow!(error))
}
