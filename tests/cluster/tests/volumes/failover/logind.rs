//! Simulates logind on the private system bus of a `mesh dev` node.

use std::io::Read;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use anyhow::{Context, Result};
use cluster::{Program, eventually};
use zbus::OwnedFd;
use zbus::connection::Builder;
use zbus::object_server::SignalEmitter;

use super::LIMIT;

const OBJECT: &str = "/org/freedesktop/login1";

/// Longer than Mesh needs, because it would otherwise write a drop-in for the host's logind.
const DELAY_MAX: Duration = Duration::from_secs(3600);

/// Hands out inhibitor locks. The other end of each socket shows when the lock is released.
struct Manager(SyncSender<UnixStream>);

#[zbus::interface(name = "org.freedesktop.login1.Manager")]
impl Manager {
    fn inhibit(&self, _what: String, _who: String, _why: String, _mode: String) -> OwnedFd {
        let (ours, theirs) = UnixStream::pair().expect("creates a socket pair");
        self.0.try_send(ours).expect("the node takes one lock");
        std::os::fd::OwnedFd::from(theirs).into()
    }

    #[zbus(property, name = "InhibitDelayMaxUSec")]
    fn longest_delay(&self) -> u64 {
        DELAY_MAX.as_secs() * 1_000_000
    }

    #[zbus(signal)]
    async fn prepare_for_shutdown(emitter: &SignalEmitter<'_>, start: bool) -> zbus::Result<()>;
}

/// A node's bus, which stops on drop.
pub(super) struct Logind {
    daemon: Child,
    socket: PathBuf,
}

impl Logind {
    pub(super) fn start(node_dir: &Path) -> Result<Self> {
        let socket = node_dir.join("system-bus");
        let arguments = format!("--session --nofork --address=unix:path={}", socket.display());
        Ok(Self { daemon: Program::new(Path::new("dbus-daemon"), &arguments).spawn()?, socket })
    }

    /// Waits for the node's inhibitor lock, announces a shutdown, and waits until the lock is released.
    pub(super) fn shut_down(self) -> Result<()> {
        let runtime = tokio::runtime::Runtime::new()?;
        let _context = runtime.enter();

        let (sender, locks) = sync_channel(1);
        let stream = eventually("the bus listens", LIMIT, || Ok(UnixStream::connect(&self.socket)?))?;
        let builder = Builder::unix_stream(stream).name("org.freedesktop.login1").serve_at(OBJECT, Manager(sender));
        let bus = runtime.block_on(builder.build())?;

        let mut lock = locks.recv_timeout(LIMIT).context("the node took no inhibitor lock")?;
        runtime.block_on(Manager::prepare_for_shutdown(&SignalEmitter::new(&bus, OBJECT)?, true))?;

        lock.set_read_timeout(Some(LIMIT))?;
        lock.read_to_end(&mut Vec::new()).context("the node kept its inhibitor lock").map(drop)
    }
}

impl Drop for Logind {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.daemon.kill();
        let _ = self.daemon.wait();
    }
}
