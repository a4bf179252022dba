//! `mesh remove`: removes a permanently lost member from the cluster.

use anyhow::Result;
use serde::{Deserialize, Serialize};

use crate::admin::Request;
use crate::admin::target::Target;
use crate::cli::ClusterArgs;

/// The member that was removed.
#[derive(Debug, Serialize, Deserialize)]
struct RemovedMember {
    name: String,
    id: String,
}

/// Requests the removal.
pub(crate) async fn run(node: String, force: bool, client_args: &ClusterArgs) -> Result<()> {
    let removed: RemovedMember = Target::select(&client_args.at).await?.call(&Request::Remove { node, force }).await?;
    let message = format!(
        "node {} ({}) is removed and can never use its ID and key again; its Node object is deleted now, and \
         its pods within a minute\nto add the machine again and keep its volumes, delete member.json in its \
         data directory and run `mesh join --replace`\nbefore you discard its disk, check `mesh volume list` for \
         volumes and backups that were on it",
        removed.name, removed.id
    );
    client_args.output.print(&removed, message)
}
