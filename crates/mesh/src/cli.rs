//! The command line. Doc comments on these types are the `--help` text.

#[cfg(test)]
mod dangerous;
pub(crate) mod import;
#[cfg(test)]
mod json_support;
#[cfg(test)]
mod manual;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use cli_common::text::Output;
pub(crate) use kubectl_mesh::args::{ClientArgs, ClusterArgs, DataDirArgs, KubeconfigArgs, TargetArgs};
use kubectl_mesh::command::backup::SaveArgs;
use kubectl_mesh::help;

/// A quick start, printed at the end of `mesh --help`.
const FIRST_STEPS: &str = "\
First steps:
  mesh check           Check that this machine can run a node
  mesh up --service    Create a cluster, and print how to add nodes and set up kubectl
  mesh status          Show the cluster's health
  mesh dev up          Or try a three-node cluster on this machine

Run `mesh help COMMAND` for details. Packages install the manual in /usr/share/doc/mesh/docs.";

/// Mesh is a masterless Kubernetes cluster: every machine runs the same binary and serves the API.
#[derive(Debug, Parser)]
#[command(name = "mesh", version, propagate_version = true, after_help = FIRST_STEPS)]
pub(crate) struct Cli {
    /// Log filter: a level such as `info`, or comma-separated `target=level` pairs
    #[arg(long, global = true, env = "MESH_LOG", default_value = "", hide_default_value = true)]
    pub(crate) log: String,
    /// The command to run
    #[command(subcommand)]
    pub(crate) command: Command,
}

