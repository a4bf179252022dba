//! `mesh up` and `mesh join`: run the node in this process until a signal stops it.

mod handoff;
mod resolve;
mod service;
mod welcome;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actors::boot::rollback;
use actors::{Config, Node, Origin, StartError, StartMode};
use admin_protocol::Request;
use admin_protocol::status::Status;
use admin_socket::SOCKET;
use anyhow::{Context, Result, anyhow, bail};
use cli_common::text::Output;
use membership::{duplicate, presence, removal};
use net_pod::dataplane::LinkError;
use nix::unistd::{AccessFlags, access};
use node_base::data_dir::REMOVED;
use node_base::data_dir::marker::NodeMarker;
use node_base::data_dir::state::{MachineState, after_removal};
use supervisor::ActorSystem;
use tokio::signal::unix::{SignalKind, signal};
use tracing::{info, warn};

use self::handoff::{Outcome, Reporter};
use self::welcome::Welcome;
use super::dataplane::OverlayMode;
use super::join_token;
use crate::admin;
use crate::admin::server::ShutdownReason;
use crate::check::gather::firewall;
use crate::check::machine::nearest;
use crate::cli::NodeArgs;
use crate::config;
use crate::guard::{self, Guard};
use crate::host_paths::{HostPaths, ensure_not_copied_under_pods};
use crate::systemd::Permanent;
use health_checks::State;

/// How long an already running node may take to return its name. After that, the error omits the name.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// `mesh up`.
pub(crate) fn up((service, output): (bool, Output), args: &NodeArgs) -> Result<()> {
    if service {
        return service::run(&load_config(args)?, &StartMode::Up, output, args);
    }

    // This process may be the service, whose every error goes to the command that started it.
    let (start_mode, reporter) = handoff::receive(args)?;
    let result = load_config(args).and_then(|config| serve(config, start_mode, output, &reporter));
    result.inspect_err(|error| reporter.send(&Outcome::Failed(crate::telemetry::chain(error))))
}

/// `mesh join`.
pub(crate) fn join(
    addresses: &[String],
    (token, file): (Option<&str>, Option<&Path>),
    replace: bool,
    (service, output): (bool, Output),
    args: &NodeArgs,
) -> Result<()> {
    let config = load_config(args)?;

    // The node has joined, and its token could be read only once.
    if guard::is_replacement() {
        return serve(config, StartMode::Up, output, &Reporter::default());
    }

    join_token::ensure_none_in(addresses)?;
    let token = join_token::take(token, file)?;
    let addresses = resolve::join_addresses(addresses, &config.data_dir)?;
    let start_mode = StartMode::Join { addresses, token, replace };

    // The cluster would only report that the name is taken.
    if !replace && let Ok(state @ MachineState::DataMissing(_)) = MachineState::read(&config.data_dir) {
        eprintln!("warning: {}", state.explain(&config.data_dir));
    }

    if service {
        return service::run(&config, &start_mode, output, args);
    }
    serve(config, start_mode, output, &Reporter::default())
}

fn load_config(args: &NodeArgs) -> Result<Config> {
    let config = config::load(args)?;

    // With an invalid mode the data plane would exit, and the node would start without a pod network.
    if config.pods {
        OverlayMode::from_environment()?;
    }
    Ok(config)
}

/// Fails if a new node's data plane could not bind its port. A member starts anyway, and reports the problem.
async fn ensure_pod_port_is_free(config: &Config) -> Result<()> {
    if !config.pods || MachineState::read(&config.data_dir)?.has_node() {
        return Ok(());
    }

    // A running data plane holds the port itself.
    let dataplane = net_pod::dataplane::connect(&config.state_dir, dataplane::build()).await;
    if matches!(dataplane, Err(LinkError::Absent(_))) {
        net_cluster::bind(config.pods_listen, "--pods-listen")?;
    }
    Ok(())
}

/// Fails with a suggested fix if the data directory is not writable.
fn ensure_writable(data_dir: &Path) -> Result<()> {
    access(nearest(data_dir), AccessFlags::W_OK).with_context(|| {
        format!(
            "cannot write to {} (run mesh as root, or set --data-dir to a directory that you own)",
            data_dir.display()
        )
    })
}

/// Fails if a node is already running in this data directory.
async fn ensure_not_running(data_dir: &Path) -> Result<()> {
    if !admin_socket::running(data_dir).await? {
        return Ok(());
    }

    let response: Result<Status> =
        admin_socket::call_with_timeout(data_dir, &Request::Status { wait_seconds: None }, STATUS_TIMEOUT).await;
    let holder = response.map_or_else(|_| "a node".into(), |status| format!("node {}", status.name));
    bail!(
        "{} is in use: {holder} is already running there. Check it with `mesh status`, or stop it with `mesh \
         down`, each with the same --data-dir",
        data_dir.display()
    )
}

