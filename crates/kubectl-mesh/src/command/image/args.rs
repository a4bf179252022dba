//! The arguments of `mesh image`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};

use crate::args::{ClientArgs, ClusterArgs};

#[derive(Debug, Subcommand)]
pub enum ImageCommand {
    /// Put images from Docker, Podman or archives on all nodes. No registry is needed
    ///
    /// Containers that start afterwards run the new image, even if its tag was used before. The command fails if it
    /// cannot update a node.
    Load(LoadArgs),
    /// The former name of `load --namespace`
    #[command(hide = true)]
    Push(PushArgs),
    /// Import archives on this node only. Unlike `load`, this needs no quorum
    #[command(hide = true)]
    Import {
        /// Tar archives. Their layers may be compressed
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
        #[command(flatten)]
        client_args: ClientArgs,
    },
    /// List this node's images, or those in the cluster's registry
    List {
        #[command(flatten)]
        scope: ScopeArgs,
    },
    /// Remove this node's images, or images in the cluster's registry. Existing containers are not affected
    Remove {
        /// Image names, as shown by `mesh image list` or in short form
        #[arg(required = true, value_name = "IMAGE")]
        references: Vec<String>,
        #[command(flatten)]
        scope: ScopeArgs,
    },
}

#[derive(Debug, Args)]
pub struct LoadArgs {
    /// An image in Docker or Podman, a tar archive written by `docker save` or by OCI tools, or - for standard input
    #[arg(required = true, value_name = "IMAGE|FILE")]
    pub(crate) sources: Vec<String>,
    /// Take images from this engine [default: the one that has the image]
    #[arg(long, value_enum, value_name = "ENGINE")]
    pub(crate) from: Option<Engine>,
    /// Load the image under another name
    #[arg(long, value_name = "NAME:TAG")]
    pub(crate) name: Option<String>,
    /// Keep the image in the cluster's registry, as `mesh.internal/NAMESPACE/NAME:TAG`. This needs permissions only in
    /// that namespace, and nodes fetch the image when they need it
    #[arg(short, long)]
    pub(crate) namespace: Option<String>,
    #[command(flatten)]
    pub(crate) reader: ClusterArgs,
}

/// A program that builds and stores images on this machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Engine {
    Docker,
    Podman,
}

#[derive(Debug, Args)]
pub struct PushArgs {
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
pub struct ScopeArgs {
    /// Use the images that were loaded with --namespace, instead of this node's
    #[arg(long)]
    pub(crate) cluster: bool,
    /// The namespace of those images [default: the context's namespace]
    #[arg(short, long)]
    pub(crate) namespace: Option<String>,
    #[command(flatten)]
    pub(crate) reader: ClusterArgs,
}
