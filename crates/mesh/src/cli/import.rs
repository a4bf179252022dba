//! The flags of `mesh import`.

use std::path::PathBuf;

use clap::Args;

use super::TargetArgs;

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// An administrator's kubeconfig for the source cluster
    #[arg(long, value_name = "KUBECONFIG")]
    pub(crate) from: PathBuf,
    /// The context to use in that kubeconfig [default: the current context]
    #[arg(long, value_name = "CONTEXT")]
    pub(crate) from_context: Option<String>,
    /// Move only this namespace. Can be repeated [default: all]
    #[arg(short, long, value_delimiter = ',')]
    pub(crate) namespace: Vec<String>,
    /// Choose the Mesh node that replaces a node of the source. Can be repeated
    #[arg(long, value_name = "SOURCE=TARGET", value_parser = node_pair)]
    pub(crate) node: Vec<(String, String)>,
    /// Leave an object in the source. Can be repeated
    #[arg(long, value_name = "KIND/[NAMESPACE/]NAME")]
    pub(crate) skip: Vec<String>,
    /// Stop the workloads despite the risk with this name, which the command prints. Can be repeated
    #[arg(long, value_name = "NAME")]
    pub(crate) accept: Vec<String>,
    /// Check and print the plan. This only starts temporary pods, which measure volumes and disks
    #[arg(long, group = "mode")]
    pub(crate) dry_run: bool,
    /// Copy the volumes ahead, and leave the source running
    #[arg(long, group = "mode")]
    pub(crate) copy_only: bool,
    /// Stop the imported workloads in Mesh, and start them in the source again. No data is copied back
    #[arg(long, group = "mode")]
    pub(crate) rollback: bool,
    /// With --rollback, do not contact Mesh. Use it only if the workloads cannot be running there
    #[arg(long, requires = "rollback", conflicts_with_all = ["dry_run", "copy_only"])]
    pub(crate) source_only: bool,
    /// The image of the temporary pods: BusyBox, or an image with a shell and this release of mesh
    #[arg(long, value_name = "IMAGE", default_value = "docker.io/library/busybox:1.37")]
    pub(crate) helper_image: String,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) at: TargetArgs,
}

fn node_pair(text: &str) -> anyhow::Result<(String, String)> {
    match text.split_once('=') {
        Some((source, target)) if !source.is_empty() && !target.is_empty() => Ok((source.into(), target.into())),
        _ => anyhow::bail!("expected two node names, such as old-1=node-1"),
    }
}
