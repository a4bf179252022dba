//! Writes dirty pages back as a kernel with default settings does.
//!
//! A host can keep them for much longer (`vm.dirty_expire_centisecs`). A measurement would then count the files of the
//! cluster's start, and miss the periodic writes that are not synced.

use std::path::PathBuf;
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use anyhow::{Result, anyhow};

use crate::output_of;

/// By default, a page expires after 30 s, and the kernel looks for such pages every 5 s.
const PERIOD: Duration = Duration::from_secs(35);

/// Runs `measure` with clean file systems for `dirs`, and writes them back periodically until it returns.
pub(crate) fn with_default_writeback<T>(dirs: &[PathBuf], measure: impl FnOnce() -> Result<T>) -> Result<T> {
    let write_back = || output_of(Command::new("sync").arg("--file-system").args(dirs)).map(drop);
    write_back()?;

    thread::scope(|scope| {
        let (running, ended) = mpsc::sync_channel::<()>(0);
        let flusher = scope.spawn(move || -> Result<()> {
            while ended.recv_timeout(PERIOD) == Err(RecvTimeoutError::Timeout) {
                write_back()?;
            }
            Ok(())
        });

        let measured = measure();
        drop(running);

        flusher.join().map_err(|_| anyhow!("the writeback thread panicked"))??;
        measured
    })
}
