//! The command line, as `mesh --help` tells it.

#[cfg(test)]
mod answers;
#[cfg(test)]
mod manual;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

use crate::text::Output;

/// What a newcomer runs, in this order.
const FIRST_STEPS: &str = "\
First steps:
  mesh check           is this machine fit to be a node, and what helps if not?
  mesh up --service    found a cluster; prints the line for the next machine, and how kubectl gets in
  mesh status          is all well?
  mesh dev up          or, to try it: three nodes on this machine";

/// A Kubernetes cluster with no masters: all machines are equal, and any of them serves the API.
#[derive(Debug, Parser)]
#[command(name = "mesh", version, propagate_version = true, after_help = FIRST_STEPS)]
pub(crate) struct Cli {
    /// What to log: a level, or `target=level` pairs joined by commas
    #[arg(long, global = true, env = "MESH_LOG", default_value = "", hide_default_value = true)]
    pub(crate) log: String,
    /// What to do
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Start this node: found a cluster, or go on where it was
    Up {
        /// Once it is up, let systemd go on with it, now and at boot
        #[arg(long)]
        service: bool,
        /// How to print what the next machine and kubectl need
        #[arg(short, long, value_enum, default_value_t = Output::Table)]
        output: Output,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Make this machine a member of a cluster, and start it
    Join {
        /// Control endpoint of any voter, as `mesh up` printed it
        #[arg(required = true, value_name = "ADDRESS:PORT")]
        addresses: Vec<String>,
        /// What `mesh token create` printed; other users see it until this process has begun, --token-file keeps it from them
        #[arg(long, env = "MESH_TOKEN", hide_env_values = true, required_unless_present = "token_file")]
        token: Option<String>,
        /// A file whose first line is the token, or all that `mesh token create` printed; `-` is standard input
        #[arg(long, value_name = "FILE")]
        token_file: Option<PathBuf>,
        /// Take over the name of a member that is gone for good
        #[arg(long)]
        replace: bool,
        /// Once it is up, let systemd go on with it, now and at boot
        #[arg(long)]
        service: bool,
        /// How to print what the next machine and kubectl need
        #[arg(short, long, value_enum, default_value_t = Output::Table)]
        output: Output,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Make, list and revoke join tokens
    #[command(subcommand)]
    Token(crate::command::token::TokenCommand),
    /// Add a range that pods of more nodes get their addresses from, and list those there are
    #[command(subcommand)]
    PodRange(crate::command::pod_range::PodRangeCommand),
    /// Show this node, the quorum and the members
    Status {
        /// Wait until this node is ready, at most so long
        #[arg(long, value_name = "SECONDS", num_args = 0..=1, default_missing_value = "60")]
        wait: Option<u64>,
        #[command(flatten)]
        ask: Ask,
    },
    /// Print a kubeconfig: for the cluster's administrator, or for anybody with fewer rights
    Kubeconfig {
        /// The server to name, instead of this node's API endpoint
        #[arg(long, value_name = "https://HOST:PORT")]
        server: Option<String>,
        #[command(flatten)]
        holder: HolderArgs,
        #[command(flatten)]
        ask: Ask,
    },
    /// Print an address that signs an administrator in at the dashboard
    Ui {
        /// The server to name, instead of this node's API endpoint
        #[arg(long, value_name = "https://HOST:PORT")]
        server: Option<String>,
        /// How long it is good, ten minutes at least: 30m, 24h or 7d
        #[arg(long, default_value = "8h", value_parser = crate::text::seconds)]
        ttl: i64,
        #[command(flatten)]
        ask: Ask,
    },
    /// Search and follow what containers wrote, on all nodes, by time; those of pods that are gone included
    Logs(crate::command::logs::LogsArgs),
    /// Tell what happened, also to objects that are gone: events of the last 15 days, by when they were last seen
    Events(crate::command::events::EventsArgs),
    /// End certificates of a user at once, before their time: all that he has, or the one in a file
    #[command(group = clap::ArgGroup::new("which").required(true))]
    Revoke {
        /// Name of the user, as `kubectl auth whoami` tells it; `kubernetes-admin` is that of a plain `mesh kubeconfig`
        #[arg(group = "which")]
        user: Option<String>,
        /// A kubeconfig or a certificate in PEM: only what it holds ends
        #[arg(long, value_name = "FILE", group = "which")]
        file: Option<PathBuf>,
        #[command(flatten)]
        ask: Ask,
    },
    /// Replace the cluster's authorities and keys while it runs, in two steps: `begin`, later `finish`
    #[command(subcommand)]
    Rotate(RotateCommand),
    /// Import, list and remove the container images of this node
    #[command(subcommand)]
    Image(crate::command::image::ImageCommand),
    /// Run clusters of several nodes on this machine, to try and to test: each in a network namespace of its own
    #[command(subcommand)]
    Dev(DevCommand),
    /// Measure the way from this node to another member: its control endpoint and its pods' endpoint
    Ping {
        /// Name or id of a member, as `mesh status` shows it
        node: String,
        /// End after so many rounds [default: at Ctrl-C]
        #[arg(short, long, value_parser = clap::value_parser!(u32).range(1..))]
        count: Option<u32>,
        /// Time between two rounds: 200ms, 5s
        #[arg(short, long, default_value = "1s", value_parser = crate::chaos::flags::period)]
        interval: std::time::Duration,
        #[command(flatten)]
        ask: Ask,
    },
    /// Follow a connection of a pod through policies, Services and tunnels, and name what drops it; fails where something does
    Inspect(crate::command::inspect::InspectArgs),
    /// Tell what is wrong and what helps: quorum, replication, clocks, certificates, data plane, DNS, disk; fails where something does
    Check {
        /// Look at this machine before it becomes a node: kernel, control groups, containerd, ports, disk, clock
        #[arg(long)]
        pre: bool,
        /// How to print
        #[arg(short, long, value_enum, default_value_t = Output::Table)]
        output: Output,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Break nodes of a test cluster on purpose, and mend them
    #[command(subcommand)]
    Chaos(crate::chaos::flags::ChaosCommand),
    /// Stop this node: its control process and its data plane. It stays a member; its containers run on
    Down {
        /// How to print
        #[arg(short, long, value_enum, default_value_t = Output::Table)]
        output: Output,
        #[command(flatten)]
        here: Here,
    },
    /// Run this node's data plane: pods' tunnels, Services, DNS. `mesh up` and `mesh join` start it by themselves
    Dataplane {
        #[command(flatten)]
        here: Here,
        /// The control process starts it, and starts it again
        #[arg(long, hide = true)]
        by_node: bool,
        /// Asked by the data plane that runs: whether this program has the API's socket back from it. That it knows the word is the answer
        #[arg(long, hide = true)]
        takes_api: bool,
        /// How pods' packets travel to other nodes; for kernels and network cards that lose those that are joined
        #[arg(long = "overlay-mode", env = "MESH_OVERLAY_MODE", value_enum, value_name = "MODE")]
        packets: Option<crate::command::dataplane::Packets>,
        /// The former name of --overlay-mode
        #[arg(long = "packets", env = "MESH_PODS_PACKETS", value_enum, value_name = "MODE", hide = true)]
        legacy_packets: Option<crate::command::dataplane::Packets>,
    },
    /// Remove a member that is gone for good: its id and key are refused for ever, its pods are freed
    Remove {
        /// Name or id of a member, as `mesh status` shows it
        node: String,
        /// Also where it is alive: what runs there ends without being moved away
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        ask: Ask,
    },
    /// Go on alone with what this node's disk holds, after the other voters' disks are lost for good; while mesh is down here
    Recover {
        /// Do not ask: newest writes may be lost, and the other voters are forgotten
        #[arg(long)]
        yes_lose_data: bool,
        #[command(flatten)]
        ask: Ask,
    },
    /// Move leadership to another voter
    #[command(subcommand)]
    Leader(LeaderCommand),
    /// Write this node's state to its own disk now, so that the log before it may go. For a copy elsewhere see `mesh backup`
    Snapshot {
        #[command(flatten)]
        ask: Ask,
    },
    /// Write all that the cluster stores to a file, at one revision, while it runs; on a voter. Holds secrets in the clear
    #[command(args_conflicts_with_subcommands = true)]
    Backup {
        #[command(subcommand)]
        command: Option<BackupCommand>,
        /// The file, 0600; `-` is standard output [default: mesh-CLUSTER-REVISION.backup]
        #[arg(short, long, value_name = "FILE")]
        output: Option<PathBuf>,
        /// Overwrite the file
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        at: At,
    },
    /// Bring a cluster back from a backup, as this machine alone; in an empty data directory, before `mesh up`
    Restore {
        /// What `mesh backup` wrote
        file: PathBuf,
        /// Make new authorities: kubeconfigs, ServiceAccount tokens and join tokens from before end, also in wrong hands
        #[arg(long = "rotate-ca", alias = "new-authorities", overrides_with = "new_authorities")]
        new_authorities: bool,
        /// How to print
        #[arg(short, long, value_enum, default_value_t = Output::Table)]
        output: Output,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Move this node's pods away and give up its part in the cluster; it is forgotten for good
    Leave {
        #[command(flatten)]
        drain: DrainArgs,
        #[command(flatten)]
        ask: Ask,
    },
    /// Take the cluster to a new release, a node at a time; stops at the first that does not come back. On a voter
    Upgrade(crate::command::upgrade::UpgradeArgs),
    /// Remove this node from its cluster, and everything of it from this machine: pods, images, network, data. Asks first
    Uninstall(crate::command::uninstall::UninstallArgs),
    /// Print what a shell completes this command line with, e.g. `source <(mesh completion bash)`
    Completion {
        /// For which shell
        #[arg(value_enum)]
        shell: clap_complete::Shell,
    },
    /// Write the manual's pages, for packages
    #[command(hide = true)]
    Manual {
        /// An existing folder
        folder: PathBuf,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum LeaderCommand {
    /// Let another voter lead, before this machine is worked on
    Move {
        /// Name or id of a voter, as `mesh status` shows it [default: the one that is furthest]
        node: Option<String>,
        #[command(flatten)]
        ask: Ask,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum RotateCommand {
    /// Make new ones, which are trusted beside the old; nodes, pods and new kubeconfigs follow
    Begin {
        #[command(flatten)]
        ask: Ask,
    },
    /// Tell whether the old ones are still needed, and by whom
    Status {
        #[command(flatten)]
        ask: Ask,
    },
    /// Drop the old ones; refused while something is known to need them
    Finish {
        /// Also then: what needs them ends
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        ask: Ask,
    },
}

/// Whom a kubeconfig is for.
#[derive(Debug, Args)]
pub(crate) struct HolderArgs {
    /// Name of the user, who gets only what RBAC grants [default: the administrator]
    #[arg(long, value_name = "NAME")]
    pub(crate) user: Option<String>,
    /// A group of the user; may be given more than once
    #[arg(long = "group", value_name = "GROUP", num_args = 1.., requires = "user")]
    pub(crate) groups: Vec<String>,
    /// How long it is good, a year at most: 90s, 30m, 24h or 7d [default: 365d]
    #[arg(long, value_parser = crate::text::seconds)]
    pub(crate) ttl: Option<i64>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Tell whether a backup is whole and can be restored by this release, and what it is of; changes nothing
    Verify {
        /// What `mesh backup` wrote
        file: PathBuf,
        /// How to print
        #[arg(short, long, value_enum, default_value_t = Output::Table)]
        output: Output,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum DevCommand {
    /// Start a cluster, or what of it does not run
    Up {
        /// How many nodes
        #[arg(long, default_value_t = 3)]
        nodes: u16,
        /// Settings of all nodes, as `mesh up --config` reads them; they stay until others are given
        #[arg(long, value_name = "FILE")]
        config: Option<PathBuf>,
        /// Found it with IPv6 beside IPv4, for nodes, pods and Services
        #[arg(long)]
        dual_stack: bool,
        #[command(flatten)]
        name: DevName,
    },
    /// Show its nodes and their processes
    Status {
        #[command(flatten)]
        name: DevName,
    },
    /// Print a kubeconfig for its administrator
    Kubeconfig {
        /// Whose API endpoint to name [default: that of the first node that runs]
        node: Option<String>,
        #[command(flatten)]
        name: DevName,
    },
    /// Kill a node as if its machine lost power
    Kill {
        /// As `mesh dev status` shows it
        node: String,
        /// Kill this process of it only
        #[arg(long, value_enum)]
        only: Option<crate::dev::Part>,
        #[command(flatten)]
        name: DevName,
    },
    /// Start a node that was killed
    Start {
        /// As `mesh dev status` shows it
        node: String,
        #[command(flatten)]
        name: DevName,
    },
    /// Kill a cluster and remove every trace of it, whatever state it is in
    Down {
        /// All of this machine
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        name: DevName,
    },
}

/// How a node is emptied of its pods before it leaves; the flags are those of `kubectl drain`.
#[derive(Debug, Args)]
pub(crate) struct DrainArgs {
    /// Give up when pods are still here after so long: 90s, 30m, 24h or 7d [default: wait for ever]
    #[arg(long, value_parser = crate::text::seconds)]
    pub(crate) timeout: Option<i64>,
    /// End also pods that no controller makes anew elsewhere
    #[arg(long)]
    pub(crate) force: bool,
    /// End also pods with emptyDir volumes; what they hold is lost
    #[arg(long)]
    pub(crate) delete_emptydir_data: bool,
    /// Leave at once: pods are not moved away first, and end within seconds
    #[arg(long, conflicts_with_all = ["timeout", "force", "delete_emptydir_data"])]
    pub(crate) no_drain: bool,
}

/// Which cluster of this machine is meant.
#[derive(Debug, Args)]
pub(crate) struct DevName {
    /// The cluster's name
    #[arg(long, default_value = "dev")]
    pub(crate) name: String,
    /// How to print
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    pub(crate) output: Output,
}

/// Which node of this machine is meant.
#[derive(Debug, Args)]
pub(crate) struct At {
    /// The node's data directory
    #[arg(long, env = "MESH_DATA_DIR", default_value = "/var/lib/mesh")]
    pub(crate) data_dir: PathBuf,
}

/// Which node of this machine is asked, and how its answer is printed.
#[derive(Debug, Args)]
pub(crate) struct Ask {
    /// How to print
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    pub(crate) output: Output,
    #[command(flatten)]
    pub(crate) at: At,
}

/// Where a node of this machine keeps what it has.
#[derive(Debug, Args)]
pub(crate) struct Here {
    /// The node's data directory
    #[arg(long, env = "MESH_DATA_DIR", default_value = "/var/lib/mesh")]
    pub(crate) data_dir: PathBuf,
    /// The node's state directory
    #[arg(long, env = "MESH_STATE_DIR", default_value = "/run/mesh")]
    pub(crate) state_dir: PathBuf,
}

/// Settings of a node: flags over environment over file over defaults.
#[derive(Debug, Default, Args)]
pub(crate) struct NodeArgs {
    /// Configuration file, YAML
    #[arg(long, env = "MESH_CONFIG", value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Everything the node keeps [default: /var/lib/mesh]
    #[arg(long)]
    pub(crate) data_dir: Option<PathBuf>,
    /// Folder on a disk of its own for the log [default: in the data directory]
    #[arg(long = "raft-dir", value_name = "DIR")]
    pub(crate) log_dir: Option<PathBuf>,
    /// The former name of --raft-dir
    #[arg(long = "log-dir", value_name = "DIR", hide = true)]
    pub(crate) legacy_log_dir: Option<PathBuf>,
    /// Name of the node [default: the host's]
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// Control endpoint, UDP [default: 0.0.0.0:7443]
    #[arg(long, value_name = "IP:PORT")]
    pub(crate) listen: Option<SocketAddr>,
    /// API endpoint, TCP [default: 0.0.0.0:6443]
    #[arg(long, value_name = "IP:PORT")]
    pub(crate) api_listen: Option<SocketAddr>,
    /// Pods' endpoint, UDP [default: 0.0.0.0:7444]
    #[arg(long, value_name = "IP:PORT")]
    pub(crate) pods_listen: Option<SocketAddr>,
    /// What a reboot ends: network namespaces and sockets [default: /run/mesh]
    #[arg(long)]
    pub(crate) state_dir: Option<PathBuf>,
    /// Run no pods here: serve the API and keep its store; needs neither root nor containerd
    #[arg(long)]
    pub(crate) no_pods: bool,
    /// containerd's socket [default: /run/containerd/containerd.sock]
    #[arg(long, value_name = "PATH")]
    pub(crate) containerd_socket: Option<PathBuf>,
    /// Address others reach this node at; once a family [default: that of the default route]
    #[arg(long, value_name = "IP")]
    pub(crate) advertise: Vec<IpAddr>,
    /// Failure zone; voters are spread over zones
    #[arg(long)]
    pub(crate) zone: Option<String>,
    /// Whether this node may vote: auto, prefer or never [default: auto]
    #[arg(long, value_parser = ["auto", "prefer", "never"])]
    pub(crate) voter: Option<String>,
    /// `external`: a cloud-controller-manager looks after this node and after load balancers
    #[arg(long, value_parser = ["external"])]
    pub(crate) cloud_provider: Option<String>,
    /// What the cloud calls this machine, as its controller wants it: `NAME://ID`
    #[arg(long, value_name = "ID")]
    pub(crate) provider_id: Option<String>,
    /// Let `mesh chaos` slow this node's disk and set its clock through this file; for nodes that are there to be broken
    #[arg(long, value_name = "FILE", hide = true)]
    pub(crate) chaos_hooks: Option<PathBuf>,
}
