//! The command line of `mesh dev`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::text::Output;

#[derive(Debug, Subcommand)]
pub(crate) enum DevCommand {
    /// Create a test cluster, or start its stopped nodes
    Up {
        /// Number of nodes
        #[arg(long, default_value_t = 3)]
        nodes: u16,
        /// Configuration file for all nodes, as for `mesh up --config`. It stays in effect until you pass another
        #[arg(long, value_name = "FILE")]
        config: Option<PathBuf>,
        /// Create a dual-stack cluster, with IPv4 and IPv6 for nodes, pods and Services
        #[arg(long)]
        dual_stack: bool,
        #[command(flatten)]
        name: DevName,
    },
    /// Show the cluster's nodes and their processes
    Status {
        #[command(flatten)]
        name: DevName,
    },
    /// Print an administrator kubeconfig
    Kubeconfig {
        /// The node whose API endpoint to use [default: the first running node]
        node: Option<String>,
        #[command(flatten)]
        name: DevName,
    },
    /// Kill a node, as in a power failure
    Kill {
        /// Node name, as shown by `mesh dev status`
        node: String,
        /// Kill only this process
        #[arg(long, value_enum)]
        only: Option<crate::dev::Component>,
        #[command(flatten)]
        name: DevName,
    },
    /// Start a node that was killed
    Start {
        /// Node name, as shown by `mesh dev status`
        node: String,
        #[command(flatten)]
        name: DevName,
    },
    /// Stop a cluster and delete all of its data, whatever state it is in
    Down {
        /// Delete every `mesh dev` cluster on this machine
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        name: DevName,
    },
}

/// Selects a `mesh dev` cluster and the output format.
#[derive(Debug, Args)]
pub(crate) struct DevName {
    /// Name of the cluster
    #[arg(long, default_value = "dev")]
    pub(crate) name: String,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    pub(crate) output: Output,
}
