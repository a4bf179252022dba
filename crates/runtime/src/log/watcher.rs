//! Watches directories for file changes. A process shares one inotify instance, because hosts allow only a few.

use std::{
    collections::HashMap,
    io,
    os::fd::{AsFd, AsRawFd, RawFd},
    path::{Path, PathBuf},
    sync::Arc,
};

use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify, WatchDescriptor};
use parking_lot::Mutex;
use tokio::{io::unix::AsyncFd, sync::watch, task::AbortHandle};

/// Maximum watched directories, which bounds the logs that a node follows. The kernel's limit is at least 8,192.
const FOLDERS_MAX: usize = 4096;

/// A handle to the inotify instance, which is closed when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct LogWatcher {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    source: Arc<AsyncFd<Source>>,
    folders: Arc<Mutex<Folders>>,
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

type Folders = HashMap<PathBuf, (WatchDescriptor, watch::Sender<()>)>;

impl LogWatcher {
    /// Creates a watcher. Requires a Tokio runtime.
    ///
    /// # Errors
    /// Fails if the host allows no more inotify instances (`fs.inotify.max_user_instances`).
    #[expect(deprecated, reason = "the replacement is unsafe, which is forbidden here; a Source owns its descriptor")]
    pub fn new() -> io::Result<Self> {
        let source = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC)?;
        let source = Arc::new(AsyncFd::new(Source(source))?);
        let folders = Arc::new(Mutex::new(Folders::new()));
        let reader = tokio::spawn(read(source.clone(), folders.clone())).abort_handle();
        Ok(Self { shared: Arc::new(Shared { source, folders, reader }) })
    }

    /// Returns a receiver that is notified when a file in the directory is written, created, renamed or closed.
    ///
    /// # Errors
    /// Fails if the directory does not exist or too many are watched.
    pub fn watch(&self, folder: &Path) -> io::Result<watch::Receiver<()>> {
        let mut folders = self.shared.folders.lock();
        let inotify = &self.shared.source.get_ref().0;
        folders.retain(|_, (descriptor, sender)| {
            let used = sender.receiver_count() > 0;
            if !used {
                // This fails if the directory was removed, which also removed its watch.
                let _ = inotify.rm_watch(*descriptor);
            }
            used
        });
        if let Some((_, sender)) = folders.get(folder) {
            return Ok(sender.subscribe());
        }
        if folders.len() >= FOLDERS_MAX {
            return Err(io::Error::other(format!("{FOLDERS_MAX} directories are already being watched")));
        }
        let events = AddWatchFlags::IN_MODIFY
            | AddWatchFlags::IN_CREATE
            | AddWatchFlags::IN_MOVED_TO
            | AddWatchFlags::IN_CLOSE_WRITE
            | AddWatchFlags::IN_DELETE
            | AddWatchFlags::IN_DELETE_SELF;
        let descriptor = inotify.add_watch(folder, events)?;
        let (sender, receiver) = watch::channel(());
        folders.insert(folder.to_owned(), (descriptor, sender));
        Ok(receiver)
    }
}

async fn read(source: Arc<AsyncFd<Source>>, folders: Arc<Mutex<Folders>>) {
    while let Ok(mut guard) = source.readable().await {
        let Ok(events) = guard.try_io(|source| source.get_ref().0.read_events().map_err(io::Error::from)) else {
            continue;
        };
        let Ok(events) = events else { return };
        let folders = folders.lock();
        for (descriptor, sender) in folders.values() {
            let is_meant = |event: &nix::sys::inotify::InotifyEvent| {
                event.wd == *descriptor || event.mask.contains(AddWatchFlags::IN_Q_OVERFLOW)
            };
            if events.iter().any(is_meant) {
                sender.send_replace(());
            }
        }
    }
}
