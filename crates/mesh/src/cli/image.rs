//! The arguments of `mesh image`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::{ClientArgs, ClusterArgs};

#[derive(Debug, Subcommand)]
pub(crate) enum ImageCommand {
    /// Upload images to the cluster through the API, as `mesh.internal/NAMESPACE/NAME:TAG`. No registry is needed
    Push(PushArgs),
    /// Import images on this node from archives written by `docker save` or by OCI tools
    Import {
        /// Tar archives. Their layers may be compressed
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// List this node's images, or the pushed images
    List {
        #[command(flatten)]
        scope: ScopeArgs,
    },
    /// Remove this node's images, or pushed images. Existing containers are not affected
    Remove {
        /// Image names, as shown by `mesh image list` or in short form
        #[arg(required = true, value_name = "IMAGE")]
        references: Vec<String>,
        #[command(flatten)]
        scope: ScopeArgs,
    },
}

#[derive(Debug, Args)]
pub(crate) struct PushArgs {
    /// A tar archive written by `docker save` or by OCI tools, or - for standard input
    #[arg(value_name = "FILE", default_value = "-")]
    pub(crate) file: PathBuf,
    /// The image's name [default: its name in the archive, without the registry]
    #[arg(long, value_name = "NAME:TAG")]
    pub(crate) name: Option<String>,
    /// The namespace to push to [default: the context's namespace]
    #[arg(short, long)]
    pub(crate) namespace: Option<String>,
    #[command(flatten)]
    pub(crate) reader: ClusterArgs,
}

/// Selects this node's images or the pushed images.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("api").args(["namespace", "kubeconfig", "context"]).multiple(true).requires("cluster"))]
pub(crate) struct ScopeArgs {
    /// Use the images that were pushed to the cluster, instead of this node's
    #[arg(long)]
    pub(crate) cluster: bool,
    /// The namespace of the pushed images [default: the context's namespace]
    #[arg(short, long)]
    pub(crate) namespace: Option<String>,
    #[command(flatten)]
    pub(crate) reader: ClusterArgs,
}
