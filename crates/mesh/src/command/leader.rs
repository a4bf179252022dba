//! `mesh leader move`: another voter leads, before this one's machine is worked on or since it is the slowest.

use anyhow::Result;
use serde::{Deserialize, Serialize};

use crate::admin::{Request, client};
use crate::cli::LeaderCommand;
use crate::legacy::json::{self as fields, with_both_names};

/// Who leads now.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Moved {
    /// Its name.
    pub(crate) leader: String,
    /// Name of the one that led.
    pub(crate) former: String,
}

/// Asks the running node of this machine to see to it.
pub(crate) async fn run(command: LeaderCommand) -> Result<()> {
    let LeaderCommand::Move { node, ask } = command;
    let moved: Moved = client::ask(&ask.at.data_dir, &Request::MoveLeader { node }).await?;
    let words = match moved.leader == moved.former {
        true => format!("node {} leads already", moved.leader),
        false => format!("node {} leads now, {} did before", moved.leader, moved.former),
    };
    ask.output.tell(&with_both_names(&moved, fields::LEADER)?, words)
}
