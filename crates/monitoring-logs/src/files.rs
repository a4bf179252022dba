//! Finds log files and their time spans.
//!
//! A container writes
//! `pods/<namespace>_<name>_<uid>/<container>/<attempt>.log`, which is rotated to `.1`, `.2` and so on. `kept/` has the
//! same layout for deleted containers, with the first and last timestamp in each file name:
//! `0.log.2.<nanoseconds>-<nanoseconds>.zst`.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use jiff::Timestamp;

use crate::entry::Entry;
use crate::{LogMatcher, Source, labels};

/// The directory for running and recently exited containers.
pub(crate) const PODS: &str = "pods";

/// The directory for deleted containers.
pub(crate) const ARCHIVE: &str = "kept";

/// The extension of an archived file.
pub(crate) const COMPRESSED: &str = "zst";

/// Maximum number of bytes to read from a file. Files rotate at 10 MiB, or at up to 25 MiB under heavy logging.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// The number of leading bytes that contain a file's first timestamp.
const HEAD_BYTES: u64 = 64;

/// A log file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LogFile {
    pub(crate) path: PathBuf,
    /// The time of its first line and an upper bound for its last, in Unix nanoseconds.
    pub(crate) span: (i64, i64),
    is_archived: bool,
}

impl LogFile {
    /// Inspects an uncompressed container log. Returns `None` if it has no line.
    fn plain(path: PathBuf) -> Option<Self> {
        let file = File::open(&path).ok()?;
        let modified = file.metadata().ok()?.modified().ok()?.duration_since(UNIX_EPOCH).ok()?;

        let mut head = Vec::new();
        file.take(HEAD_BYTES).read_to_end(&mut head).ok()?;
        let first = nanos(&head)?;

        let last = i64::try_from(modified.as_nanos()).unwrap_or(i64::MAX);
        Some(Self { path, span: (first, last.max(first)), is_archived: false })
    }

    /// Parses the name of an archived file. Returns `None` for any other file.
    pub(crate) fn archived(path: PathBuf) -> Option<Self> {
        let name = path.file_name()?.to_str()?;
        let span = name.strip_suffix(COMPRESSED)?.strip_suffix('.')?.rsplit('.').next()?;
        let (first, last) = span.split_once('-')?;
        let span = (first.parse().ok()?, last.parse().ok()?);
        Some(Self { span, path, is_archived: true })
    }

    /// Returns whether the file may have lines in this time range.
    pub(crate) fn overlaps(&self, since: i64, until: i64) -> bool {
        self.span.1 >= since && self.span.0 < until
    }

    /// Reads and decompresses the whole file.
    pub(crate) fn read(&self) -> io::Result<Vec<u8>> {
        let file = File::open(&self.path)?;
        let mut bytes = Vec::new();
        match self.is_archived {
            true => zstd::Decoder::new(file)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?,
            false => file.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?,
        };
        Ok(bytes)
    }
}

/// Returns an entry's time in Unix nanoseconds.
pub(crate) fn nanos(line: &[u8]) -> Option<i64> {
    let time = std::str::from_utf8(Entry::parse(line)?.time).ok()?;
    i64::try_from(time.parse::<Timestamp>().ok()?.as_nanosecond()).ok()
}

/// Returns the matching containers and their files.
pub(crate) fn sources(root: &Path, node: &str, matcher: &LogMatcher) -> Vec<(Source, Vec<LogFile>)> {
    // List running pods first, so that concurrent archiving causes duplicates rather than gaps.
    let running = dirs(&root.join(PODS));
    let names: BTreeSet<String> = dirs(&root.join(ARCHIVE)).into_iter().chain(running).collect();

    let mut found = Vec::new();
    for name in names {
        let Some(pod_source) = source(root, node, &name).filter(|pod| matcher.matches_namespace(&pod.namespace)) else {
            continue;
        };

        let pod_dirs = [PODS, ARCHIVE].map(|parent_dir| root.join(parent_dir).join(&name));
        let containers: BTreeSet<String> = pod_dirs.iter().flat_map(|parent_dir| dirs(parent_dir)).collect();
        for container in containers {
            let source = Source { container, ..pod_source.clone() };
            if matcher.matches(&source) {
                let mut logs = logs(&pod_dirs, &source.container);
                if let Some(created) = matcher.created(&source.namespace) {
                    logs.retain(|log| i128::from(log.span.1) >= created.time.as_nanosecond());
                }
                found.push((source, logs));
            }
        }
    }

    found
}

/// The files that containers write to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LiveLogs {
    /// One file per container attempt, including attempts that have exited.
    pub logs: Vec<(Source, PathBuf)>,
    /// The directories to watch for new files.
    pub dirs: BTreeSet<PathBuf>,
}

/// Returns the files that the matching containers write to.
#[must_use]
pub fn live_logs(root: &Path, node: &str, matcher: &LogMatcher) -> LiveLogs {
    let mut live = LiveLogs { dirs: [PODS, labels::DIR].map(|name| root.join(name)).into(), ..LiveLogs::default() };
    // The directories must exist to be watched.
    live.dirs.iter().for_each(|dir| drop(fs::create_dir_all(dir)));

    for name in dirs(&root.join(PODS)) {
        let Some(pod_source) = source(root, node, &name).filter(|pod| matcher.matches_namespace(&pod.namespace)) else {
            continue;
        };

        let dir = root.join(PODS).join(&name);
        for container in dirs(&dir) {
            let dir = dir.join(&container);
            let source = Source { container, ..pod_source.clone() };
            if matcher.matches(&source) {
                let logs = files(&dir).into_iter().filter(|file| file.extension().is_some_and(|end| end == "log"));
                live.logs.extend(logs.map(|log| (source.clone(), log)));
                live.dirs.insert(dir);
            }
        }
        live.dirs.insert(dir);
    }

    live
}

/// Returns the source for a pod's log directory.
fn source(root: &Path, node: &str, dir: &str) -> Option<Source> {
    let [namespace, pod, uid] = parts(dir)?.map(ToOwned::to_owned);
    Some(Source {
        node: node.to_owned(),
        labels: labels::read(root, &uid),
        namespace,
        pod,
        uid,
        container: String::new(),
    })
}

/// Splits a pod's directory name into namespace, name and UID.
pub(crate) fn parts(dir: &str) -> Option<[&str; 3]> {
    let mut parts = dir.splitn(3, '_');
    Some([parts.next()?, parts.next()?, parts.next()?])
}

/// Returns a container's log files from both directories of its pod, without duplicates.
fn logs([running, archive]: &[PathBuf; 2], container: &str) -> Vec<LogFile> {
    let mut logs: Vec<LogFile> = files(&running.join(container)).into_iter().filter_map(LogFile::plain).collect();
    for log in files(&archive.join(container)).into_iter().filter_map(LogFile::archived) {
        // A file that is being archived still exists in its original place.
        if !logs.iter().any(|known| !known.is_archived && known.span.0 == log.span.0) {
            logs.push(log);
        }
    }

    logs
}

/// Returns the names of the subdirectories and symbolic links in a directory.
pub(crate) fn dirs(path: &Path) -> Vec<String> {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let dirs = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir() || kind.is_symlink()));
    dirs.filter_map(|entry| entry.file_name().into_string().ok()).collect()
}

/// Returns the regular files in a directory.
pub(crate) fn files(path: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file())).map(|entry| entry.path()).collect()
}
