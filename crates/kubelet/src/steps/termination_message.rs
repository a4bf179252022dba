//! Reads a container's termination message and removes its logs.

use std::fs;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use container_runtime::log::Entry;
use kubelet_core::step::{LOG_BYTES_MAX, LOG_LINES_MAX, Outcome};

use crate::volumes::dirs::if_exists;
use crate::volumes::mounts::blocking;

/// How much of the termination message file is read, as upstream.
const FILE_TAIL_BYTES: u64 = 4_096;

/// How much of a log's tail is read for a termination message. It leaves space for [`LOG_LINES_MAX`] long lines.
const LOG_TAIL_BYTES: u64 = 64 << 10;

/// Removes a container's log and its rotated files.
pub(super) fn remove_log(log: &Path) -> io::Result<()> {
    let Some(dir) = log.parent() else { return Ok(()) };
    let Some(name) = log.file_name().and_then(|name| name.to_str()) else { return Ok(()) };
    let Some(entries) = if_exists(fs::read_dir(dir))? else { return Ok(()) };

    let rotated_prefix = format!("{name}.");
    for entry in entries {
        let entry = entry?;
        if entry.file_name().to_str().is_some_and(|file| file == name || file.starts_with(&rotated_prefix)) {
            fs::remove_file(entry.path())?;
        }
    }

    // The directory is empty, and so is removed, only after the last attempt.
    let _ = fs::remove_dir(dir);
    Ok(())
}

/// Reads a container's termination message: the last [`FILE_TAIL_BYTES`] bytes of `file`, or the end of `log` if the
/// file is empty. As upstream, a message longer than `bytes_max` is then cut off at its end.
pub(super) async fn read_termination_message(file: PathBuf, bytes_max: usize, log: Option<PathBuf>) -> Outcome {
    let read = blocking(move || {
        let mut message = read_tail(&file, FILE_TAIL_BYTES)?;
        if message.is_empty()
            && let Some(log) = log
        {
            message = log_end(&log)?;
        }

        message.truncate(bytes_max);
        Ok(String::from_utf8_lossy(&message).into_owned())
    });

    match read.await {
        Ok(text) => Outcome::Text(text),
        Err(error) => Outcome::Failed { message: error.to_string() },
    }
}

/// Returns the last bytes of a file. A missing file is empty.
fn read_tail(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let flags = nix::libc::O_NOFOLLOW | nix::libc::O_NONBLOCK;
    let Some(mut file) = if_exists(fs::OpenOptions::new().read(true).custom_flags(flags).open(path))? else {
        return Ok(Vec::new());
    };

    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(bytes_max)))?;

    let mut bytes = Vec::new();
    file.take(bytes_max).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Returns the text of a log's last [`LOG_LINES_MAX`] entries, cut to its last [`LOG_BYTES_MAX`] bytes.
fn log_end(log: &Path) -> io::Result<Vec<u8>> {
    let bytes = read_tail(log, LOG_TAIL_BYTES)?;
    let entries: Vec<Entry<'_>> = bytes.split(|byte| *byte == b'\n').filter_map(Entry::parse).collect();

    let mut text = Vec::new();
    for entry in &entries[entries.len().saturating_sub(LOG_LINES_MAX)..] {
        text.extend_from_slice(entry.content);
        if !entry.partial {
            text.push(b'\n');
        }
    }

    let start = text.len().saturating_sub(LOG_BYTES_MAX);
    Ok(text.split_off(start))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn message_comes_from_file_or_log_tail() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("words");
        let log = dir.path().join("0.log");
        let check = async |max: usize, with_log: bool, expect: &str| {
            let contents = read_termination_message(file.clone(), max, with_log.then(|| log.clone())).await;
            assert_eq!(contents, Outcome::Text(expect.to_owned()));
        };
        check(10, true, "").await;
        fs::write(&log, "2026-01-01T00:00:00.000000000Z stdout F one\n2026-01-01T00:00:00.000000001Z stderr P tw\n2026-01-01T00:00:00.000000002Z stderr F o\n").unwrap();
        check(10, false, "").await;
        check(10, true, "one\ntwo\n").await;
        fs::write(&file, "good bye").unwrap();
        check(4, true, "good").await;
        fs::write(&file, format!("dropped kept{}", ".".repeat(4_092))).unwrap();
        check(4, true, "kept").await;
    }

    #[test]
    fn removes_log_with_rotated_files() {
        let dir = tempfile::tempdir().unwrap();
        let directory = dir.path().join("web");
        fs::create_dir(&directory).unwrap();
        for name in ["1.log", "1.log.20260101", "11.log"] {
            fs::write(directory.join(name), "").unwrap();
        }
        remove_log(&directory.join("1.log")).unwrap();
        remove_log(&directory.join("1.log")).unwrap();
        let left: Vec<_> = fs::read_dir(&directory).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(left, ["11.log"]);
    }
}