impl Cli {
    /// Parses the process's arguments, or exits with the help or an error.
    pub(crate) fn from_arguments() -> Self {
        let matches = help::grouped(Self::command()).get_matches();
        Self::from_arg_matches(&matches).unwrap_or_else(|error| error.exit())
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Start this node. Creates a new cluster on the first run, and resumes it afterwards
    Up {
        /// Run the node as a systemd service, now and at boot
        #[arg(long)]
        service: bool,
        /// Output format
        #[arg(short, long, value_enum, default_value_t = Output::Table)]
        output: Output,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Join this machine to an existing cluster and start the node
    Join {
        /// Control address of any member, as printed by `mesh token create`. With the default ports, HOST and
        /// `https://HOST:6443` also work
        #[arg(required = true, value_name = "ADDRESS:PORT")]
        addresses: Vec<String>,
        /// Join token from `mesh token create`. Other local users can briefly see it in the process list; use
        /// --token-file to avoid that
        #[arg(long, env = "MESH_TOKEN", hide_env_values = true, required_unless_present = "token_file")]
        token: Option<String>,
        /// Read the join token from this file, or from standard input with `-`. The file may hold the
        /// whole `mesh join` command
        #[arg(long, value_name = "FILE")]
        token_file: Option<PathBuf>,
        /// Replace a permanently lost member that has the same name
        #[arg(long)]
        replace: bool,
        /// Run the node as a systemd service, now and at boot
        #[arg(long)]
        service: bool,
        /// Output format
        #[arg(short, long, value_enum, default_value_t = Output::Table)]
        output: Output,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// The commands that need only a kubeconfig
    #[command(flatten)]
    Cluster(kubectl_mesh::Command),
    /// Run a multi-node test cluster on this machine, with one network namespace per node
    #[command(subcommand)]
    Dev(dev_cluster::DevCommand),
    /// Start a throwaway API server with controllers for a test suite, and print its kubeconfig. It runs no pods, needs no
    /// root, and stops when its parent exits
    Test(crate::command::test::TestArgs),
    /// Run health checks and suggest fixes. Exits with 1 if a check fails
    Check {
        /// Run the preflight checks for a new node instead: kernel, cgroups, containerd, ports, disk and clock
        #[arg(long, conflicts_with = "KubeconfigArgs")]
        pre: bool,
        #[command(flatten)]
        api: KubeconfigArgs,
        /// Check a file or directory of manifests instead (- for standard input), and report what will behave differently on Mesh. Needs no cluster
        #[arg(long, value_name = "PATH", conflicts_with_all = ["pre", "KubeconfigArgs"])]
        manifests: Option<PathBuf>,
        /// Output format
        #[arg(short, long, value_enum, default_value_t = Output::Table)]
        output: Output,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Inject faults into a test cluster, and heal them
    #[command(subcommand)]
    Chaos(dev_cluster::ChaosCommand),
    /// Stop this node's control process and data plane. The node stays a member, and its containers keep running
    Down {
        /// Output format
        #[arg(short, long, value_enum, default_value_t = Output::Table)]
        output: Output,
        #[command(flatten)]
        here: DirArgs,
    },
    /// Run this node's data plane: the pod network, Services and DNS. `mesh up` and `mesh join` start it automatically
    Dataplane {
        #[command(flatten)]
        here: DirArgs,
        /// Set when the control process starts and supervises the data plane
        #[arg(long, hide = true)]
        by_node: bool,
        /// File through which tests inject faults. For test nodes only
        #[arg(long, env = "MESH_CHAOS_HOOKS", value_name = "FILE", hide = true)]
        chaos_hooks: Option<PathBuf>,
        /// Exit successfully. A running data plane uses this to test whether this binary can take the API socket back
        /// from it
        #[arg(long, hide = true)]
        takes_api: bool,
        /// Overlay transport mode [default: quic, or gso if release 0.2.0 or earlier created the cluster]
        #[arg(long = "overlay-mode", env = "MESH_OVERLAY_MODE", value_enum, value_name = "MODE")]
        packets: Option<crate::command::dataplane::OverlayMode>,
        /// The former name of --overlay-mode
        #[arg(long = "packets", env = "MESH_PODS_PACKETS", value_enum, value_name = "MODE", hide = true)]
        legacy_packets: Option<crate::command::dataplane::OverlayMode>,
    },
    /// Recover from permanent quorum loss by making this node the only voter. Stop mesh on this node first
    Recover {
        /// Skip the confirmation. Recent writes may be lost, and the other voters are removed permanently
        #[arg(long)]
        yes_lose_data: bool,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Back up the running cluster's state to a file. The file contains Secrets and keys unencrypted
    #[command(args_conflicts_with_subcommands = true)]
    Backup {
        #[command(subcommand)]
        command: Option<BackupCommand>,
        #[command(flatten)]
        save: SaveArgs,
    },
    /// Restore a backup, with this machine as the only member. Its volumes stay in place. Run `mesh up` afterwards
    Restore {
        #[command(flatten)]
        source: crate::command::restore::SourceArgs,
        /// Create new CAs and keys. This invalidates all existing kubeconfigs, ServiceAccount tokens and join tokens
        #[arg(long = "rotate-ca", alias = "new-authorities", overrides_with = "new_authorities")]
        new_authorities: bool,
        /// Output format
        #[arg(short, long, value_enum, default_value_t = Output::Table)]
        output: Output,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Move the applications of a running k3s or kubeadm cluster here, with their data
    Import(import::ImportArgs),
    /// Move this node's volumes, drain it, and permanently remove it from the cluster
    Leave {
        /// Delete this node's volumes and the backups that it stores, instead of moving them to other nodes
        #[arg(long)]
        delete_volume_data: bool,
        #[command(flatten)]
        drain: DrainArgs,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// Upgrade the cluster one node at a time, stopping if a node does not come back
    Upgrade(crate::command::upgrade::UpgradeArgs),
    /// Leave the cluster and delete this node's pods, images, network and state. Keeps volumes that were not moved
    Uninstall(crate::command::uninstall::UninstallArgs),
    /// Print a shell completion script, for example `source <(mesh completion bash)`
    Completion {
        /// The shell to generate the script for
        #[arg(value_enum)]
        shell: clap_complete::Shell,
    },
    /// Print this machine's state as one word, for the installer and the package scripts
    #[command(hide = true)]
    MachineState(DataDirArgs),
    /// Generate man pages, for packaging
    #[command(hide = true)]
    Manual {
        /// An existing directory to write the pages to
        dir: PathBuf,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    #[command(flatten)]
    Cluster(kubectl_mesh::command::backup::BackupCommand),
    /// Check that a backup is intact and that this release can restore it, and print a summary
    Verify {
        /// File written by `mesh backup`
        file: PathBuf,
        /// Output format
        #[arg(short, long, value_enum, default_value_t = Output::Table)]
        output: Output,
    },
}

/// Drain options. They match the flags of `kubectl drain`.
#[derive(Debug, Args)]
pub(crate) struct DrainArgs {
    /// Give up if the drain takes longer than this, such as 90s or 30m [default: no timeout]
    #[arg(long, value_parser = cli_common::text::seconds)]
    pub(crate) timeout: Option<i64>,
    /// Also delete pods that no controller will recreate
    #[arg(long)]
    pub(crate) force: bool,
    /// Also evict pods with emptyDir volumes. Their data is lost
    #[arg(long)]
    pub(crate) delete_emptydir_data: bool,
    /// Skip the drain, as an upgrade does by default. If the node leaves the cluster, its pods stop within seconds
    #[arg(long, conflicts_with_all = ["timeout", "force", "delete_emptydir_data"])]
    pub(crate) no_drain: bool,
}

/// The local node's data and state directories.
#[derive(Debug, Args)]
pub(crate) struct DirArgs {
    /// The node's data directory
    #[arg(long, env = "MESH_DATA_DIR", default_value = "/var/lib/mesh")]
    pub(crate) data_dir: PathBuf,
    /// The node's runtime state directory
    #[arg(long, env = "MESH_STATE_DIR", default_value = "/run/mesh")]
    pub(crate) state_dir: PathBuf,
}

/// Node settings. Flags override environment variables, which override the configuration file.
#[derive(Debug, Default, Args)]
pub(crate) struct NodeArgs {
    /// YAML configuration file [default: /etc/mesh/config.yaml, if it exists]
    #[arg(long, env = "MESH_CONFIG", value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Directory for the node's persistent data [default: /var/lib/mesh]
    #[arg(long)]
    pub(crate) data_dir: Option<PathBuf>,
    /// Directory for the Raft log and snapshots, usually on a dedicated disk [default: inside the data directory]
    #[arg(long = "raft-dir", value_name = "DIR")]
    pub(crate) log_dir: Option<PathBuf>,
    /// The former name of --raft-dir
    #[arg(long = "log-dir", value_name = "DIR", hide = true)]
    pub(crate) legacy_log_dir: Option<PathBuf>,
    /// Node name [default: the host name]
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// UDP address for control traffic between nodes [default: 0.0.0.0:7443]
    #[arg(long, value_name = "IP:PORT")]
    pub(crate) listen: Option<SocketAddr>,
    /// TCP address for the Kubernetes API [default: 0.0.0.0:6443]
    #[arg(long, value_name = "IP:PORT")]
    pub(crate) api_listen: Option<SocketAddr>,
    /// Add a DNS name or IP address to the API certificate of the whole cluster. Repeat it, or use commas, for several
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub(crate) tls_san: Vec<String>,
    /// UDP address for pod traffic between nodes [default: 0.0.0.0:7444]
    #[arg(long, value_name = "IP:PORT")]
    pub(crate) pods_listen: Option<SocketAddr>,
    /// Directory for runtime state, such as network namespaces and sockets [default: /run/mesh]
    #[arg(long)]
    pub(crate) state_dir: Option<PathBuf>,
    /// Serve the API and store cluster state, but run no pods. Needs neither root nor containerd
    #[arg(long)]
    pub(crate) no_pods: bool,
    /// Path of containerd's socket [default: /run/containerd/containerd.sock]
    #[arg(long, value_name = "PATH")]
    pub(crate) containerd_socket: Option<PathBuf>,
    /// IP address that other nodes use to reach this one. Repeat it for a second IP family [default: the address of the
    /// default route]
    #[arg(long, value_name = "IP")]
    pub(crate) advertise: Vec<IpAddr>,
    /// Minimize idle traffic on a line that is billed by volume. A failure takes about 30 s to detect
    #[arg(long)]
    pub(crate) metered: bool,
    /// The node's failure zone. Voters are spread across zones
    #[arg(long)]
    pub(crate) zone: Option<String>,
    /// Whether this node may become a voter [default: auto]
    #[arg(long, value_parser = ["auto", "prefer", "never"])]
    pub(crate) voter: Option<String>,
    /// Set to `external` if a cloud-controller-manager manages this node and load balancers
    #[arg(long, value_parser = ["external"])]
    pub(crate) cloud_provider: Option<String>,
    /// The cloud provider's ID for this machine (`spec.providerID`), as `NAME://ID`
    #[arg(long, value_name = "ID")]
    pub(crate) provider_id: Option<String>,
    /// File through which `mesh chaos` injects disk delays and clock skew. For test nodes only
    #[arg(long, value_name = "FILE", hide = true)]
    pub(crate) chaos_hooks: Option<PathBuf>,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::Cli;
    use super::help::grouped;

    #[test]
    fn every_visible_command_is_listed_once() {
        let root = Cli::command();
        let help = grouped(root.clone()).render_help().to_string();

        for command in root.get_subcommands() {
            let name = command.get_name();
            let listed = help.lines().filter(|line| line.starts_with(&format!("  {name} "))).count();

            assert_eq!(listed, usize::from(!command.is_hide_set()), "{name}:\n{help}");
        }
    }
}
