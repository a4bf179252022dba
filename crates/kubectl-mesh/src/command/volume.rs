//! `mesh volume`, and the commands for scheduled backups of the cluster's state.
//!
//! The leader does the work, so interrupting a command only stops the waiting.

mod progress;
mod render;

use admin_protocol::Request;
use admin_protocol::volumes::Adoption;
use admin_protocol::volumes::{Listing, Selector, VolumeStatus};
use anyhow::{Context, Result, bail};
use api_json::json;
use clap::{Args, Subcommand};
use cli_common::text::printable;
use volume_types::action::{Acceptance, Action, RestoreOptions};

use crate::args::{ClientArgs, ClusterArgs};
use crate::target::Target;

/// Names a volume.
#[derive(Debug, Args)]
pub struct VolumeArgs {
    /// A claim, as NAME or NAMESPACE/NAME, or a PersistentVolume's name
    claim: String,
    /// The claim's namespace
    #[arg(short, long, default_value = "default")]
    namespace: String,
    #[command(flatten)]
    client_args: ClusterArgs,
}

/// The subcommands of `mesh volume`.
#[derive(Debug, Subcommand)]
pub enum VolumeCommand {
    /// List the local volumes with their size, last backup and problems, and data that belongs to no volume
    List(ClusterArgs),
    /// Back up a volume now, together with the other volumes of its pods, and wait for it
    Backup(VolumeArgs),
    /// List a volume's backups and repositories
    Backups(VolumeArgs),
    /// Read back all data of a volume's backups
    Verify(VolumeArgs),
    /// Move a volume and its pods to another node. Other local volumes of those pods move too
    Move {
        #[command(flatten)]
        volume: VolumeArgs,
        /// The new node [default: one where the pods can run]
        #[arg(long, value_name = "NODE")]
        to: Option<String>,
        /// Also delete pods that no controller will recreate
        #[arg(long)]
        force: bool,
    },
    /// Restore a volume with the others of its pods, or all volumes of a dead node, from the latest backup
    Restore(RestoreArgs),
    /// Promote the replica of a volume whose node is lost, even if it is older than max-loss. Later writes are lost
    Failover {
        #[command(flatten)]
        volume: VolumeArgs,
        /// Do not wait for the lost node's lease to expire. Use it only if that machine is powered off
        #[arg(long)]
        force: bool,
    },
    /// Let a fenced volume's pods run on this node without a quorum. If it has failed over, it then has two writers
    Unfence(UnfenceArgs),
    /// Abandon a move or restore, for all of its volumes. They stay as they were
    Cancel(VolumeArgs),
    /// Use data that `mesh volume list` shows as unclaimed: a directory as a volume, or a repository as its backups
    Adopt(AdoptArgs),
    /// Use the directory on the volume's node although it is an outdated copy or another volume's
    UseDirectory(VolumeArgs),
    /// Start the pods that wait after a dump was restored, or after a restore was interrupted
    StartPods(VolumeArgs),
    /// Stop reporting the writes that a failover has lost. Deletes nothing
    DismissLostWrites(VolumeArgs),
    /// Stop reporting backups that have vanished. Deletes nothing
    DismissVanishedBackups(VolumeArgs),
    /// Confirm that a volume is nearly empty on purpose. Its last full backup then expires like any other
    ConfirmEmpty(VolumeArgs),
    /// Delete the backups that damage has left incomplete
    DeleteIncompleteBackups(VolumeArgs),
    /// Former name of six commands
    ///
    /// Runs use-directory if that applies, or else start-pods. Otherwise runs dismiss-lost-writes,
    /// dismiss-vanished-backups, confirm-empty and delete-incomplete-backups.
    #[command(hide = true)]
    Accept(VolumeArgs),
}

/// The flags of `mesh volume unfence`.
#[derive(Debug, Args)]
pub struct UnfenceArgs {
    /// A claim, as NAME or NAMESPACE/NAME, or a PersistentVolume's name
    claim: String,
    /// The claim's namespace
    #[arg(short, long, default_value = "default")]
    namespace: String,
    #[command(flatten)]
    client_args: ClientArgs,
}

