//! The command line of `mesh dev`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use cli_common::text::{Output, period};

use crate::chaos::flags::per_mille;
use crate::dev::sites::{SiteSpec, Topology};

#[derive(Debug, Subcommand)]
#[allow(missing_docs, reason = "doc comments here are the help text")]
pub enum DevCommand {
    /// Create a cluster, or start a stopped one as it was
    Up {
        /// Number of nodes [default: 3 for a new cluster]
        #[arg(long, conflicts_with = "sites")]
        nodes: Option<u16>,
        #[command(flatten)]
        sites: SiteArgs,
        /// Configuration file for all nodes, as for `mesh up --config`. It stays in effect until you pass another
        #[arg(long, value_name = "FILE")]
        config: Option<PathBuf>,
        /// Create a dual-stack cluster, with IPv4 and IPv6 for nodes, pods and Services
        #[arg(long, conflicts_with = "sites")]
        dual_stack: bool,
        /// Give each node its own disk on a loop device, which `mesh chaos power-cut` and `hang-disk` need
        #[arg(long)]
        disks: bool,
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
    /// Stop all nodes and keep their data. `mesh dev up` starts them again
    Stop {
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
    /// Relay the nodes' traffic to other networks. `mesh dev up` starts this process
    #[command(hide = true)]
    Gateway {
        /// Name of the cluster
        name: String,
    },
}

/// Spreads the nodes over sites with a router each.
#[derive(Debug, Args)]
pub struct SiteArgs {
    /// Put the nodes at sites behind routers, such as public:1,home:2,strict:1. The kinds are public, mapped,
    /// forwarded, home, nofirewall, strict, double and blocked. The first site must be public, mapped or forwarded
    #[arg(long, value_name = "KIND:NODES", value_delimiter = ',', value_parser = SiteSpec::parse)]
    sites: Vec<SiteSpec>,
    /// Delay between sites in each direction, such as 75ms. The round-trip time is twice this value
    #[arg(long, value_name = "DURATION", requires = "sites", value_parser = period)]
    site_delay: Option<Duration>,
    /// Percentage of packets to drop between sites in each direction
    #[arg(long, value_name = "PERCENT", requires = "sites", value_parser = per_mille)]
    site_loss: Option<u16>,
}

impl From<SiteArgs> for Topology {
    fn from(args: SiteArgs) -> Self {
        let delay_millis = args.site_delay.map_or(0, |delay| u64::try_from(delay.as_millis()).unwrap_or(u64::MAX));
        Self { sites: args.sites, delay_millis, loss_per_mille: args.site_loss.unwrap_or(0) }
    }
}

/// Selects a `mesh dev` cluster and the output format.
#[derive(Debug, Args)]
pub struct DevName {
    /// Name of the cluster
    #[arg(long, default_value = "dev")]
    pub(crate) name: String,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    pub(crate) output: Output,
}
