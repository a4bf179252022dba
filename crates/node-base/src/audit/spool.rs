//! Holds audit events in the data directory until the node's API server runs.
//!
//! Commands such as `mesh recover` run without it, and know neither the log's directory nor the webhook.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

use apiserver::AuditAction;
use parking_lot::Mutex;
use serde::de::IgnoredAny;
use tracing::warn;

/// Every release accepts this directory in the data directory of a former member.
const DIRECTORY: &str = "audit";

const FILE: &str = "pending";

/// Maximum size of the file. A former voter may never run an API server again.
const MAX_BYTES: u64 = 1 << 20;

/// Keeps an event from being appended between the reading and the deletion of the file.
static LOCK: Mutex<()> = Mutex::new(());

/// Adds an action, or logs why it cannot. Blocks.
pub fn append(data_dir: &Path, action: AuditAction) {
    let _lock = LOCK.lock();
    let line = action.encode();

    if let Err(error) = write(&data_dir.join(DIRECTORY), &line) {
        warn!(%error, event = %String::from_utf8_lossy(line.trim_ascii_end()), "failed to save an audit event");
    }
}

fn write(directory: &Path, line: &[u8]) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    let mut file = OpenOptions::new().append(true).create(true).mode(0o600).open(directory.join(FILE))?;
    if file.metadata()?.len() >= MAX_BYTES {
        return Err(io::ErrorKind::FileTooLarge.into());
    }

    // The first newline ends a line that a crash has left incomplete.
    file.write_all(&[b"\n", line].concat())?;
    file.sync_all()
}

/// Removes and returns the complete events. Blocks.
pub fn take(data_dir: &Path) -> Vec<u8> {
    let _lock = LOCK.lock();
    let path = data_dir.join(DIRECTORY).join(FILE);

    let taken = fs::read(&path).and_then(|content| fs::remove_file(&path).map(|()| content));
    let content = taken.unwrap_or_else(|error| {
        if error.kind() != io::ErrorKind::NotFound {
            warn!(%error, path = %path.display(), "failed to read pending audit events");
        }
        Vec::new()
    });

    let is_complete = |line: &&[u8]| line.ends_with(b"\n") && serde_json::from_slice::<IgnoredAny>(line).is_ok();
    content.split_inclusive(|byte| *byte == b'\n').filter(is_complete).flatten().copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn returns_complete_events_once() {
        let data_dir = tempfile::tempdir().unwrap();
        write(&data_dir.path().join(DIRECTORY), br#"{"kind":"Ev"#).unwrap();
        append(data_dir.path(), AuditAction::new("restore", "clusters", "c"));

        let event: api_json::Value = serde_json::from_slice(&take(data_dir.path())).unwrap();
        assert_eq!(event["verb"], "restore");
        assert!(take(data_dir.path()).is_empty());
    }
}