fn serve(config: Config, start_mode: StartMode, output: Output, reporter: &Reporter) -> Result<()> {
    let runtime = super::daemon_runtime("mesh", None)?;
    let system = ActorSystem::open(&runtime)?;
    runtime.block_on(run(&system, config, start_mode, output, reporter))
}

/// Starts the node. On a rejected clone, also stops the data plane, which systemd may have started from the copied state.
async fn start(system: &ActorSystem, config: Config, start_mode: StartMode) -> Result<Node> {
    let runs_pods = config.pods;
    let state_dir = config.state_dir.clone();

    let started = Node::start(system, config, start_mode).await;
    if runs_pods
        && matches!(started, Err(StartError::Duplicate(_)))
        && let Err(error) = super::down::stop_dataplane(&state_dir).await
    {
        warn!(%error, "failed to stop the data plane");
    }

    started.map_err(|error| if error.is_permanent() { Permanent(error.into()).into() } else { error.into() })
}

/// Starts the node, serves admin requests until there is a reason to stop, and then stops the node.
async fn run(
    system: &ActorSystem,
    config: Config,
    start_mode: StartMode,
    output: Output,
    reporter: &Reporter,
) -> Result<()> {
    ensure_not_running(&config.data_dir).await?;
    ensure_writable(&config.data_dir)?;
    ensure_not_copied_under_pods(&config)?;
    ensure_pod_port_is_free(&config).await?;
    crate::daemon::reset_umask(&config.data_dir)?;

    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let socket = config.data_dir.join(SOCKET);
    // This reads the state of IP forwarding, so it must come before the node starts.
    let paths = HostPaths::before(&config);
    let guard = Guard::start(&config);
    let tunes_kernel = config.pods && config.tune_kernel;

    let node = tokio::select! {
        node = start(system, config, start_mode) => Arc::new(node?),
        _ = interrupt.recv() => bail!("interrupted while the node was starting"),
        _ = terminate.recv() => bail!("terminated while the node was starting"),
    };

    // A failure to start the guard is reported only now, because a node that fails to start has a better message. The
    // responder also starts only now, because loading a large state may occupy the runtime for a long time.
    if let Err(error) = &guard {
        warn!(%error, "cannot start the guard; processes that hang will not be replaced");
    }
    tokio::spawn(progress::respond("mesh"));

    if tunes_kernel {
        crate::kernel_settings::apply_on_real_node();
    }

    record_paths(paths, &node);
    tokio::spawn(warn_about_firewall(node.clone()));
    let admin = admin::server::Server::open(&socket)?;
    let serving = tokio::spawn(admin.run(node.clone()));
    // This future is polled on every heartbeat. As a task it runs on a worker thread; awaited here, it would wake the
    // main thread each time.
    let watched = node.clone();
    let broken = tokio::spawn(async move { watched.broken().await });

    let stop_reason = tokio::select! {
        broken = broken => StopReason::Broken(broken.map_or_else(Into::into, Into::into)),
        Err(error) = announce(&node, output, reporter) => StopReason::Broken(error),
        error = removed(&node) => StopReason::Removed(error),
        error = duplicate::wait_for_rejection(&node.local, &node.duplicate) => {
            // Disconnect first, so that the other machine's pods are not reported as stopped.
            node.endpoint.close().await;
            StopReason::Duplicate(error.into())
        }
        error = rolled_back(&node) => StopReason::Broken(error),
        _ = interrupt.recv() => StopReason::Signal,
        _ = terminate.recv() => StopReason::Signal,
        reason = serving => match reason.context("the admin server stopped unexpectedly")? {
            ShutdownReason::Left => StopReason::Left,
            ShutdownReason::Down => StopReason::Down,
        },
    };

    // From here on the stop is deliberate, so the guard must not start the node again.
    drop(guard);
    let _ = std::fs::remove_file(&socket);
    info!("stopping");
    shut_down(&node, stop_reason).await
}

/// Reports that the node has started. Returns only on failure.
///
/// A node that restarts first tries to reach a voter, because it may have been removed while it was down.
async fn announce(node: &Node, output: Output, reporter: &Reporter) -> Result<Infallible> {
    if matches!(node.origin(), Origin::Resumed | Origin::AlreadyMember) {
        let mut voters: BTreeSet<_> = node.members.peers.load().voters().map(|voter| voter.id).collect();
        voters.remove(&node.local.id());

        // A restore or a recovery can make a removed node's directory a member's again.
        if voters.is_empty() || !presence::responding(&node.endpoint, voters, 1).await.is_empty() {
            node.local.data_dir.discard(REMOVED)?;
        }
    }

    Welcome::of(node).print(output)?;
    reporter.send(&Outcome::Started);
    std::future::pending().await
}

