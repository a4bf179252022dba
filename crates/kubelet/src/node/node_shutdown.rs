//! Graceful node shutdown: holds a systemd inhibitor lock until the pods have terminated, and the volumes with a
//! replica have moved. `kubelet-core` decides the pods' order.
//!
//! Without logind, as in a container, this does nothing. If `mesh` exits, the lock is released and the pods keep
//! running.
//!
//! See <https://systemd.io/INHIBITOR_LOCKS/>.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use api_client::Api;
use futures::StreamExt;
use kubelet_core::Config;
use kubelet_core::observed::{ContainerState, Observed};
use kubelet_core::shutdown::{self, Connectivity, GracePeriods, ShutdownGroup};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info, warn};
use zbus::{Connection, OwnedFd, fdo};

use crate::Uid;
use crate::context::Membership;
use crate::events::Recorder;
use crate::network::NetworkHandle;
use crate::plugins::csi::Csi;
use crate::pods::pod_manager::PodManager;
use crate::pods::pod_queue::PodQueue;
use crate::pods::{checkpoint, reboot};
use crate::resources::eviction::Evictions;
use crate::runtime::runtime_cache::RuntimeCache;
use crate::volumes::gate::VolumeGate;

/// The delay before reconnecting to the system bus.
const RETRY: Duration = Duration::from_secs(30);

/// How long to wait for the final pod statuses to be written. If all nodes shut down at once, no API server accepts
/// them.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// The drop-in that raises logind's maximum delay. It disappears at the next boot. The last file by name wins, and
/// Debian's `unattended-upgrades` installs one too.
pub const OVERRIDE: &str = "/run/systemd/logind.conf.d/zz-mesh.conf";

/// Makes a systemd service reload its configuration.
const SIGHUP: i32 = 1;

/// The logind D-Bus API. See <https://www.freedesktop.org/software/systemd/man/latest/org.freedesktop.login1.html>.
#[zbus::proxy(
    interface = "org.freedesktop.login1.Manager",
    default_service = "org.freedesktop.login1",
    default_path = "/org/freedesktop/login1"
)]
trait Logind {
    /// Takes an inhibitor lock, which is held until the file descriptor is closed.
    async fn inhibit(&self, what: &str, who: &str, why: &str, mode: &str) -> zbus::Result<OwnedFd>;

    /// The maximum delay, in microseconds.
    #[zbus(property(emits_changed_signal = "false"), name = "InhibitDelayMaxUSec")]
    fn longest_delay(&self) -> zbus::Result<u64>;

    /// Emitted when a shutdown starts or is cancelled.
    #[zbus(signal)]
    fn prepare_for_shutdown(&self, start: bool) -> zbus::Result<()>;
}

/// The systemd D-Bus API.
#[zbus::proxy(
    interface = "org.freedesktop.systemd1.Manager",
    default_service = "org.freedesktop.systemd1",
    default_path = "/org/freedesktop/systemd1"
)]
trait Systemd {
    /// Sends a signal to the processes of a unit.
    async fn kill_unit(&self, name: &str, whom: &str, signal: i32) -> zbus::Result<()>;
}

/// The reason why the inhibitor lock cannot be held.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Bus(#[from] zbus::Error),
    #[error(transparent)]
    Override(#[from] io::Error),
    #[error("the system bus connection was closed")]
    Closed,
}

impl Error {
    /// Returns whether the error means that the host has no logind.
    fn is_absence(&self) -> bool {
        match self {
            Self::Bus(zbus::Error::Connection(..)) => true,
            Self::Bus(zbus::Error::FDO(error)) => {
                matches!(**error, fdo::Error::ServiceUnknown(_) | fdo::Error::NameHasNoOwner(_))
            }
            _ => false,
        }
    }
}

#[derive(Clone)]
pub(crate) struct Handles {
    pub(crate) name: String,
    pub(crate) api: Api,
    pub(crate) recorder: Recorder,
    pub(crate) membership: watch::Receiver<Option<Arc<Membership>>>,
    pub(crate) pods: Arc<PodManager>,
    pub(crate) cache: Arc<RuntimeCache>,
    pub(crate) csi: Arc<Csi>,
    pub(crate) volume_gate: Arc<dyn VolumeGate>,
    pub(crate) network: NetworkHandle,
    pub(crate) evictions: Evictions,
    pub(crate) queue: PodQueue,
    /// Notified after every pod sync.
    pub(crate) planned: Arc<Notify>,
    pub(crate) shutting_down_sender: watch::Sender<bool>,
}