/// The flags of `mesh volume adopt`.
#[derive(Debug, Args)]
pub struct AdoptArgs {
    /// The data, as `mesh volume list` shows it
    #[arg(value_name = "NODE:PATH")]
    data: String,
    /// The claim that gets the directory, as NAME or NAMESPACE/NAME [default: the volume that it is a copy of]
    #[arg(long, value_name = "CLAIM")]
    into: Option<String>,
    /// The claim's namespace
    #[arg(short, long, default_value = "default")]
    namespace: String,
    /// Replace a volume whose node still has it. Its pods are stopped, and its content is set aside
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    client_args: ClusterArgs,
}

/// The flags of `mesh volume restore`.
#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// A claim, as NAME or NAMESPACE/NAME, or a PersistentVolume's name
    #[arg(required_unless_present = "node")]
    claim: Option<String>,
    /// The claim's namespace
    #[arg(short, long, default_value = "default")]
    namespace: String,
    /// Restore every volume of this node, which must be unreachable
    #[arg(long, conflicts_with_all = ["claim", "backup", "from", "force", "alone"])]
    node: Option<String>,
    /// The node to restore on [default: the volume's node if it is reachable, or else one where the pods can run]
    #[arg(long, value_name = "NODE")]
    to: Option<String>,
    /// ID of the backup, from `mesh volume backups` [default: the newest]
    #[arg(long, value_name = "ID")]
    backup: Option<String>,
    /// If the newest backup cannot be used, restore the newest one that can
    #[arg(long, conflicts_with = "backup")]
    allow_older: bool,
    /// Use the backups of another claim or of a deleted volume, in the same namespace
    #[arg(long, value_name = "VOLUME")]
    from: Option<String>,
    /// Do not restore the pod's other volumes. A database that spans several volumes does not survive this
    #[arg(long)]
    alone: bool,
    /// Replace a volume whose node still has it. Its pods are stopped, and its content is set aside
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    client_args: ClusterArgs,
}

fn claim(namespace: &str, name: &str) -> Selector {
    let (namespace, name) = name.split_once('/').unwrap_or((namespace, name));
    Selector::Claim(namespace.to_owned(), name.to_owned())
}

/// Runs a subcommand.
pub(crate) async fn run(command: VolumeCommand) -> Result<()> {
    let (args, action) = match command {
        VolumeCommand::List(args) => return list(&args).await,
        VolumeCommand::Adopt(args) => return adopt(args).await,
        VolumeCommand::Unfence(args) => return unfence(&args).await,
        VolumeCommand::Backups(args) => {
            return list_backups(&args.client_args, claim(&args.namespace, &args.claim)).await;
        }
        VolumeCommand::Restore(args) => {
            let selector =
                args.node.map_or_else(|| claim(&args.namespace, &args.claim.unwrap_or_default()), Selector::Node);
            let options = RestoreOptions {
                to: args.to,
                backup: args.backup.unwrap_or_default(),
                from: args.from,
                force: args.force,
                alone: args.alone,
                allow_older: args.allow_older,
            };
            return act(&args.client_args, selector, Action::Restore(options)).await;
        }
        VolumeCommand::Backup(args) => (args, Action::BackUp),
        VolumeCommand::Verify(args) => (args, Action::Verify),
        VolumeCommand::Move { volume, to, force } => (volume, Action::Move { to, force }),
        VolumeCommand::Failover { volume, force } => (volume, Action::Failover { force }),
        VolumeCommand::Cancel(args) => (args, Action::Cancel),
        VolumeCommand::UseDirectory(args) => (args, Action::AcceptOnly(Acceptance::Directory)),
        VolumeCommand::StartPods(args) => (args, Action::AcceptOnly(Acceptance::StartPods)),
        VolumeCommand::DismissLostWrites(args) => (args, Action::AcceptOnly(Acceptance::LostWrites)),
        VolumeCommand::DismissVanishedBackups(args) => (args, Action::AcceptOnly(Acceptance::VanishedBackups)),
        VolumeCommand::ConfirmEmpty(args) => (args, Action::AcceptOnly(Acceptance::NearlyEmpty)),
        VolumeCommand::DeleteIncompleteBackups(args) => (args, Action::AcceptOnly(Acceptance::IncompleteBackups)),
        VolumeCommand::Accept(args) => (args, Action::Accept),
    };

    act(&args.client_args, claim(&args.namespace, &args.claim), action).await
}

