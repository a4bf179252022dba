//! Archives the logs of deleted containers, compressed, within age and size limits.
//!
//! The archive is in the node's own directory, so log collectors see pods come and go as on any other node.

mod trimmer;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use host_fs::atomic::AtomicFile;

pub use self::trimmer::Trimmer;
use crate::files::{ARCHIVE, COMPRESSED, LogFile, PODS, dirs, files, nanos, parts};
use crate::labels;

/// The zstd level. Even this compresses text to a tenth.
pub(crate) const LEVEL: i32 = 1;

/// The number of trailing bytes that contain a file's last line.
const TAIL_BYTES: u64 = 64 << 10;

/// The number of leading bytes that contain a file's first timestamp.
const HEAD_BYTES: u64 = 64;

/// The extension of a partially written file.
const UNFINISHED: &str = "new";

/// Archives the logs of a pod, given its directory name. The caller removes the original files.
///
/// # Errors
/// An I/O error.
pub fn archive_pod(root: &Path, pod: &str) -> io::Result<()> {
    let dir = root.join(PODS).join(pod);
    for container in dirs(&dir) {
        for file in files(&dir.join(&container)) {
            archive_file(root, pod, &container, &file)?;
        }
    }
    Ok(())
}

/// Archives the log of one container attempt, including its rotated files. `log` is the file that the container wrote
/// to.
///
/// # Errors
/// An I/O error.
pub fn archive_attempt(root: &Path, log: &Path) -> io::Result<()> {
    let name = |path: Option<&Path>| path.and_then(|path| path.file_name()?.to_str()).map(ToOwned::to_owned);
    let Some(dir) = log.parent() else { return Ok(()) };
    let Some(pod) = name(dir.parent()) else { return Ok(()) };
    let Some(container) = name(Some(dir)) else { return Ok(()) };
    let Some(first) = name(Some(log)) else { return Ok(()) };

    for file in files(dir) {
        let is_of_attempt = name(Some(&file))
            .is_some_and(|file| file.strip_prefix(&first).is_some_and(|rest| rest.is_empty() || rest.starts_with('.')));
        if is_of_attempt {
            archive_file(root, &pod, &container, &file)?;
        }
    }
    Ok(())
}

/// Writes a compressed copy of one log file to the archive, unless it has no line or is already there.
fn archive_file(root: &Path, pod: &str, container: &str, path: &Path) -> io::Result<()> {
    let mut file = File::open(path)?;
    let Some((first, last)) = span(&mut file)? else { return Ok(()) };

    let dir = root.join(ARCHIVE).join(pod).join(container);
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let archive = dir.join(format!("{name}.{first}-{last}.{COMPRESSED}"));
    if archive.exists() {
        return Ok(());
    }
    fs::create_dir_all(&dir)?;

    let mut compressed = AtomicFile::create_via(&archive, dir.join(format!("{name}.{UNFINISHED}")), 0o644)?;
    zstd::stream::copy_encode(&mut file, &mut compressed, LEVEL)?;
    compressed.commit()
}

/// Returns the first and last timestamps of a log, or `None` if it has no line. Rewinds the file.
fn span(file: &mut File) -> io::Result<Option<(i64, i64)>> {
    let length = file.metadata()?.len();
    let mut head = Vec::new();
    let mut tail = Vec::new();
    file.take(HEAD_BYTES).read_to_end(&mut head)?;
    file.seek(SeekFrom::Start(length.saturating_sub(TAIL_BYTES)))?;
    file.take(TAIL_BYTES).read_to_end(&mut tail)?;
    file.rewind()?;

    let last = tail.rsplit(|byte| *byte == b'\n').find_map(nanos);
    let first = nanos(&head).or(last);
    Ok(first.map(|first| (first, last.unwrap_or(first).max(first))))
}

/// Retention limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Files that ended before this time (Unix nanoseconds) are deleted.
    pub since: i64,
    /// Maximum bytes on disk. The oldest files are deleted first.
    pub bytes: u64,
}

