//! The flags that most commands share: the cluster and the output format.

use std::path::{Path, PathBuf};

use clap::Args;
use cli_common::text::Output;

/// Selects a cluster by kubeconfig.
#[derive(Debug, Default, Args)]
pub struct KubeconfigArgs {
    /// Reach the cluster through its API, with this kubeconfig
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// Reach the cluster through its API, with this context of the kubeconfig
    #[arg(long)]
    pub context: Option<String>,
}

impl KubeconfigArgs {
    pub fn is_given(&self) -> bool {
        self.kubeconfig.is_some() || self.context.is_some()
    }

    /// Returns the named file, or else the files that kubectl would read.
    pub fn files(&self) -> Vec<PathBuf> {
        self.kubeconfig.clone().map_or_else(kubeconfig_client::files, |file| vec![file])
    }
}

/// Selects a cluster by kubeconfig or by local node.
#[derive(Debug, Default, Args)]
pub struct TargetArgs {
    #[command(flatten)]
    pub api: KubeconfigArgs,
    /// The local node's data directory [default: /var/lib/mesh]
    #[arg(long, env = "MESH_DATA_DIR")]
    pub data_dir: Option<PathBuf>,
}

impl TargetArgs {
    pub fn data_dir(&self) -> &Path {
        self.data_dir.as_deref().unwrap_or(Path::new("/var/lib/mesh"))
    }
}

/// Selects the cluster and the output format.
#[derive(Debug, Args)]
pub struct ClusterArgs {
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    pub output: Output,
    #[command(flatten)]
    pub at: TargetArgs,
}

/// Selects the local node by its data directory.
#[derive(Debug, Args)]
pub struct DataDirArgs {
    /// The node's data directory
    #[arg(long, env = "MESH_DATA_DIR", default_value = "/var/lib/mesh")]
    pub data_dir: PathBuf,
}

/// Selects the local node and the output format.
#[derive(Debug, Args)]
pub struct ClientArgs {
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    pub output: Output,
    #[command(flatten)]
    pub at: DataDirArgs,
}
