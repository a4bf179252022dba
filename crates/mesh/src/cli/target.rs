//! The flags that choose the cluster of a command.

use std::path::{Path, PathBuf};

use clap::Args;

/// Selects a cluster by kubeconfig.
#[derive(Debug, Default, Args)]
pub(crate) struct KubeconfigArgs {
    /// Reach the cluster through its API, with this kubeconfig
    #[arg(long, value_name = "FILE")]
    pub(crate) kubeconfig: Option<PathBuf>,
    /// Reach the cluster through its API, with this context of the kubeconfig
    #[arg(long)]
    pub(crate) context: Option<String>,
}

impl KubeconfigArgs {
    pub(crate) fn is_given(&self) -> bool {
        self.kubeconfig.is_some() || self.context.is_some()
    }

    /// Returns the named file, or else the files that kubectl would read.
    pub(crate) fn files(&self) -> Vec<PathBuf> {
        self.kubeconfig.clone().map_or_else(kubeconfig_client::files, |file| vec![file])
    }
}

/// Selects a cluster by kubeconfig or by local node.
#[derive(Debug, Default, Args)]
pub(crate) struct TargetArgs {
    #[command(flatten)]
    pub(crate) api: KubeconfigArgs,
    /// The local node's data directory [default: /var/lib/mesh]
    #[arg(long, env = "MESH_DATA_DIR")]
    pub(crate) data_dir: Option<PathBuf>,
}

impl TargetArgs {
    pub(crate) fn data_dir(&self) -> &Path {
        self.data_dir.as_deref().unwrap_or(Path::new("/var/lib/mesh"))
    }
}
