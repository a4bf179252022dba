//! `mesh up` and `mesh join`: run the node in this process until a signal stops it.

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

/// How long an already running node may take to return its name. After that, the error omits the name.
const NAME_LIMIT: Duration = Duration::from_secs(3);

/// The default control port, used for addresses without a port.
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
        ensure!(!address.contains('/'), "invalid address {address:?}: expected ADDRESS:PORT, as printed by `mesh token create`");
        let is_bare = !address.contains(':') || address.parse::<IpAddr>().is_ok();
        let found = match is_bare {
            true => (address.as_str(), CONTROL_PORT).to_socket_addrs(),
            false => address.to_socket_addrs(),
        };
        resolved.extend(found.with_context(|| format!("cannot resolve {address:?} as the ADDRESS:PORT of a member"))?);
    }
    Ok(resolved)
}

/// Fails with a suggested fix if the data directory is not writable.
fn may_write(data_dir: &Path) -> Result<()> {
    let may = access(nearest(data_dir), AccessFlags::W_OK);
    let words = || format!("cannot write to {} (run mesh as root, or set --data-dir to a directory that you own)", data_dir.display());
    may.with_context(words)
}

/// Fails if a node is already running in this data directory.
async fn alone(data_dir: &Path) -> Result<()> {
    if !client::running(data_dir).await? {
        return Ok(());
    }
    let told: Result<Status> = client::ask_for(data_dir, &Request::Status { wait_seconds: None }, NAME_LIMIT).await;
    let who = told.map_or_else(|_| "a node".into(), |status| format!("node {}", status.name));
    bail!(
        "{} is in use: {who} is already running there. Check it with `mesh status`, or stop it with `mesh \
         down`",
        data_dir.display()
    )
}

fn serve(config: Config, entrance: Entrance, output: Output) -> Result<()> {
    // This is the only provider in the binary, so an error only means that it is already installed.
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
        _ = ends.0.recv() => bail!("interrupted while the node was starting"),
        _ = ends.1.recv() => bail!("terminated while the node was starting"),
    };
    note_places(places, &node);
    Welcome::of(&node).tell(output)?;
    tokio::spawn(tell_firewall(node.clone()));
    let admin = admin::server::Server::open(&socket)?;
    let serving = tokio::spawn(admin.run(node.clone()));
    // This future is polled on every heartbeat. As a task it runs on a worker thread; awaited here, it would wake the
    // main thread each time.
    let watched = node.clone();
    let broken = tokio::spawn(async move { watched.broken().await });
    let end = tokio::select! {
        broken = broken => End::Broken(broken.map_or_else(Into::into, Into::into)),
        error = removed(&node) => End::Removed(error),
        error = put_back(&node) => End::Broken(error),
        _ = ends.0.recv() => End::Asked,
        _ = ends.1.recv() => End::Asked,
        farewell = serving => match farewell.context("the admin server stopped unexpectedly")? {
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
        // Replacement pods with the same names may already be running elsewhere.
        node.end_pods().await;
    }
    node.stop().await;
    let config = &node.context().config;
    if for_good
        && config.pods
        && let Err(error) = super::down::end_dataplane(&config.state_dir).await
    {
        warn!(%error, "failed to stop the data plane");
    }
    match end {
        End::Broken(error) | End::Removed(error) => Err(error),
        End::Asked | End::Down => Ok(()),
        // Clear the data directory last, because the node writes to it until it has stopped.
        End::Left => Ok(node.context().home.clear()?),
    }
}

/// Records the node's paths for `mesh uninstall`. A failure does not stop the node.
fn note_places(places: Places, node: &Node) {
    let context = node.context();
    if let Err(error) = (Places { name: context.name.clone(), ..places }).save(&context.config.data_dir) {
        warn!(%error, "failed to record the node's paths; `mesh uninstall` will use the defaults");
    }
}

/// Why the node is stopping.
enum End {
    Broken(anyhow::Error),
    Removed(anyhow::Error),
    Asked,
    Down,
    Left,
}

/// Returns when a voter reports that this node was removed, unless the node itself is leaving. A removed node can only
/// rejoin with a new identity.
async fn removed(node: &Node) -> anyhow::Error {
    let context = node.context();
    let mut dismissed = context.endpoint.dismissed();
    let by = dismissed.wait_for(Option::is_some).await.ok().and_then(|by| *by);
    if by.is_none() || context.leaving.load(Ordering::Relaxed) {
        std::future::pending::<()>().await;
    }
    let by = by.map(|id| context.peers.load().get(id).map_or(id.to_string(), |peer| peer.name.clone()));
    anyhow!(
        "node {} ({}) was removed from this cluster permanently, according to {}: to join as a new node and \
         keep the volumes, delete {} and run `mesh join --replace`",
        context.name,
        context.id(),
        by.unwrap_or_default(),
        context.home.path(actors::home::MEMBERSHIP).display()
    )
}

/// Returns when it becomes clear that this node is a sole leader only because its disk was rolled back.
async fn put_back(node: &Node) -> anyhow::Error {
    outdated::outdated(node.context()).await;
    outdated::retire(node.context()).map_or_else(Into::into, |words| anyhow!(words))
}

/// Returns whether standard output is the journal (systemd.exec(5)). More users can read the journal than may add
/// nodes, so tokens must not go there.
fn is_journal() -> bool {
    use std::os::unix::fs::MetadataExt;
    let Ok(stream) = std::env::var("JOURNAL_STREAM") else { return false };
    std::fs::metadata("/proc/self/fd/1").is_ok_and(|file| stream == format!("{}:{}", file.dev(), file.ino()))
}

/// Logs a warning if the host firewall blocks cluster traffic, which would otherwise look like a broken node.
async fn tell_firewall(node: Arc<Node>) {
    let verdict = firewall(node.context()).await.and_then(|firewall| firewall.judge());
    if let Some(verdict) = verdict.filter(|verdict| verdict.state != State::Ok) {
        warn!(run = verdict.remedy, "{}", verdict.figure);
    }
}
