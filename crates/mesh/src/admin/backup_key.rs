//! The server side of the options of `mesh backup key`.

use actors::Node;
use actors::pki::recovery_key;
use anyhow::{Result, anyhow};
use api_json::{Value, json};
use serde::{Deserialize, Serialize};

/// A request about the generations of the recovery key.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum KeyRequest {
    /// Returns [`recovery_key::Generations`].
    List,
    /// Returns the text of one generation's key.
    Get(u32),
    /// Starts the next generation, and returns its number.
    New,
    /// Takes the text of a key, and returns its generation.
    Import(String),
}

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