/// `mesh backup list`.
pub(crate) async fn list_state_backups(args: &ClusterArgs) -> Result<()> {
    list_backups(args, Selector::Cluster).await
}

/// `mesh backup now`.
pub(crate) async fn back_up_state(args: &ClusterArgs) -> Result<()> {
    act(args, Selector::Cluster, Action::BackUp).await
}

/// `mesh backup adopt`.
pub(crate) async fn adopt_backups(args: &ClusterArgs) -> Result<()> {
    let target = Target::select(&args.at).await?;
    let count: usize = target.call(&Request::AdoptBackups).await?;

    let message = match count {
        0 => "this cluster already owns all of its backups".to_owned(),
        _ => format!("adopted repositories: {count}; each is deleted once new backups have replaced it"),
    };
    args.output.print(&json!({ "repositories": count }), message)
}

async fn list(args: &ClusterArgs) -> Result<()> {
    let target = Target::select(&args.at).await?;
    let listing: Listing = target.call(&Request::ListVolumes).await?;

    for warning in &listing.warnings {
        eprintln!("warning: {}", printable(warning));
    }
    args.output.print(&listing.volumes, render::volumes(&listing.volumes))
}

async fn adopt(args: AdoptArgs) -> Result<()> {
    let (node, path) =
        args.data.split_once(':').context("name the data as NODE:PATH, as `mesh volume list` shows it")?;
    let adoption = Adoption {
        node: node.to_owned(),
        path: path.trim_end_matches('/').to_owned(),
        into: args.into.map(|name| claim(&args.namespace, &name)),
        force: args.force,
    };

    let client_args = &args.client_args;
    let target = Target::select(&client_args.at).await?;
    let volumes: Vec<VolumeStatus> = target.call(&Request::AdoptData(adoption)).await?;
    if path.starts_with("backups/") {
        let name = volumes.first().map_or("", |volume| &volume.name);
        return client_args
            .output
            .print(&volumes, printable(&format!("adopted the repository; see `mesh volume backups {name}`")));
    }

    progress::wait(&target, client_args.output, &volumes, &Action::Restore(RestoreOptions::default())).await
}

async fn unfence(args: &UnfenceArgs) -> Result<()> {
    let (namespace, name) = args.claim.split_once('/').unwrap_or((&args.namespace, &args.claim));
    let request = Request::UnfenceVolume { namespace: namespace.to_owned(), name: name.to_owned() };
    Target::local(&args.client_args.at.data_dir).call::<()>(&request).await?;

    eprintln!(
        "warning: if the other nodes fail this volume over, it has two writers, and this node's copy is set aside when \
         it reconnects"
    );
    let message =
        format!("{namespace}/{name}: its pods run without a lease until this node reaches a quorum or reboots");
    args.client_args.output.print(&json!({ "namespace": namespace, "claim": name }), printable(&message))
}

async fn call(target: &Target, selector: Selector, action: Action) -> Result<Vec<VolumeStatus>> {
    target.call(&Request::Volumes(selector, action)).await
}

async fn list_backups(args: &ClusterArgs, selector: Selector) -> Result<()> {
    let target = Target::select(&args.at).await?;
    let Some(volume) = call(&target, selector, Action::List).await?.pop() else { bail!("the volume no longer exists") };
    args.output.print(&volume, render::backups(&volume))
}

/// Requests an action, and waits until it has ended for every volume.
async fn act(args: &ClusterArgs, selector: Selector, action: Action) -> Result<()> {
    let target = Target::select(&args.at).await?;
    let requested = call(&target, selector, action.clone()).await?;
    progress::wait(&target, args.output, &requested, &action).await
}
