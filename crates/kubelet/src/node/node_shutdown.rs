//! Graceful node shutdown: holds a systemd inhibitor lock until the pods have terminated. `kubelet-core` decides their
//! order.
//!
//! Without logind, as in a container, this does nothing. If `mesh` exits, the lock is released and the pods keep
//! running.
//!
//! See <https://systemd.io/INHIBITOR_LOCKS/>.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use kubelet_core::Config;
use kubelet_core::eviction::Eviction;
use kubelet_core::observed::{ContainerState, Observed};
use kubelet_core::shutdown::{self, Connectivity, GracePeriods, ShutdownGroup};
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};
use zbus::{Connection, OwnedFd, fdo};

use crate::Uid;
use crate::context::{KubeletContext, Membership};
use crate::pods::{checkpoint, reboot};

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

/// Watches for a shutdown while a grace period is configured, until dropped.
pub async fn run(kubelet: Arc<KubeletContext>) {
    let mut membership = kubelet.membership.clone();
    loop {
        let known = membership.wait_for(Option::is_some).await.map(|known| periods(&known));
        let Ok(desired) = known else { return };
        let other = async { membership.wait_for(|known| periods(known) != desired).await.is_ok() };
        tokio::select! {
            lives = other => if !lives { return },
            () = inhibit_loop(&kubelet, &desired), if !desired.total().is_zero() => {}
        }
    }
}

fn periods(known: &Option<Arc<Membership>>) -> GracePeriods {
    let text = known.as_ref().and_then(|known| known.kubelet_config.clone()).unwrap_or_default();
    Config::read(&text).0.shutdown
}

/// Holds the inhibitor lock whenever possible, and logs each distinct failure once.
async fn inhibit_loop(kubelet: &KubeletContext, desired: &GracePeriods) {
    let mut last_error = String::new();
    loop {
        let error = match Connection::system().await {
            Ok(bus) => watch(kubelet, &bus, desired).await,
            Err(error) => error.into(),
        };
        let why = error.to_string();
        if error.is_absence() {
            debug!(%error, "logind is not available; graceful node shutdown is disabled");
        } else if last_error != why {
            warn!(%error, "cannot set up graceful node shutdown; retrying");
            last_error = why;
        }
        sleep(RETRY).await;
    }
}

/// Holds the lock and terminates the pods on shutdown. Returns only on failure.
pub(crate) async fn watch(kubelet: &KubeletContext, bus: &Connection, desired: &GracePeriods) -> Error {
    let watched = async {
        let logind = LogindProxy::new(bus).await?;
        let periods = desired.within(raise_max_delay(bus, &logind, desired.total()).await?);
        let mut signals = logind.receive_prepare_for_shutdown().await?;
        let mut lock = Some(hold(&logind).await?);
        info!(within = ?periods.total(), "graceful node shutdown is enabled");
        while let Some(result) = signals.next().await {
            let goes_down = result.args()?.start;
            let what = if goes_down { "event" } else { "cancellation" };
            let message = format!("Shutdown manager detected shutdown {what}");
            kubelet.recorder.node(&kubelet.name, "Normal", "Shutdown", &message);
            kubelet.shutting_down.send_replace(goes_down);
            if goes_down {
                terminate_pods(kubelet, &periods).await;
                // Dropping the lock lets the shutdown proceed.
                lock = None;
            } else if lock.is_none() {
                resume_pods(kubelet);
                lock = Some(hold(&logind).await?);
            }
        }
        Err(Error::Closed)
    };
    let result: Result<(), Error> = watched.await;
    result.err().unwrap_or(Error::Closed)
}

async fn hold(logind: &LogindProxy<'_>) -> zbus::Result<OwnedFd> {
    logind.inhibit("shutdown", "mesh", "Mesh needs time to terminate pods", "delay").await
}

