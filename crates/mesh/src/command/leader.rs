//! `mesh leader move`: transfers Raft leadership, for example before maintenance or because the leader is slow.

use anyhow::Result;
use cli_common::admin::Request;
use cli_common::legacy_json::{self as fields, with_both_names};
use serde::{Deserialize, Serialize};

use crate::admin::target::Target;
use crate::cli::LeaderCommand;

/// The result of a leadership transfer.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LeaderTransfer {
    /// The name of the current leader.
    pub(crate) leader: String,
    /// The name of the previous leader.
    pub(crate) former: String,
}

/// Requests the transfer.
pub(crate) async fn run(command: LeaderCommand) -> Result<()> {
    let LeaderCommand::Move { node, client_args } = command;
    let transfer: LeaderTransfer = Target::select(&client_args.at).await?.call(&Request::MoveLeader { node }).await?;

    let message = if transfer.leader == transfer.former {
        format!("node {} is already the leader", transfer.leader)
    } else {
        format!("node {} is now the leader (previously {})", transfer.leader, transfer.former)
    };
    client_args.output.print(&with_both_names(&transfer, fields::LEADER)?, message)
}
