//! `mesh remove`: removes a permanently lost member from the cluster.

use anyhow::Result;
use serde::{Deserialize, Serialize};

use crate::admin::{Request, client};
use crate::cli::ClientArgs;

/// The member that was removed.
#[derive(Debug, Serialize, Deserialize)]
struct RemovedMember {
    name: String,
    id: String,
}

/// Requests the removal through the local node.
pub(crate) async fn run(node: String, force: bool, client_args: &ClientArgs) -> Result<()> {
    let removed: RemovedMember = client::call(&client_args.at.data_dir, &Request::Remove { node, force }).await?;
    let message = format!(
        "node {} ({}) is removed and can never use its ID and key again; its Node object is deleted now, and \
         its pods within a minute\nto add the machine again and keep its volumes, delete member.json in its \
         data directory and run `mesh join --replace`\nbefore you discard its disk, check `mesh volume list` for \
         volumes and backups that were on it",
        removed.name, removed.id
    );
    client_args.output.print(&removed, message)
}