/// Deletes the files that exceed the limits, and the labels of pods without logs. Returns the number of bytes freed.
#[must_use]
pub fn trim(root: &Path, limits: Limits) -> u64 {
    let archive = root.join(ARCHIVE);
    let mut logs = Vec::new();
    for pod in dirs(&archive) {
        for container in dirs(&archive.join(&pod)) {
            for path in files(&archive.join(&pod).join(container)) {
                let size = fs::metadata(&path).map_or(0, |known| known.len());
                // A partial file was left by a crash, so treat it as the oldest.
                logs.push((LogFile::archived(path.clone()).map_or(i64::MIN, |log| log.span.1), size, path));
            }
        }
    }

    let mut freed = 0;
    for (size, path) in delete_excess(logs, limits) {
        freed += size;
        // Remove the directories once they are empty.
        if let Some(container) = path.parent() {
            let _ = fs::remove_dir(container).and_then(|()| fs::remove_dir(container.parent().unwrap_or(container)));
        }
    }

    let pod_dirs = [dirs(&archive), dirs(&root.join(PODS))].concat();
    let uids: BTreeSet<&str> = pod_dirs.iter().filter_map(|dir| parts(dir)).map(|[.., uid]| uid).collect();
    labels::clean(root, |uid| uids.contains(uid));
    freed
}

/// Deletes the files that exceed the limits, given each file's last timestamp and size. Returns the deleted files.
pub(crate) fn delete_excess(mut logs: Vec<(i64, u64, PathBuf)>, limits: Limits) -> Vec<(u64, PathBuf)> {
    logs.sort_by_key(|log| std::cmp::Reverse(log.0));

    let mut total = 0;
    let mut deleted = Vec::new();
    for (last, size, path) in logs {
        total += size;
        if (last < limits.since || total > limits.bytes) && fs::remove_file(&path).is_ok() {
            deleted.push((size, path));
        }
    }

    deleted
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: i64 = 60_000_000_000;

    fn write(root: &Path, name: &str, minute: i64) {
        let path = root.join(PODS).join(name);
        fs::create_dir_all(path.parent().expect("a parent directory")).expect("a directory");
        let time = jiff::Timestamp::from_nanosecond(i128::from(minute * MINUTE)).expect("a time");
        fs::write(path, format!("{time:.9} stdout F hello\n")).expect("writes");
    }

    fn names(root: &Path) -> Vec<String> {
        let archive = root.join(ARCHIVE);
        let mut names = Vec::new();
        for pod in dirs(&archive) {
            for container in dirs(&archive.join(&pod)) {
                let all = files(&archive.join(&pod).join(&container));
                let name = |path: &Path| path.file_name().expect("a name").to_string_lossy().into_owned();
                names.extend(all.iter().map(|path| format!("{pod}/{container}/{}", name(path))));
            }
        }
        names.sort();
        names
    }

    #[test]
    fn retains_logs_within_age_and_size() {
        let root = tempfile::tempdir().expect("a directory");
        let root = root.path();
        for (name, minute) in [("n_p_u/c/0.log", 3), ("n_p_u/c/0.log.1", 2), ("n_q_v/c/1.log", 5), ("n_q_v/c/2.log", 6)]
        {
            write(root, name, minute);
        }
        fs::write(root.join("pods/n_p_u/c/1.log"), "").expect("writes");
        labels::save(root, "u", &Default::default()).expect("writes");
        archive_pod(root, "n_p_u").expect("archives");
        archive_attempt(root, &root.join("pods/n_q_v/c/1.log")).expect("archives");
        archive_attempt(root, &root.join("pods/n_q_v/c/1.log")).expect("archiving again is a no-op");
        let span = |minute: i64| format!("{}-{}.zst", minute * MINUTE, minute * MINUTE);
        let all = [
            format!("n_p_u/c/0.log.1.{}", span(2)),
            format!("n_p_u/c/0.log.{}", span(3)),
            format!("n_q_v/c/1.log.{}", span(5)),
        ];
        assert_eq!(names(root), all);
        fs::remove_dir_all(root.join("pods/n_p_u")).expect("removes");
        let plenty = Limits { since: 3 * MINUTE, bytes: u64::MAX };
        assert!(trim(root, plenty) > 0 && trim(root, plenty) == 0);
        assert_eq!(names(root), all[1..]);
        assert!(root.join("labels/u.json").exists());
        let size = fs::metadata(root.join(ARCHIVE).join(&all[2])).expect("there").len();
        assert!(trim(root, Limits { since: 0, bytes: size }) > 0);
        assert_eq!(names(root), all[2..]);
        assert!(!root.join("labels/u.json").exists() && !root.join("kept/n_p_u").exists());
    }
}