/// Stops the node, and also its pods and data plane if it is no longer a member. Returns the command's result.
async fn shut_down(node: &Arc<Node>, stop_reason: StopReason) -> Result<()> {
    if matches!(stop_reason, StopReason::Signal | StopReason::Down) {
        node.leases.suspend().await;
    }

    let is_permanent = matches!(stop_reason, StopReason::Removed(_) | StopReason::Duplicate(_) | StopReason::Left);
    if is_permanent || matches!(stop_reason, StopReason::Down) {
        node.close_port().await;
    }
    if is_permanent {
        // Replacement pods with the same names may already be running elsewhere.
        node.stop_pods().await;
    }
    node.stop().await;

    let config = &node.local.config;
    if is_permanent
        && config.pods
        && let Err(error) = super::down::stop_dataplane(&config.state_dir).await
    {
        warn!(%error, "failed to stop the data plane");
    }

    // The marker lets `mesh leave` delete the state, so it must not appear while the node still uses that.
    if matches!(stop_reason, StopReason::Removed(_) | StopReason::Left)
        && let Err(error) = std::fs::File::create(node.local.data_dir.path(REMOVED))
    {
        warn!(%error, "failed to record that this node was removed");
    }

    match stop_reason {
        StopReason::Broken(error) => Err(error),
        StopReason::Removed(error) | StopReason::Duplicate(error) => Err(Permanent(error).into()),
        StopReason::Signal | StopReason::Down => Ok(()),
        // Clear the data directory last, because the node writes to it until it has stopped.
        StopReason::Left => {
            super::leave::completion::lock_until_exit(&config.data_dir);
            node.evacuator.clear_data_dir()?;
            // On a full disk, there is space for the marker only now.
            NodeMarker::write_left(&config.data_dir);
            Ok(())
        }
    }
}

/// Records the node's paths for `mesh uninstall`. A failure does not stop the node.
fn record_paths(paths: HostPaths, node: &Node) {
    if let Err(error) = (HostPaths { name: node.local.name.clone(), ..paths }).save(&node.local.config.data_dir) {
        warn!(%error, "failed to record the node's paths; `mesh uninstall` will use the defaults");
    }
}

/// Why the node is stopping.
enum StopReason {
    Broken(anyhow::Error),
    Removed(anyhow::Error),
    Duplicate(anyhow::Error),
    Signal,
    Down,
    Left,
}

/// Returns when a voter reports that this node was removed, unless the node itself is leaving. A removed node can only
/// rejoin with a new identity.
async fn removed(node: &Node) -> anyhow::Error {
    let mut dismissed = node.endpoint.removed_by();
    let by = tokio::select! {
        notice = dismissed.wait_for(Option::is_some) => notice.ok().and_then(|by| *by),
        never = removal::trust_successor(&node.store, &node.members, &node.endpoint) => match never {},
    };
    if by.is_none() || node.leaving.load(Ordering::Relaxed) {
        std::future::pending::<()>().await;
    }

    let by = by.map(|id| node.members.peers.load().get(id).map_or(id.to_string(), |peer| peer.name.clone()));
    anyhow!(
        "node {} ({}) was removed from this cluster permanently, according to {}: {}",
        node.local.name,
        node.local.id(),
        by.unwrap_or_default(),
        after_removal(&node.local.config.data_dir)
    )
}

/// Returns when it becomes clear that this node is a sole leader only because its disk was rolled back.
async fn rolled_back(node: &Node) -> anyhow::Error {
    rollback::wait_for_rollback(&node.store, &node.endpoint).await;
    rollback::retire(&node.local.data_dir).map_or_else(Into::into, |message| anyhow!(message))
}

/// Returns whether standard output is the journal (systemd.exec(5)). More users can read the journal than may add
/// nodes, so tokens must not go there.
fn is_journal() -> bool {
    use std::os::unix::fs::MetadataExt;
    let Ok(stream) = std::env::var("JOURNAL_STREAM") else { return false };
    std::fs::metadata("/proc/self/fd/1").is_ok_and(|file| stream == format!("{}:{}", file.dev(), file.ino()))
}

/// Logs a warning if the host firewall blocks cluster traffic, which would otherwise look like a broken node.
async fn warn_about_firewall(node: Arc<Node>) {
    let Some(result) = firewall(&node).await.and_then(|firewall| firewall.evaluate()) else { return };
    if result.state != State::Ok {
        warn!(run = result.suggested_fix, "{}", result.message);
    }
}
