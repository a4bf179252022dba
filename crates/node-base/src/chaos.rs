//! Faults that can only be injected from inside a node: slow disk syncs, clock skew and panics of actors.
//!
//! They are enabled only if the node was started with `chaosHooks`, the path of a file that need not exist. Changes to
//! that file apply from the next sync, and otherwise within `POLL_PERIOD`. Signals, packet filters and power loss are
//! injected from outside.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use serde::Deserialize;
use supervisor::ActorSystem;
use tracing::warn;
use wal::{Disk, DiskError, FileDisk, OpenFile};

/// Maximum delay of one sync. A longer one would look like a missing disk.
const DELAY_LIMIT: Duration = Duration::from_secs(60);

/// Maximum size of the hooks file, in bytes. It holds only a few values.
const FILE_LIMIT: usize = 4 << 10;

/// Interval for polling the requested clock offset and panic.
const POLL_PERIOD: Duration = Duration::from_secs(1);

/// The requested faults.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Hooks {
    /// Delay added to each sync, in milliseconds.
    disk_delay_millis: u64,
    /// The clock skew.
    clock: Option<ClockShift>,
    /// The actor that should panic. It panics once each time that this changes.
    panic: Option<ActorName>,
    /// Whether processes of the node are stopped on purpose.
    paused: bool,
}

/// An actor of either process, as `mesh status --actors` names it.
#[derive(Debug, PartialEq, Eq, Deserialize)]
struct ActorName {
    branch: String,
    name: String,
}

/// A clock offset.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ClockShift {
    /// Offset from the machine's clock in milliseconds. Negative means behind.
    ahead_millis: i64,
    /// When the offset was requested, in Unix seconds. It does not apply to processes started later.
    since: i64,
}

impl Hooks {
    /// Returns the clock offset in milliseconds for a process that started at `started`.
    fn clock_ahead(&self, started: i64) -> i64 {
        match &self.clock {
            Some(shift) if shift.since >= started => shift.ahead_millis,
            _ => 0,
        }
    }
}

/// Applies the requested clock offset to this process until the future is dropped. `started` is the Unix time at which
/// the node started.
pub async fn follow_clock(path: PathBuf, started: i64) {
    loop {
        clock::tick(POLL_PERIOD).await;
        let ahead = read_hooks(&path).clock_ahead(started);
        if ahead != clock::offset_millis() {
            warn!(ahead_millis = ahead, "chaos hook: shifting the clock");
            clock::set_offset_millis(ahead);
        }
    }
}

/// Makes the requested actors of this process panic. A request from before the process started is ignored.
pub async fn follow_panics(path: PathBuf, tree: Weak<ActorSystem>) {
    let mut previous = read_hooks(&path).panic;
    loop {
        clock::tick(POLL_PERIOD).await;
        let requested = read_hooks(&path).panic;
        if requested == previous {
            continue;
        }

        if let Some(actor) = &requested
            && let Some(tree) = tree.upgrade()
        {
            tree.inject_panic(&actor.branch, &actor.name).await;
        }
        previous = requested;
    }
}

/// Returns whether `mesh chaos pause` is active, so that no stopped process may be replaced.
pub fn is_paused(hooks: &Path) -> bool {
    read_hooks(hooks).paused
}

/// Reads the hooks file. A missing or unreadable file means no faults.
fn read_hooks(path: &Path) -> Hooks {
    match std::fs::read(path) {
        Ok(text) if text.len() <= FILE_LIMIT => serde_json::from_slice(&text).unwrap_or_default(),
        _ => Hooks::default(),
    }
}

/// A disk whose syncs are delayed as the hooks request.
#[derive(Debug)]
pub struct SlowDisk {
    disk: FileDisk,
    hooks: PathBuf,
}

impl SlowDisk {
    /// Wraps `disk`, reading the delay from the file `hooks`.
    pub fn new(disk: FileDisk, hooks: PathBuf) -> Self {
        Self { disk, hooks }
    }

    fn delay(&self) {
        let delay = Duration::from_millis(read_hooks(&self.hooks).disk_delay_millis);
        if !delay.is_zero() {
            // Blocks the thread, as a slow device does.
            std::thread::sleep(delay.min(DELAY_LIMIT));
        }
    }
}

impl Disk for SlowDisk {
    fn create(&self, name: &str) -> Result<(), DiskError> {
        self.disk.create(name)
    }

    fn length(&self, name: &str) -> Result<u64, DiskError> {
        self.disk.length(name)
    }

    fn write_at(&self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.disk.write_at(name, offset, bytes)
    }

    fn read_at(&self, name: &str, offset: u64, buffer: &mut [u8]) -> Result<usize, DiskError> {
        self.disk.read_at(name, offset, buffer)
    }

    fn open(&self, name: &str) -> Result<Arc<dyn OpenFile>, DiskError> {
        self.disk.open(name)
    }

    fn reserve(&self, bytes: u64) -> Result<u64, DiskError> {
        self.disk.reserve(bytes)
    }

    fn sync(&self, name: &str) -> Result<(), DiskError> {
        self.delay();
        self.disk.sync(name)
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError> {
        self.disk.rename(from, to)
    }

    fn remove(&self, name: &str) -> Result<(), DiskError> {
        self.disk.remove(name)
    }

    fn list(&self) -> Result<Vec<String>, DiskError> {
        self.disk.list()
    }

    fn sync_directory(&self) -> Result<(), DiskError> {
        self.delay();
        self.disk.sync_directory()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hooks_apply_only_while_file_is_valid() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("hooks.json");
        let delay = |text: Option<&str>| {
            match text {
                Some(text) => std::fs::write(&path, text).unwrap(),
                None => std::fs::remove_file(&path).unwrap(),
            }
            read_hooks(&path).disk_delay_millis
        };
        assert_eq!(read_hooks(&path).disk_delay_millis, 0);
        assert_eq!(
            [delay(Some(r#"{"diskDelayMillis":20}"#)), delay(Some("{")), delay(Some("{}")), delay(None)],
            [20, 0, 0, 0]
        );
    }

    #[test]
    fn clock_shift_applies_only_to_running_processes() {
        let ahead = |text: &str, started| serde_json::from_str::<Hooks>(text).unwrap().clock_ahead(started);
        let off = r#"{"clock":{"aheadMillis":-600000,"since":1000}}"#;
        assert_eq!([ahead(off, 999), ahead(off, 1000), ahead(off, 1001), ahead("{}", 0)], [-600_000, -600_000, 0, 0]);
    }

    #[test]
    fn slow_disk_preserves_data() {
        let dir = tempfile::tempdir().unwrap();
        let hooks = dir.path().join("hooks.json");
        std::fs::write(&hooks, r#"{"diskDelayMillis":20}"#).unwrap();
        let disk = SlowDisk::new(FileDisk::open(&dir.path().join("disk")).unwrap(), hooks);
        let began = std::time::Instant::now();
        disk.create("a").and_then(|()| disk.write_at("a", 0, b"kept")).and_then(|()| disk.sync("a")).unwrap();
        assert!(began.elapsed() >= Duration::from_millis(20));
        let mut read = [0; 8];
        assert_eq!((disk.read_at("a", 0, &mut read).unwrap(), &read[..4]), (4, b"kept".as_slice()));
        disk.rename("a", "b").and_then(|()| disk.sync_directory()).unwrap();
        assert!(disk.list().unwrap().contains(&"b".to_owned()) && disk.length("b").unwrap() == 4);
        disk.remove("b").unwrap();
    }
}