/// Watches for a shutdown while a grace period is configured, until dropped.
pub(crate) async fn run(handles: Handles) {
    let mut membership = handles.membership.clone();
    loop {
        let Ok(desired) = membership.wait_for(Option::is_some).await.map(|current| periods(&current)) else { return };

        let reconfigured = async { membership.wait_for(|current| periods(current) != desired).await.map(drop) };
        tokio::select! {
            changed = reconfigured => if changed.is_err() { return },
            () = inhibit_loop(&handles, &desired), if !desired.total().is_zero() => {}
        }
    }
}

fn periods(membership: &Option<Arc<Membership>>) -> GracePeriods {
    let text = membership.as_ref().and_then(|membership| membership.kubelet_config.as_deref());
    let (config, _errors) = Config::read(text.unwrap_or_default());
    config.shutdown
}

/// Holds the inhibitor lock whenever possible, and logs each distinct failure once.
async fn inhibit_loop(handles: &Handles, desired: &GracePeriods) {
    let mut last_error = String::new();
    loop {
        // `watch` returns only on failure, so this pattern always matches.
        let Err(error) = match Connection::system().await {
            Ok(bus) => watch(handles, &bus, desired).await,
            Err(error) => Err(error.into()),
        };

        let message = error.to_string();
        if error.is_absence() {
            debug!(%error, "logind is not available; graceful node shutdown is disabled");
        } else if last_error != message {
            warn!(%error, "cannot set up graceful node shutdown; retrying");
            last_error = message;
        }

        sleep(RETRY).await;
    }
}

/// Holds the lock and terminates the pods on shutdown. Returns only on failure.
pub(crate) async fn watch(handles: &Handles, bus: &Connection, desired: &GracePeriods) -> Result<Infallible, Error> {
    let logind = LogindProxy::new(bus).await?;
    let max_delay = raise_max_delay(bus, &logind, desired.total()).await?;
    let periods = desired.within(max_delay);

    let mut signals = logind.receive_prepare_for_shutdown().await?;
    let mut lock = Some(hold(&logind).await?);
    info!(within = ?periods.total(), "graceful node shutdown is enabled");

    while let Some(signal) = signals.next().await {
        let is_shutting_down = signal.args()?.start;
        let what = if is_shutting_down { "event" } else { "cancellation" };
        let message = format!("Shutdown manager detected shutdown {what}");
        handles.recorder.node(&handles.name, "Normal", "Shutdown", &message);
        handles.shutting_down_sender.send_replace(is_shutting_down);

        if is_shutting_down {
            let started = Instant::now();
            terminate_pods(handles, &periods).await;

            let time_left = max_delay.saturating_sub(started.elapsed());
            if timeout(time_left, handles.volume_gate.wait_for_handover(staying(handles))).await.is_err() {
                warn!("volumes did not move to other nodes within the shutdown grace period");
            }

            // Dropping the lock lets the shutdown proceed.
            lock = None;
        } else {
            resume_pods(handles);
            if lock.is_none() {
                lock = Some(hold(&logind).await?);
            }
        }
    }

    Err(Error::Closed)
}

/// Takes logind's inhibitor lock, which delays a shutdown until the descriptor is closed.
async fn hold(logind: &LogindProxy<'_>) -> zbus::Result<OwnedFd> {
    logind.inhibit("shutdown", "mesh", "Mesh needs time to terminate pods", "delay").await
}

/// Raises logind's maximum delay to `desired` if it is lower. Returns the resulting delay.
async fn raise_max_delay(bus: &Connection, logind: &LogindProxy<'_>, desired: Duration) -> Result<Duration, Error> {
    let before = max_delay(logind).await?;
    if before >= desired {
        return Ok(before);
    }

    let result = override_max_delay(bus, desired).await;
    let after = max_delay(logind).await?;
    if after < desired {
        let why = result.err().map(|error| error.to_string()).unwrap_or_default();
        warn!(?desired, waits = ?after, why, "logind's maximum delay is shorter than the shutdown grace period; shortening the pods' grace periods");
    }
    Ok(after)
}