/// Raises logind's maximum delay to `desired` if it is lower. Returns the resulting delay.
async fn raise_max_delay(bus: &Connection, logind: &LogindProxy<'_>, desired: Duration) -> Result<Duration, Error> {
    let before = longest(logind).await?;
    if before >= desired {
        return Ok(before);
    }
    let result = async {
        write(Path::new(OVERRIDE), desired).map_err(|error| error.to_string())?;
        let systemd = SystemdProxy::new(bus).await.map_err(|error| error.to_string())?;
        systemd.kill_unit("systemd-logind.service", "all", SIGHUP).await.map_err(|error| error.to_string())
    };
    let result: Result<(), String> = result.await;
    let after = longest(logind).await?;
    if after < desired {
        let why = result.err().unwrap_or_default();
        warn!(?desired, waits = ?after, why, "logind's maximum delay is shorter than the shutdown grace period; shortening the pods' grace periods");
    }
    Ok(after)
}

async fn longest(logind: &LogindProxy<'_>) -> zbus::Result<Duration> {
    logind.longest_delay().await.map(Duration::from_micros)
}

fn write(path: &Path, desired: Duration) -> io::Result<()> {
    path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    checkpoint::write(path, format!("[Login]\nInhibitDelayMaxSec={}\n", desired.as_secs()).as_bytes())
}

/// Terminates all pods, one priority group at a time.
async fn terminate_pods(kubelet: &KubeletContext, periods: &GracePeriods) {
    let connectivity = if reboot::is_cut_off(kubelet).await { Connectivity::CutOff } else { Connectivity::Connected };

    for ShutdownGroup { within, pods } in periods.groups(&kubelet.running(), connectivity) {
        let uids: BTreeSet<Uid> = pods.iter().map(|one| one.uid.clone()).collect();
        info!(pods = uids.len(), ?within, "terminating pods for node shutdown");
        let named = |one: Eviction| (one.uid.clone(), one);
        kubelet.evictions.lock().extend(pods.into_iter().map(named));
        uids.iter().for_each(|uid| kubelet.wake(uid));
        let failing: BTreeSet<Uid> = uids.difference(&suspended(kubelet)).cloned().collect();
        let ended = async {
            let is_busy = |uid: &Uid| is_running(kubelet, uid) || (failing.contains(uid) && is_attached(kubelet, uid));
            wait(kubelet, || !uids.iter().any(is_busy)).await;
            let is_reported = || !kubelet.running().iter().any(|pod| failing.contains(&pod.metadata.uid));
            timeout(STATUS_TIMEOUT, wait(kubelet, is_reported)).await.is_ok()
        };
        match timeout(within, ended).await {
            Ok(true) => {}
            Ok(false) => warn!("the final pod statuses were not written before shutdown"),
            Err(_) => warn!(?within, "pods did not terminate within the shutdown grace period"),
        }
    }
}

/// Returns the pods whose containers are stopped only until the node has rebooted.
fn suspended(kubelet: &KubeletContext) -> BTreeSet<Uid> {
    let evictions = kubelet.evictions.lock();
    evictions
        .values()
        .filter(|eviction| shutdown::is_suspension(eviction))
        .map(|eviction| eviction.uid.clone())
        .collect()
}

/// Restarts the suspended pods after a cancelled shutdown.
fn resume_pods(kubelet: &KubeletContext) {
    for uid in suspended(kubelet) {
        kubelet.evictions.lock().remove(&uid);
        kubelet.wake(&uid);
    }
}

/// Waits until `holds` is true, checking after every pod sync.
async fn wait(kubelet: &KubeletContext, holds: impl Fn() -> bool) {
    loop {
        // Subscribe before checking, so that no notification is missed.
        let planned = kubelet.planned.notified();
        if holds() {
            return;
        }
        planned.await;
    }
}

/// Returns whether a pod still has a running container.
fn is_running(kubelet: &KubeletContext, uid: &Uid) -> bool {
    let mut observed = Observed::default();
    kubelet.cache.observe(uid, &mut observed);
    observed.containers.iter().any(|one| matches!(one.state, ContainerState::Running { .. }))
}

/// Returns whether a pod still has a network attachment or a CSI volume.
fn is_attached(kubelet: &KubeletContext, uid: &Uid) -> bool {
    kubelet.attachment(uid).is_some() || kubelet.csi.has(uid)
}
