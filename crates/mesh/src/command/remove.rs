//! `mesh remove`: removes a permanently lost member from the cluster.

use anyhow::Result;
use serde::{Deserialize, Serialize};

use crate::admin::{Request, client};
use crate::cli::Ask;

/// The member that was removed.
#[derive(Debug, Serialize, Deserialize)]
struct Removed {
    name: String,
    id: String,
}

/// Requests the removal through the local node.
pub(crate) async fn run(node: String, force: bool, ask: &Ask) -> Result<()> {
    let removed: Removed = client::ask(&ask.at.data_dir, &Request::Remove { node, force }).await?;
    let words = format!(
        "node {} ({}) is removed and can never use its ID and key again; its Node object is deleted now, and \
         its pods within a minute\nto add the machine again and keep its volumes, delete member.json in its \
         data directory and run `mesh join --replace`",
        removed.name, removed.id
    );
    ask.output.tell(&removed, words)
}
