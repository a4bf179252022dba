//! `mesh snapshot`: this node's state goes to its disk now, before a restart or to free the log's room.

use std::time::Duration;

use anyhow::Result;
use serde::{Deserialize, Serialize};

use crate::admin::{Request, client};
use crate::cli::Ask;
use crate::legacy::json::{self as fields, with_both_names};

/// How long it may take: 8 GB on a disk that writes 20 MB/s, with room.
const LIMIT: Duration = Duration::from_secs(600);

/// What was written.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Written {
    /// The node's name.
    pub(crate) node: String,
    /// The last entry of the log that is in it.
    pub(crate) entry: u64,
}

/// Asks the running node of this machine.
pub(crate) async fn run(ask: &Ask) -> Result<()> {
    let written: Written = client::ask_for(&ask.at.data_dir, &Request::Snapshot, LIMIT).await?;
    ask.output.tell(
        &with_both_names(&written, fields::SNAPSHOT)?,
        format_args!("node {} has all up to entry {} in a snapshot", written.node, written.entry),
    )
}
