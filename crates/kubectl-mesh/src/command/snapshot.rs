//! `mesh snapshot`: writes a Raft snapshot now, to speed up a restart or to free the log's disk space.

use std::time::Duration;

use admin_protocol::Request;
use admin_protocol::responses::SnapshotInfo;
use anyhow::Result;
use cli_common::legacy_json::{self as fields, with_both_names};

use crate::args::ClusterArgs;
use crate::target::Target;

/// Allows for 8 GB at 20 MB/s, with a margin.
const TIMEOUT: Duration = Duration::from_secs(600);

/// Requests a snapshot.
pub(crate) async fn run(client_args: &ClusterArgs) -> Result<()> {
    let snapshot: SnapshotInfo =
        Target::select(&client_args.at).await?.call_with_timeout(&Request::Snapshot, TIMEOUT).await?;
    client_args.output.print(
        &with_both_names(&snapshot, fields::SNAPSHOT)?,
        format_args!("node {} has a snapshot up to entry {}", snapshot.node, snapshot.entry),
    )
}
