//! `mesh snapshot`: writes a Raft snapshot now, to speed up a restart or to free the log's disk space.

use std::time::Duration;

use anyhow::Result;
use serde::{Deserialize, Serialize};

use crate::admin::{Request, client};
use crate::cli::Ask;
use crate::legacy::json::{self as fields, with_both_names};

/// Allows for 8 GB at 20 MB/s, with a margin.
const LIMIT: Duration = Duration::from_secs(600);

/// The snapshot that was written.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Written {
    /// The node's name.
    pub(crate) node: String,
    /// The index of the last log entry in the snapshot.
    pub(crate) entry: u64,
}

/// Requests a snapshot from the local node.
pub(crate) async fn run(ask: &Ask) -> Result<()> {
    let written: Written = client::ask_for(&ask.at.data_dir, &Request::Snapshot, LIMIT).await?;
    ask.output.tell(
        &with_both_names(&written, fields::SNAPSHOT)?,
        format_args!("node {} has a snapshot up to entry {}", written.node, written.entry),
    )
}
