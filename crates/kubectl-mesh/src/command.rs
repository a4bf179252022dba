//! The commands, one per module. Doc comments on their types are the `--help` text.

mod actor_tree;
pub mod audit;
pub mod backup;
pub mod check;
pub mod events;
pub mod image;
pub mod inspect;
pub mod kubeconfig;
pub mod leader;
pub mod logs;
mod ping;
pub mod pod_range;
mod remove;
pub mod revoke;
pub mod rotate;
mod snapshot;
mod status;
pub mod token;
mod ui;
mod verdicts;
mod version;
pub mod volume;

use std::path::PathBuf;

use anyhow::Result;
use clap::Subcommand;

use crate::args::ClusterArgs;

/// The commands that are the same in `mesh` and in `kubectl mesh`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create, list and revoke join tokens
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// Add and list the IP ranges from which nodes' pod CIDRs are allocated
    #[command(subcommand)]
    PodRange(pod_range::PodRangeCommand),
    /// Show the status of this node and of the cluster's members
    Status {
        /// Wait up to this many seconds for the node to become ready (60 if no value is given). Exits with 1 on timeout
        #[arg(long, value_name = "SECONDS", num_args = 0..=1, default_missing_value = "60")]
        wait: Option<u64>,
        /// Show this node's actors instead, with their queue lengths and restarts
        #[arg(long, conflicts_with = "wait")]
        actors: bool,
        #[command(flatten)]
        client_args: ClusterArgs,
    },
    /// Print a kubeconfig for the cluster administrator or for another user
    Kubeconfig {
        /// API server URL to write into the kubeconfig [default: the cluster's stable address, or else a node's]
        #[arg(long, value_name = "https://HOST:PORT")]
        server: Option<String>,
        #[command(flatten)]
        holder: kubeconfig::IdentityArgs,
        #[command(flatten)]
        client_args: ClusterArgs,
    },
    /// Print a URL that signs you in to the dashboard with your own identity
    Ui {
        /// API server URL to use in the link [default: the kubeconfig's, or the cluster's stable address, or else a node's]
        #[arg(long, value_name = "https://HOST:PORT")]
        server: Option<String>,
        /// How long the link is valid, such as 30m, 24h or 7d. The minimum is 10m
        #[arg(long, default_value = "8h", value_parser = cli_common::text::seconds)]
        ttl: i64,
        #[command(flatten)]
        client_args: ClusterArgs,
    },
    /// Search and follow container logs across all nodes, including those of deleted pods
    Logs(logs::LogsArgs),
    /// List events, including those of deleted objects. Events are retained for 15 days by default
    Events(events::EventsArgs),
    /// Search the API audit logs of all nodes
    Audit(audit::AuditArgs),
    /// Revoke a user's client certificates and dashboard sessions, and list what the user issued
    #[command(group = clap::ArgGroup::new("which").required(true))]
    Revoke {
        /// User name, as shown by `kubectl auth whoami`. A plain `mesh kubeconfig` issues certificates for
        /// `kubernetes-admin`
        #[arg(group = "which")]
        user: Option<String>,
        /// Revoke only the client certificates in this kubeconfig or PEM file
        #[arg(long, value_name = "FILE", group = "which")]
        file: Option<PathBuf>,
        /// Also revoke the kubeconfigs and join tokens that the user issued, directly or indirectly
        #[arg(long)]
        issued: bool,
        #[command(flatten)]
        client_args: ClusterArgs,
    },
    /// Rotate the cluster's CAs and keys while it runs
    #[command(subcommand)]
    Rotate(rotate::RotateCommand),
    /// Load images onto all nodes, or list and remove images
    #[command(subcommand)]
    Image(image::args::ImageCommand),
    /// Measure latency and packet loss to another member, on both its control and pod endpoints
    Ping {
        /// Name or ID of a member, as shown by `mesh status`
        node: String,
        /// Stop after this many rounds [default: run until Ctrl-C]
        #[arg(short, long, value_parser = clap::value_parser!(u32).range(1..))]
        count: Option<u32>,
        /// Time between rounds, such as 200ms or 5s
        #[arg(short, long, default_value = "1s", value_parser = cli_common::text::period)]
        interval: std::time::Duration,
        #[command(flatten)]
        client_args: ClusterArgs,
    },
    /// Trace a pod's connection through network policies, Services and tunnels. Exits with 1 if it would be dropped
    Inspect(inspect::InspectArgs),
    /// Remove a permanently lost member and delete its pods. Its ID and key can never be used again
    Remove {
        /// Name or ID of a member, as shown by `mesh status`
        node: String,
        /// Remove the member even if it may still be running. Its pods are stopped without a drain
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        client_args: ClusterArgs,
    },
    /// Transfer Raft leadership to another voter
    #[command(subcommand)]
    Leader(leader::LeaderCommand),
    /// Write a Raft snapshot to this node's disk, so that its log can be compacted. To copy the state elsewhere, use
    /// `mesh backup`
    Snapshot {
        #[command(flatten)]
        client_args: ClusterArgs,
    },
    /// List, back up, move and restore local volumes
    #[command(subcommand)]
    Volume(volume::VolumeCommand),
    /// Print the release of this binary and of the cluster
    Version {
        /// Print only the release of this binary
        #[arg(long)]
        client: bool,
        #[command(flatten)]
        client_args: ClusterArgs,
    },
}

impl Command {
    /// Runs the command.
    pub async fn run(self) -> Result<()> {
        match self {
            Self::Token(command) => token::run(command).await,
            Self::PodRange(command) => pod_range::run(command).await,
            Self::Status { actors: true, client_args, .. } => actor_tree::run(&client_args).await,
            Self::Status { wait, client_args, .. } => status::run(wait, &client_args).await,
            Self::Kubeconfig { server, holder, client_args } => kubeconfig::run(server, holder, &client_args).await,
            Self::Ui { server, ttl, client_args } => ui::run(server, ttl, &client_args).await,
            Self::Logs(args) => logs::run(args).await,
            Self::Events(args) => events::run(args).await,
            Self::Audit(args) => audit::run(args).await,
            Self::Revoke { user, file, issued, client_args } => {
                revoke::run(user, file.as_deref(), issued, &client_args).await
            }
            Self::Rotate(command) => rotate::run(command).await,
            Self::Image(command) => image::run(command).await,
            Self::Ping { node, count, interval, client_args } => ping::run(&node, count, interval, &client_args).await,
            Self::Inspect(args) => inspect::run(args).await,
            Self::Remove { node, force, client_args } => remove::run(node, force, &client_args).await,
            Self::Leader(command) => leader::run(command).await,
            Self::Snapshot { client_args } => snapshot::run(&client_args).await,
            Self::Volume(command) => volume::run(command).await,
            Self::Version { client, client_args } => version::run(client, &client_args).await,
        }
    }
}

#[cfg(test)]
impl Command {
    fn parse_line(line: &str) -> Self {
        let matches = Self::augment_subcommands(clap::Command::new("mesh")).get_matches_from(line.split(' '));
        clap::FromArgMatches::from_arg_matches(&matches).unwrap()
    }
}