async fn max_delay(logind: &LogindProxy<'_>) -> zbus::Result<Duration> {
    logind.longest_delay().await.map(Duration::from_micros)
}

/// Writes a logind drop-in that sets `InhibitDelayMaxSec`, and makes logind reload its configuration.
async fn override_max_delay(bus: &Connection, desired: Duration) -> Result<(), Error> {
    let path = Path::new(OVERRIDE);
    if let Some(dir) = path.parent() {
        std::fs::create_dir_all(dir)?;
    }
    checkpoint::write(path, format!("[Login]\nInhibitDelayMaxSec={}\n", desired.as_secs()).as_bytes())?;

    let systemd = SystemdProxy::new(bus).await?;
    Ok(systemd.kill_unit("systemd-logind.service", "all", SIGHUP).await?)
}

/// Terminates all pods, one priority group at a time.
async fn terminate_pods(handles: &Handles, periods: &GracePeriods) {
    let is_cut_off = reboot::is_cut_off(&handles.api, &handles.name).await;
    let connectivity = if is_cut_off { Connectivity::CutOff } else { Connectivity::Connected };

    for ShutdownGroup { within, pods } in periods.groups(&handles.pods.running(), connectivity) {
        let uids: BTreeSet<Uid> = pods.iter().map(|eviction| eviction.uid.clone()).collect();
        info!(pods = uids.len(), ?within, "terminating pods for node shutdown");

        handles.evictions.lock().extend(pods.into_iter().map(|eviction| (eviction.uid.clone(), eviction)));
        handles.queue.wake_each(&uids);

        if timeout(within, wait_for_termination(handles, &uids)).await.is_err() {
            warn!(?within, "pods did not terminate within the shutdown grace period");
        }
    }
}

/// Waits until the pods have stopped. Those that are not just suspended must also be detached, and report a final status.
async fn wait_for_termination(handles: &Handles, uids: &BTreeSet<Uid>) {
    let failing: BTreeSet<Uid> = uids.difference(&suspended(handles)).cloned().collect();

    let is_busy = |uid: &Uid| is_running(handles, uid) || (failing.contains(uid) && is_attached(handles, uid));
    wait(handles, || !uids.iter().any(is_busy)).await;

    let is_reported = || handles.pods.running_uids().is_disjoint(&failing);
    if timeout(STATUS_TIMEOUT, wait(handles, is_reported)).await.is_err() {
        warn!("the final pod statuses were not written before shutdown");
    }
}

/// Returns the pods whose containers are stopped only until the node has rebooted.
fn suspended(handles: &Handles) -> BTreeSet<Uid> {
    let evictions = handles.evictions.lock();
    evictions
        .values()
        .filter(|eviction| shutdown::is_suspension(eviction))
        .map(|eviction| eviction.uid.clone())
        .collect()
}

/// Returns the pods that are still on this node after the reboot.
fn staying(handles: &Handles) -> BTreeSet<Uid> {
    let mut uids = handles.pods.running_uids();
    let evictions = handles.evictions.lock();
    uids.retain(|uid| evictions.get(uid).is_none_or(shutdown::is_suspension));
    uids
}

/// Restarts the suspended pods after a cancelled shutdown.
fn resume_pods(handles: &Handles) {
    for uid in suspended(handles) {
        handles.evictions.lock().remove(&uid);
        handles.queue.wake(&uid);
    }
}

/// Waits until `holds` is true, checking after every pod sync.
async fn wait(handles: &Handles, holds: impl Fn() -> bool) {
    loop {
        // Subscribe before checking, so that no notification is missed.
        let planned = handles.planned.notified();
        if holds() {
            return;
        }
        planned.await;
    }
}

/// Returns whether a pod still has a running container.
fn is_running(handles: &Handles, uid: &Uid) -> bool {
    let mut observed = Observed::default();
    handles.cache.observe(uid, &mut observed);
    observed.containers.iter().any(|container| matches!(container.state, ContainerState::Running { .. }))
}

/// Returns whether a pod still has a network attachment or a CSI volume.
fn is_attached(handles: &Handles, uid: &Uid) -> bool {
    handles.network.attachment(uid).is_some() || handles.csi.has(uid)
}
