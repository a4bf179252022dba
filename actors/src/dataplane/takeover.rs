//! Takes over from a data plane of another build without interrupting DNS.
//!
//! Both processes briefly serve the same addresses (`SO_REUSEPORT`, socket(7)). The kernel distributes queries between
//! them, and sends all to the new one once the old one exits. Packets between nodes wait during the takeover, because
//! the device has a single owner.

use std::fs::{DirBuilder, File, OpenOptions};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::PathBuf;

use dataplane::build;
use dataplane::launch::{self, POLL_INTERVAL, TIMEOUT};
use dataplane::settings::{ProcessError, Settings};
use net_pod::dataplane::{Link, connect};
use nix::fcntl::{Flock, FlockArg};
use node_base::errors::error_chain;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use crate::dns::Dns;
use crate::proxy::ingress::Ingress;

/// Lock file in the state directory that ensures one data plane per node.
const LOCK: &str = "dataplane.lock";

/// Acquires the node's data plane lock. If a data plane of another build holds it, starts `dns` and `ingress` first and
/// then stops that data plane.
///
/// # Errors
/// Returns [`ProcessError::Running`] if a data plane of this build holds the lock.
pub(super) async fn lock(settings: &Settings, dns: &Dns, ingress: &Ingress) -> Result<Flock<File>, ProcessError> {
    if let Some(lock) = try_lock(settings)? {
        return Ok(lock);
    }

    let running = || ProcessError::Running(settings.state_dir.join(LOCK));
    let old = other_build(settings).await.ok_or_else(running)?;
    info!(theirs = old.build, ours = build(), "taking over from a data plane of another build");

    match timeout(TIMEOUT, dns.reconcile()).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => warn!(error = error_chain(error.as_ref()), "DNS will be briefly unavailable"),
        Err(_) => warn!("DNS will be briefly unavailable: timed out starting the server"),
    }

    // Do the same for ingress. The old process gets a moment to finish its requests.
    match timeout(TIMEOUT, ingress.sync()).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => warn!(error = error_chain(error.as_ref()), "ingress will be briefly unavailable"),
        Err(_) => warn!("ingress will be briefly unavailable: timed out starting the proxy"),
    }

    launch::stop(old, &settings.state_dir, false).await?;
    let deadline = Instant::now() + TIMEOUT;
    // The old process has closed its socket but not yet exited.
    while Instant::now() < deadline {
        if let Some(lock) = try_lock(settings)? {
            return Ok(lock);
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(running())
}

/// Connects to the running data plane if it is of another build.
async fn other_build(settings: &Settings) -> Option<Link> {
    connect(&settings.state_dir, build()).await.ok().filter(|link| link.build != build())
}

/// Returns `None` if the lock is held.
fn try_lock(settings: &Settings) -> Result<Option<Flock<File>>, ProcessError> {
    let path: PathBuf = settings.state_dir.join(LOCK);
    let io = |source| ProcessError::Io { path: path.clone(), source };

    DirBuilder::new().recursive(true).mode(0o700).create(&settings.state_dir).map_err(io)?;
    let file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&path).map_err(io)?;
    Ok(Flock::lock(file, FlockArg::LockExclusiveNonblock).ok())
}
