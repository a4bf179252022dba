//! `mesh volume`, and the commands for scheduled backups of the cluster's state.
//!
//! The leader does the work, so interrupting a command only stops the waiting.

mod render;

use std::collections::BTreeMap;
use std::time::Duration;

use actors::volumes::requests::{Action, RestoreOptions, Selector, VolumeStatus, describe};
use anyhow::{Result, bail, ensure};
use clap::{Args, Subcommand};
use tokio::time::{Instant, sleep};

use crate::admin::{Request, client};
use crate::cli::ClientArgs;
use crate::text::printable;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// For how long the node or the quorum may be unavailable while a command waits.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(30);

/// Names a volume.
#[derive(Debug, Args)]
pub(crate) struct VolumeArgs {
    /// A claim, as NAME or NAMESPACE/NAME, or a PersistentVolume's name
    claim: String,
    /// The claim's namespace
    #[arg(short, long, default_value = "default")]
    namespace: String,
    #[command(flatten)]
    client_args: ClientArgs,
}

/// The subcommands of `mesh volume`.
#[derive(Debug, Subcommand)]
pub(crate) enum VolumeCommand {
    /// List the local volumes with their size, last backup and problems
    List(ClientArgs),
    /// Back up a volume now, and wait for it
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
    /// Restore a volume, or all volumes of a dead node, from the latest backup
    Restore(RestoreArgs),
    /// Abandon a move or restore. The volume stays as it was
    Cancel(VolumeArgs),
}

/// The flags of `mesh volume restore`.
#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// A claim, as NAME or NAMESPACE/NAME, or a PersistentVolume's name
    #[arg(required_unless_present = "node")]
    claim: Option<String>,
    /// The claim's namespace
    #[arg(short, long, default_value = "default")]
    namespace: String,
    /// Restore every volume of this node, which must be unreachable
    #[arg(long, conflicts_with_all = ["claim", "backup", "from", "force"])]
    node: Option<String>,
    /// The node to restore on [default: the volume's node if it is reachable, or else one where the pods can run]
    #[arg(long, value_name = "NODE")]
    to: Option<String>,
    /// ID of the backup, from `mesh volume backups` [default: the newest]
    #[arg(long, value_name = "ID")]
    backup: Option<String>,
    /// Use the backups of another claim or of a deleted volume, in the same namespace
    #[arg(long, value_name = "VOLUME")]
    from: Option<String>,
    /// Replace a volume whose node still has it. Its pods are stopped, and its content is set aside
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    client_args: ClientArgs,
}

fn claim(namespace: &str, name: &str) -> Selector {
    let (namespace, name) = name.split_once('/').unwrap_or((namespace, name));
    Selector::Claim(namespace.to_owned(), name.to_owned())
}

/// Runs a subcommand.
pub(crate) async fn run(command: VolumeCommand) -> Result<()> {
    let (args, action) = match command {
        VolumeCommand::List(args) => {
            let volumes = call(&args, Selector::All, Action::List).await?;
            return args.output.print(&volumes, render::volumes(&volumes));
        }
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
            };
            return act(&args.client_args, selector, Action::Restore(options)).await;
        }
        VolumeCommand::Backup(args) => (args, Action::BackUp),
        VolumeCommand::Verify(args) => (args, Action::Verify),
        VolumeCommand::Move { volume, to, force } => (volume, Action::Move { to, force }),
        VolumeCommand::Cancel(args) => (args, Action::Cancel),
    };
    act(&args.client_args, claim(&args.namespace, &args.claim), action).await
}

/// `mesh backup list`.
pub(crate) async fn list_state_backups(args: &ClientArgs) -> Result<()> {
    list_backups(args, Selector::Cluster).await
}

/// `mesh backup now`.
pub(crate) async fn back_up_state(args: &ClientArgs) -> Result<()> {
    act(args, Selector::Cluster, Action::BackUp).await
}

async fn call(args: &ClientArgs, selector: Selector, action: Action) -> Result<Vec<VolumeStatus>> {
    client::call(&args.at.data_dir, &Request::Volumes(selector, action)).await
}

async fn list_backups(args: &ClientArgs, selector: Selector) -> Result<()> {
    let Some(volume) = call(args, selector, Action::List).await?.pop() else { bail!("the volume no longer exists") };
    args.output.print(&volume, render::backups(&volume))
}

/// Requests an action, and waits until it has ended for every volume.
async fn act(args: &ClientArgs, selector: Selector, action: Action) -> Result<()> {
    let requested = call(args, selector, action.clone()).await?;
    let names: Vec<String> = requested.iter().map(|volume| volume.name.clone()).collect();
    let (mut current, mut shown, mut last_response) = (requested.clone(), BTreeMap::new(), Instant::now());
    let results = loop {
        let outcome = |before: &VolumeStatus| match current.iter().find(|volume| volume.name == before.name) {
            Some(now) => render::outcome(&action, before, now),
            None => Some(Err("the volume was deleted".into())),
        };
        if let Some(results) = requested.iter().map(outcome).collect::<Option<Vec<_>>>() {
            break results;
        }
        for (volume, operation) in
            current.iter().filter_map(|volume| Some((volume, volume.record.operation.as_ref()?.to_string())))
        {
            if shown.insert(volume.name.clone(), operation.clone()).as_ref() != Some(&operation) {
                eprintln!("{}: {}", describe(&volume.name, &volume.record), printable(&operation));
            }
        }
        sleep(POLL_INTERVAL).await;
        match call(args, Selector::Names(names.clone()), Action::List).await {
            Ok(volumes) => (current, last_response) = (volumes, Instant::now()),
            Err(error) => ensure!(
                last_response.elapsed() < OUTAGE_TIMEOUT,
                "{error:#}; the work continues, see `mesh volume list`"
            ),
        }
    };
    let (mut done, mut failed) = (Vec::new(), Vec::new());
    for (volume, result) in requested.iter().zip(results) {
        let (list, text) = match result {
            Ok(text) => (&mut done, text),
            Err(why) => (&mut failed, why),
        };
        list.push(printable(&format!("{}: {text}", describe(&volume.name, &volume.record))));
    }
    if !done.is_empty() {
        args.output.print(&current, done.join("\n"))?;
    }
    ensure!(failed.is_empty(), "{}", failed.join("; "));
    Ok(())
}
