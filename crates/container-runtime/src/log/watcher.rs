//! Watches directories for file changes. A process shares one inotify instance, because hosts allow only a few.

use std::collections::HashMap;
use std::io;
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify, WatchDescriptor};
use parking_lot::Mutex;
use tokio::io::unix::AsyncFd;
use tokio::sync::watch;
use tokio::task::AbortHandle;

/// Maximum watched directories, which bounds the logs that a node follows. The kernel's limit is at least 8,192.
const DIRS_MAX: usize = 4096;

/// A handle to the inotify instance, which is closed when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct LogWatcher {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    source: Arc<AsyncFd<Source>>,
    dirs: Arc<Mutex<Dirs>>,
    reader: AbortHandle,
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

#[derive(Debug)]
struct Source(Inotify);

impl AsRawFd for Source {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_fd().as_raw_fd()
    }
}

type Dirs = HashMap<PathBuf, WatchedDir>;

#[derive(Debug)]
struct WatchedDir {
    descriptor: WatchDescriptor,
    sender: watch::Sender<()>,
}

impl LogWatcher {
    /// Creates a watcher. Requires a Tokio runtime.
    ///
    /// # Errors
    /// Fails if the host allows no more inotify instances (`fs.inotify.max_user_instances`).
    #[expect(deprecated, reason = "the replacement is unsafe, which is forbidden here; a Source owns its descriptor")]
    pub fn new() -> io::Result<Self> {
        let source = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC)?;
        let source = Arc::new(AsyncFd::new(Source(source))?);
        let dirs = Arc::new(Mutex::new(Dirs::new()));
        let reader = tokio::spawn(read(source.clone(), dirs.clone())).abort_handle();

        Ok(Self { shared: Arc::new(Shared { source, dirs, reader }) })
    }

    /// Returns a receiver that is notified when a file in the directory is written, created, renamed or closed.
    ///
    /// # Errors
    /// Fails if the directory does not exist or too many are watched.
    pub fn watch(&self, dir: &Path) -> io::Result<watch::Receiver<()>> {
        let mut dirs = self.shared.dirs.lock();
        let inotify = &self.shared.source.get_ref().0;

        // Readers do not unregister, so the watches that they have left are removed here.
        dirs.retain(|_, WatchedDir { descriptor, sender }| {
            let is_used = sender.receiver_count() > 0;
            if !is_used {
                // This fails if the directory was removed, which also removed its watch.
                let _ = inotify.rm_watch(*descriptor);
            }
            is_used
        });

        if let Some(watched) = dirs.get(dir) {
            return Ok(watched.sender.subscribe());
        }
        if dirs.len() >= DIRS_MAX {
            return Err(io::Error::other(format!("{DIRS_MAX} directories are already being watched")));
        }

        let events = AddWatchFlags::IN_MODIFY
            | AddWatchFlags::IN_CREATE
            | AddWatchFlags::IN_MOVED_TO
            | AddWatchFlags::IN_CLOSE_WRITE
            | AddWatchFlags::IN_DELETE
            | AddWatchFlags::IN_DELETE_SELF;
        let descriptor = inotify.add_watch(dir, events)?;

        let (sender, receiver) = watch::channel(());
        dirs.insert(dir.to_owned(), WatchedDir { descriptor, sender });
        Ok(receiver)
    }
}

/// Reads inotify events and notifies the readers of each affected directory. Returns only if inotify fails.
async fn read(source: Arc<AsyncFd<Source>>, dirs: Arc<Mutex<Dirs>>) {
    while let Ok(mut guard) = source.readable().await {
        // The outer error means that the read would block. The inner one is a failure of the read.
        let Ok(events) = guard.try_io(|source| source.get_ref().0.read_events().map_err(io::Error::from)) else {
            continue;
        };
        let Ok(events) = events else { return };

        let dirs = dirs.lock();
        for WatchedDir { descriptor, sender } in dirs.values() {
            // After an overflow, any directory's events may have been lost.
            let is_relevant = |event: &nix::sys::inotify::InotifyEvent| {
                event.wd == *descriptor || event.mask.contains(AddWatchFlags::IN_Q_OVERFLOW)
            };
            if events.iter().any(is_relevant) {
                sender.send_replace(());
            }
        }
    }
}
