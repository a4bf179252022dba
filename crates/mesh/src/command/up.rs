//! `mesh up` and `mesh join`: this process is the node until a signal ends it.

mod service;
mod welcome;

use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actors::{Config, Entrance, Node, boot::outdated};
use anyhow::{Context, Result, anyhow, bail, ensure};
use nix::unistd::{AccessFlags, access};
use supervisor::ActorSystem;
use tokio::signal::unix::{SignalKind, signal};
use tracing::{info, warn};

use super::join_token;
use crate::admin::{self, Request, client, server::Farewell, status::Status};
use crate::check::{State, gather::firewall, machine::nearest};
use crate::cli::NodeArgs;
use crate::config;
use crate::places::Places;
use crate::text::Output;
use welcome::Welcome;

/// How long a node that runs already may take to tell its name; one that hangs is told of without.
const NAME_LIMIT: Duration = Duration::from_secs(3);

/// Where a node listens for others unless told otherwise: addresses without a port mean it.
const CONTROL_PORT: u16 = 7443;

/// `mesh up`.
pub(crate) fn up((service, output): (bool, Output), args: &NodeArgs) -> Result<()> {
    let config = config::load(args)?;
    if service {
        return service::run(&Entrance::Up, output, args);
    }
    let entrance = service::entrance(&config)?;
    serve(config, entrance, output)
}

/// `mesh join`.
pub(crate) fn join(
    addresses: &[String],
    (token, file): (Option<&str>, Option<&Path>),
    replace: bool,
    (service, output): (bool, Output),
    args: &NodeArgs,
) -> Result<()> {
    let config = config::load(args)?;
    let token = join_token::take(token, file)?;
    let addresses = resolve(addresses)?;
    let entrance = Entrance::Join { addresses, token, replace };
    if service { service::run(&entrance, output, args) } else { serve(config, entrance, output) }
}

fn resolve(addresses: &[String]) -> Result<Vec<SocketAddr>> {
    let mut resolved = Vec::new();
    for address in addresses {
        ensure!(!address.contains('/'), "{address:?}: give ADDRESS:PORT, as `mesh token create` prints it on a member");
        let is_bare = !address.contains(':') || address.parse::<IpAddr>().is_ok();
        let found = match is_bare {
            true => (address.as_str(), CONTROL_PORT).to_socket_addrs(),
            false => address.to_socket_addrs(),
        };
        resolved.extend(found.with_context(|| format!("{address:?} is not the ADDRESS:PORT of a member"))?);
    }
    Ok(resolved)
}

/// Tells who may not write what to do about it.
fn may_write(data_dir: &Path) -> Result<()> {
    let may = access(nearest(data_dir), AccessFlags::W_OK);
    let words = || format!("{}: run mesh as root, or name a folder of your own with --data-dir", data_dir.display());
    may.with_context(words)
}

/// Refuses to start a second node over a data directory.
async fn alone(data_dir: &Path) -> Result<()> {
    if !client::running(data_dir).await? {
        return Ok(());
    }
    let told: Result<Status> = client::ask_for(data_dir, &Request::Status { wait_seconds: None }, NAME_LIMIT).await;
    let who = told.map_or_else(|_| "a node".into(), |status| format!("node {}", status.name));
    bail!(
        "{} is in use: {who} runs there already. `mesh status` tells how it is, `mesh down` ends it",
        data_dir.display()
    )
}

fn serve(config: Config, entrance: Entrance, output: Output) -> Result<()> {
    // The only provider in the binary; a second install can only mean that it is there.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let runtime = super::long("mesh", None)?;
    let system = ActorSystem::open(&runtime)?;
    runtime.block_on(run(&system, config, entrance, output))
}

