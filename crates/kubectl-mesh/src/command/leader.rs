//! `mesh leader move`: transfers Raft leadership, for example before maintenance or because the leader is slow.

use admin_protocol::Request;
use admin_protocol::members::LeaderTransfer;
use anyhow::Result;
use clap::Subcommand;
use cli_common::legacy_json::{self as fields, with_both_names};

use crate::args::ClusterArgs;
use crate::target::Target;

#[derive(Debug, Subcommand)]
pub enum LeaderCommand {
    /// Transfer leadership to another voter, for example before maintenance on the leader
    Move {
        /// Name or ID of the new leader, as shown by `mesh status` [default: the most up-to-date voter]
        node: Option<String>,
        #[command(flatten)]
        client_args: ClusterArgs,
    },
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
