//! `mesh remove`: another member is gone for good, and somebody says so.

use anyhow::Result;
use serde::{Deserialize, Serialize};

use crate::admin::{Request, client};
use crate::cli::Ask;

/// Whom the cluster has forgotten.
#[derive(Debug, Serialize, Deserialize)]
struct Removed {
    name: String,
    id: String,
}

/// Asks the running node of this machine to see to it.
pub(crate) async fn run(node: String, force: bool, ask: &Ask) -> Result<()> {
    let removed: Removed = client::ask(&ask.at.data_dir, &Request::Remove { node, force }).await?;
    let words = format!(
        "node {} ({}) is removed: its id and key are refused for ever; its Node object goes now, its pods within a \
         minute\nto add its machine again and keep its volumes, delete member.json in its data directory and run \
         `mesh join --replace`",
        removed.name, removed.id
    );
    ask.output.tell(&removed, words)
}