async fn run(system: &ActorSystem, config: Config, entrance: Entrance, output: Output) -> Result<()> {
    alone(&config.data_dir).await?;
    may_write(&config.data_dir)?;
    let mut ends = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let socket = config.data_dir.join(admin::SOCKET);
    let places = Places::before(&config);
    let node = tokio::select! {
        node = Node::start(system, config, entrance) => Arc::new(node?),
        _ = ends.0.recv() => bail!("interrupted before the node was up"),
        _ = ends.1.recv() => bail!("terminated before the node was up"),
    };
    note_places(places, &node);
    Welcome::of(&node).tell(output)?;
    tokio::spawn(tell_firewall(node.clone()));
    let admin = admin::server::Server::open(&socket)?;
    let serving = tokio::spawn(admin.run(node.clone()));
    // It looks at every heartbeat: a task does that where the heartbeat is at home, this thread would be woken for it.
    let watched = node.clone();
    let broken = tokio::spawn(async move { watched.broken().await });
    let end = tokio::select! {
        broken = broken => End::Broken(broken.map_or_else(Into::into, Into::into)),
        error = removed(&node) => End::Removed(error),
        error = put_back(&node) => End::Broken(error),
        _ = ends.0.recv() => End::Asked,
        _ = ends.1.recv() => End::Asked,
        farewell = serving => match farewell.context("the local commands' server ended")? {
            Farewell::Left => End::Left,
            Farewell::Down => End::Down,
        },
    };
    let _ = std::fs::remove_file(&socket);
    info!("stopping");
    let for_good = matches!(end, End::Removed(_) | End::Left);
    if for_good || matches!(end, End::Down) {
        node.close_port().await;
    }
    if for_good {
        // Others may run under the names of these pods already.
        node.end_pods().await;
    }
    node.stop().await;
    let config = &node.context().config;
    if for_good
        && config.pods
        && let Err(error) = super::down::end_dataplane(&config.state_dir).await
    {
        warn!(%error, "the data plane did not end");
    }
    match end {
        End::Broken(error) | End::Removed(error) => Err(error),
        End::Asked | End::Down => Ok(()),
        // Only now: until it stopped, the node wrote down what it saw.
        End::Left => Ok(node.context().home.clear()?),
    }
}

/// For `mesh uninstall`; a node that cannot write them down runs all the same.
fn note_places(places: Places, node: &Node) {
    let context = node.context();
    if let Err(error) = (Places { name: context.name.clone(), ..places }).save(&context.config.data_dir) {
        warn!(%error, "`mesh uninstall` will have to look in the usual places");
    }
}

/// Why a node ends.
enum End {
    Broken(anyhow::Error),
    Removed(anyhow::Error),
    Asked,
    Down,
    Left,
}

/// Returns once a voter said that this node was removed, other than by its own wish: it can only start anew.
async fn removed(node: &Node) -> anyhow::Error {
    let context = node.context();
    let mut dismissed = context.endpoint.dismissed();
    let by = dismissed.wait_for(Option::is_some).await.ok().and_then(|by| *by);
    if by.is_none() || context.leaving.load(Ordering::Relaxed) {
        std::future::pending::<()>().await;
    }
    let by = by.map(|id| context.peers.load().get(id).map_or(id.to_string(), |peer| peer.name.clone()));
    anyhow!(
        "node {} ({}) was removed from its cluster for ever, says {}: to join as a new node and keep the volumes, delete {} and run \
         `mesh join --replace`",
        context.name,
        context.id(),
        by.unwrap_or_default(),
        context.home.path(actors::home::MEMBERSHIP).display()
    )
}

/// Returns once it shows that this node leads alone only because its disk was put back.
async fn put_back(node: &Node) -> anyhow::Error {
    outdated::outdated(node.context()).await;
    outdated::retire(node.context()).map_or_else(Into::into, |words| anyhow!(words))
}

/// Whether standard output is the journal, which is read by more people than may add machines (systemd.exec(5)).
fn is_journal() -> bool {
    use std::os::unix::fs::MetadataExt;
    let Ok(stream) = std::env::var("JOURNAL_STREAM") else { return false };
    std::fs::metadata("/proc/self/fd/1").is_ok_and(|file| stream == format!("{}:{}", file.dev(), file.ino()))
}

/// A firewall that keeps others out looks like a node that is broken.
async fn tell_firewall(node: Arc<Node>) {
    let verdict = firewall(node.context()).await.and_then(|firewall| firewall.judge());
    if let Some(verdict) = verdict.filter(|verdict| verdict.state != State::Ok) {
        warn!(run = verdict.remedy, "{}", verdict.figure);
    }
}
