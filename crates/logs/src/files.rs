//! Which logs there are, and of when. Main type: [`Log`].
//!
//! `pods/<namespace>_<name>_<uid>/<container>/<attempt>.log` is what a container writes, with `.1`, `.2` and so on what was put aside when it
//! was full; `kept/` has the same folders, of containers that are gone, and in each file's name its first and last instant:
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

/// Of what runs, or ended a moment ago.
pub(crate) const PODS: &str = "pods";

/// Of what is gone.
pub(crate) const KEPT: &str = "kept";

/// How a kept file's name ends.
pub(crate) const COMPRESSED: &str = "zst";

/// Bytes of one file that are read: files are put aside at 10 MiB, in a flood at 25.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// Bytes in which a file's first time is.
const HEAD_BYTES: u64 = 64;

/// One file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Log {
    pub(crate) path: PathBuf,
    /// Nanoseconds of Unix time of its first line and, at most, of its last.
    pub(crate) span: (i64, i64),
    is_kept: bool,
}

impl Log {
    /// A file that a container writes or wrote; `None` for one without a line.
    fn plain(path: PathBuf) -> Option<Self> {
        let file = File::open(&path).ok()?;
        let written = file.metadata().ok()?.modified().ok()?.duration_since(UNIX_EPOCH).ok()?;
        let mut head = Vec::new();
        file.take(HEAD_BYTES).read_to_end(&mut head).ok()?;
        let first = nanos(&head)?;
        let last = i64::try_from(written.as_nanos()).unwrap_or(i64::MAX);
        Some(Self { path, span: (first, last.max(first)), is_kept: false })
    }

    /// One that is kept; `None` for what is no such.
    pub(crate) fn kept(path: PathBuf) -> Option<Self> {
        let name = path.file_name()?.to_str()?;
        let span = name.strip_suffix(COMPRESSED)?.strip_suffix('.')?.rsplit('.').next()?;
        let (first, last) = span.split_once('-')?;
        let span = (first.parse().ok()?, last.parse().ok()?);
        Some(Self { span, path, is_kept: true })
    }

    /// Whether a line of it may be of this time.
    pub(crate) fn overlaps(&self, since: i64, until: i64) -> bool {
        self.span.1 >= since && self.span.0 < until
    }

    /// All of it.
    pub(crate) fn read(&self) -> io::Result<Vec<u8>> {
        let (file, mut bytes) = (File::open(&self.path)?, Vec::new());
        match self.is_kept {
            true => zstd::Decoder::new(file)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?,
            false => file.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?,
        };
        Ok(bytes)
    }
}

/// The time of an entry.
pub(crate) fn nanos(line: &[u8]) -> Option<i64> {
    let time = std::str::from_utf8(Entry::parse(line)?.time).ok()?;
    i64::try_from(time.parse::<Timestamp>().ok()?.as_nanosecond()).ok()
}

/// The containers that a question means, with their files.
pub(crate) fn sources(root: &Path, node: &str, sieve: &Sieve) -> Vec<(Source, Vec<Log>)> {
    // In this order: what is put away meanwhile is found twice, not never.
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

/// What containers write to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Written {
    /// A file for each attempt of a container, also of one that has ended.
    pub logs: Vec<(Source, PathBuf)>,
    /// Where more of them may come: they can be watched.
    pub folders: BTreeSet<PathBuf>,
}

/// The files that the containers write to which a question means.
#[must_use]
pub fn written(root: &Path, node: &str, sieve: &Sieve) -> Written {
    let mut written =
        Written { folders: [PODS, labels::FOLDER].map(|name| root.join(name)).into(), ..Written::default() };
    // Without these there would be nothing to watch.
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

/// A pod by the name of its folder.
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

/// Namespace, name and uid of a pod's folder.
pub(crate) fn parts(folder: &str) -> Option<[&str; 3]> {
    let mut parts = folder.splitn(3, '_');
    Some([parts.next()?, parts.next()?, parts.next()?])
}

fn logs([running, kept]: &[PathBuf; 2], container: &str) -> Vec<Log> {
    let mut logs: Vec<Log> = files(&running.join(container)).into_iter().filter_map(Log::plain).collect();
    for log in files(&kept.join(container)).into_iter().filter_map(Log::kept) {
        // One that is being put away is still here.
        if !logs.iter().any(|known| !known.is_kept && known.span.0 == log.span.0) {
            logs.push(log);
        }
    }
    logs
}

/// Names of the folders in a folder, or of links to such.
pub(crate) fn folders(path: &Path) -> Vec<String> {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let folders = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir() || kind.is_symlink()));
    folders.filter_map(|entry| entry.file_name().into_string().ok()).collect()
}

/// The files in a folder.
pub(crate) fn files(path: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file())).map(|entry| entry.path()).collect()
}
