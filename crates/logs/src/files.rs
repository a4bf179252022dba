//! Finds log files and their time spans.
//!
//! A container writes
//! `pods/<namespace>_<name>_<uid>/<container>/<attempt>.log`, which is rotated to `.1`, `.2` and so on. `kept/` has the
//! same layout for deleted containers, with the first and last timestamp in each file name:
//! `0.log.2.<nanoseconds>-<nanoseconds>.zst`.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, Read},
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

use jiff::Timestamp;

use crate::{Sieve, Source, entry::Entry, labels};

/// The directory for running and recently exited containers.
pub(crate) const PODS: &str = "pods";

/// The directory for deleted containers.
pub(crate) const KEPT: &str = "kept";

/// The extension of an archived file.
pub(crate) const COMPRESSED: &str = "zst";

/// Maximum number of bytes to read from a file. Files rotate at 10 MiB, or at up to 25 MiB under heavy logging.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// The number of leading bytes that contain a file's first timestamp.
const HEAD_BYTES: u64 = 64;

/// A log file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Log {
    pub(crate) path: PathBuf,
    /// The time of its first line and an upper bound for its last, in Unix nanoseconds.
    pub(crate) span: (i64, i64),
    is_kept: bool,
}

impl Log {
    /// Inspects an uncompressed container log. Returns `None` if it has no line.
    fn plain(path: PathBuf) -> Option<Self> {
        let file = File::open(&path).ok()?;
        let written = file.metadata().ok()?.modified().ok()?.duration_since(UNIX_EPOCH).ok()?;
        let mut head = Vec::new();
        file.take(HEAD_BYTES).read_to_end(&mut head).ok()?;
        let first = nanos(&head)?;
        let last = i64::try_from(written.as_nanos()).unwrap_or(i64::MAX);
        Some(Self { path, span: (first, last.max(first)), is_kept: false })
    }

    /// Parses the name of an archived file. Returns `None` for any other file.
    pub(crate) fn kept(path: PathBuf) -> Option<Self> {
        let name = path.file_name()?.to_str()?;
        let span = name.strip_suffix(COMPRESSED)?.strip_suffix('.')?.rsplit('.').next()?;
        let (first, last) = span.split_once('-')?;
        let span = (first.parse().ok()?, last.parse().ok()?);
        Some(Self { span, path, is_kept: true })
    }

    /// Returns whether the file may have lines in this time range.
    pub(crate) fn overlaps(&self, since: i64, until: i64) -> bool {
        self.span.1 >= since && self.span.0 < until
    }

    /// Reads and decompresses the whole file.
    pub(crate) fn read(&self) -> io::Result<Vec<u8>> {
        let (file, mut bytes) = (File::open(&self.path)?, Vec::new());
        match self.is_kept {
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
pub(crate) fn sources(root: &Path, node: &str, sieve: &Sieve) -> Vec<(Source, Vec<Log>)> {
    // List running pods first, so that concurrent archiving causes duplicates rather than gaps.
    let running = folders(&root.join(PODS));
    let names: BTreeSet<String> = folders(&root.join(KEPT)).into_iter().chain(running).collect();
    let mut found = Vec::new();
    for name in names {
        let Some(of_pod) = source(root, node, &name).filter(|pod| sieve.takes_namespace(&pod.namespace)) else {
            continue;
        };
        let places = [PODS, KEPT].map(|place| root.join(place).join(&name));
        let containers: BTreeSet<String> = places.iter().flat_map(|place| folders(place)).collect();
        for container in containers {
            let source = Source { container, ..of_pod.clone() };
            if sieve.takes(&source) {
                let mut logs = logs(&places, &source.container);
                if let Some(created) = sieve.created(&source.namespace) {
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
pub struct Written {
    /// One file per container attempt, including attempts that have exited.
    pub logs: Vec<(Source, PathBuf)>,
    /// The directories to watch for new files.
    pub folders: BTreeSet<PathBuf>,
}

/// Returns the files that the matching containers write to.
#[must_use]
pub fn written(root: &Path, node: &str, sieve: &Sieve) -> Written {
    let mut written =
        Written { folders: [PODS, labels::FOLDER].map(|name| root.join(name)).into(), ..Written::default() };
    // The directories must exist to be watched.
    written.folders.iter().for_each(|folder| drop(fs::create_dir_all(folder)));
    for name in folders(&root.join(PODS)) {
        let Some(of_pod) = source(root, node, &name).filter(|pod| sieve.takes_namespace(&pod.namespace)) else {
            continue;
        };
        let folder = root.join(PODS).join(&name);
        for container in folders(&folder) {
            let (folder, source) = (folder.join(&container), Source { container, ..of_pod.clone() });
            if sieve.takes(&source) {
                let logs = files(&folder).into_iter().filter(|file| file.extension().is_some_and(|end| end == "log"));
                written.logs.extend(logs.map(|log| (source.clone(), log)));
                written.folders.insert(folder);
            }
        }
        written.folders.insert(folder);
    }
    written
}

/// Returns the source for a pod's log directory.
fn source(root: &Path, node: &str, folder: &str) -> Option<Source> {
    let [namespace, pod, uid] = parts(folder)?.map(ToOwned::to_owned);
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
pub(crate) fn parts(folder: &str) -> Option<[&str; 3]> {
    let mut parts = folder.splitn(3, '_');
    Some([parts.next()?, parts.next()?, parts.next()?])
}

fn logs([running, kept]: &[PathBuf; 2], container: &str) -> Vec<Log> {
    let mut logs: Vec<Log> = files(&running.join(container)).into_iter().filter_map(Log::plain).collect();
    for log in files(&kept.join(container)).into_iter().filter_map(Log::kept) {
        // A file that is being archived still exists in its original place.
        if !logs.iter().any(|known| !known.is_kept && known.span.0 == log.span.0) {
            logs.push(log);
        }
    }
    logs
}

/// Returns the names of the subdirectories and symbolic links in a directory.
pub(crate) fn folders(path: &Path) -> Vec<String> {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let folders = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir() || kind.is_symlink()));
    folders.filter_map(|entry| entry.file_name().into_string().ok()).collect()
}

/// Returns the regular files in a directory.
pub(crate) fn files(path: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file())).map(|entry| entry.path()).collect()
}
