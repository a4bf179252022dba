//! Where a repository's files are stored.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use host_fs::atomic::AtomicFile;
use ring::digest::{SHA256, digest};

use crate::job::Job;
use crate::space;
use crate::volume_dir::{create_private, remove, sync};

/// Maximum size of a repository's file, in bytes. Packs are near 8 MiB, unless one directory has very many files.
pub const FILE_BYTES_MAX: usize = 128 << 20;

/// The size of the packs that a prune may need to write on a full disk (ADR 116).
const TINY_PACK_BYTES: usize = 256;

/// The name of a repository's configuration file.
pub(crate) const CONFIG: &str = "config";

/// The directories of a repository, in an order in which removing them never leaves a snapshot without its data.
pub(crate) const DIRECTORIES: [&str; 4] = ["snapshots", "index", "data", "keys"];

/// The files of one restic repository, by their relative paths.
pub trait Store: Send + Sync + 'static {
    /// Returns the paths and sizes of all files below one of the repository's directories.
    ///
    /// # Errors
    /// Fails if the store is unavailable. A missing directory is empty.
    fn list(&self, directory: &str) -> io::Result<Vec<(String, u64)>>;

    /// Reads a file, or the part of `range` that it has.
    ///
    /// # Errors
    /// Fails with [`io::ErrorKind::NotFound`] only if the store works and the file does not exist.
    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes>;

    /// Writes a file atomically and durably.
    ///
    /// # Errors
    /// Fails if the file may not have been stored.
    fn write(&self, path: &str, content: Bytes) -> io::Result<()>;

    /// Removes a file if it exists.
    ///
    /// # Errors
    /// Fails if the store is unavailable.
    fn remove(&self, path: &str) -> io::Result<()>;

    /// Removes the whole repository.
    ///
    /// # Errors
    /// Fails if the store is unavailable.
    fn destroy(&self) -> io::Result<()> {
        for directory in DIRECTORIES {
            for (path, _) in self.list(directory)? {
                self.remove(&path)?;
            }
        }
        self.remove(CONFIG)
    }
}

/// Returns the name under which a repository stores this content.
#[must_use]
pub fn file_name(content: &[u8]) -> String {
    hex::encode(digest(&SHA256, content))
}

/// Adds the backups of one repository to another one with the same key, which need not exist yet.
///
/// Files are named after their content, so the two cannot conflict, and an interrupted copy resumes.
///
/// # Errors
/// Fails if a store is unavailable or a file is damaged. Every backup that has arrived by then is complete.
pub fn merge(from: &dyn Store, into: &dyn Store, job: &Job) -> io::Result<()> {
    match into.read(CONFIG, None) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => into.write(CONFIG, from.read(CONFIG, None)?)?,
        Err(error) => return Err(error),
        Ok(_) => {}
    }

    // Snapshots are listed first and written last, so that their data always precedes them.
    let mut missing = Vec::new();
    for directory in DIRECTORIES {
        let present: BTreeSet<(String, u64)> = into.list(directory)?.into_iter().collect();
        missing.extend(from.list(directory)?.into_iter().filter(|file| !present.contains(file)));
    }

    for (path, _) in missing.iter().rev() {
        let content = from.read(path, None)?;
        if !path.ends_with(&file_name(&content)) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, format!("{path} is damaged")));
        }

        job.throttle(content.len())?;
        into.write(path, content)?;
    }

    Ok(())
}

/// Returns whether a path is one that a repository can have.
pub(crate) fn is_repository_path(path: &str) -> bool {
    // An ID is a SHA-256 hash in hex. A pack's directory is named after its first two digits.
    let is_id = |name: &str| name.len() == 64 && name.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    match path.split('/').collect::<Vec<_>>()[..] {
        [CONFIG] => true,
        ["snapshots" | "index" | "keys", name] => is_id(name),
        ["data", start, name] => is_id(name) && name[..2] == *start,
        _ => false,
    }
}

/// A repository in a local directory, which restic can open as it is. Paths may come from another node.
#[derive(Clone, Debug)]
pub struct Directory(pub PathBuf);

impl Directory {
    fn locate(&self, path: &str) -> io::Result<PathBuf> {
        if !is_repository_path(path) {
            return Err(io::Error::other(format!("{path:?} is not a file of a repository")));
        }
        Ok(self.0.join(path))
    }

    fn collect(&self, directory: &Path, files: &mut Vec<(String, u64)>) -> io::Result<()> {
        let entries = match fs::read_dir(self.0.join(directory)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            entries => entries?,
        };

        for entry in entries {
            let entry = entry?;
            let metadata = match entry.metadata() {
                // A prune removed the file after the listing.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                metadata => metadata?,
            };

            let path = directory.join(entry.file_name());
            if metadata.is_dir() {
                self.collect(&path, files)?;
            } else if let Some(path) = path.to_str()
                && is_repository_path(path)
            {
                files.push((path.to_owned(), metadata.len()));
            }
        }
        Ok(())
    }

    /// Removes the files of writes that a crash interrupted. Call it only while nothing writes.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn remove_unfinished(&self) -> io::Result<()> {
        remove(&self.0.join("tmp"))
    }
}

impl Store for Directory {
    fn list(&self, directory: &str) -> io::Result<Vec<(String, u64)>> {
        if !DIRECTORIES.contains(&directory) {
            return Err(io::Error::other(format!("{directory:?} is not a directory of a repository")));
        }

        let mut files = Vec::new();
        self.collect(Path::new(directory), &mut files)?;
        Ok(files)
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        let mut file = File::open(self.locate(path)?)?;
        let range = range.unwrap_or(0..u64::MAX);
        let length = range.end.min(file.metadata()?.len()).saturating_sub(range.start);
        if length > FILE_BYTES_MAX as u64 {
            return Err(io::Error::other(format!("{path} is larger than {} MiB", FILE_BYTES_MAX >> 20)));
        }

        let mut content = vec![0; length as usize];
        file.seek(SeekFrom::Start(range.start))?;
        file.read_exact(&mut content)?;
        Ok(content.into())
    }

    fn write(&self, path: &str, content: Bytes) -> io::Result<()> {
        let target = self.locate(path)?;
        let unfinished = self.0.join("tmp");
        let parent = target.parent().unwrap_or(&self.0);
        create_private(&unfinished)?;
        create_private(parent)?;

        // Several threads and nodes may write to one repository.
        let temporary = unfinished.join(format!("{:032x}", rand::random::<u128>()));
        let mut file = AtomicFile::create_via(&target, temporary, 0o600)?;

        // Indexes and tiny packs may use the reserve, because a prune starts with writing them.
        if path.starts_with("data/") && content.len() > TINY_PACK_BYTES {
            space::ensure(file.as_file(), content.len() as u64)?;
        }

        file.write_all(&content)?;
        file.commit()
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        let target = self.locate(path)?;
        if !target.exists() {
            return Ok(());
        }
        remove(&target)?;

        // A snapshot or index must not reappear after the data that it refers to is removed.
        if !path.starts_with("data/")
            && let Some(parent) = target.parent()
        {
            sync(parent)?;
        }
        Ok(())
    }

    fn destroy(&self) -> io::Result<()> {
        // An interruption must not leave snapshots without their data.
        remove(&self.0.join(DIRECTORIES[0]))?;
        remove(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_paths_outside_a_repository() {
        let dir = tempfile::tempdir().unwrap();
        let id = "ab".repeat(32);
        let store = Directory(dir.path().join("repository"));
        for path in [
            "",
            "../config",
            "/config",
            "keys/..",
            "keys/x",
            &format!("data/../{id}"),
            &format!("data/cd/{id}"),
            &format!("locks/{id}"),
        ] {
            assert!(store.write(path, Bytes::new()).is_err() && store.remove(path).is_err(), "{path}");
        }
        assert!(store.list("..").is_err());
        let path = format!("data/ab/{id}");
        store.write(&path, "content".into()).unwrap();
        assert_eq!(store.list("data").unwrap(), [(path.clone(), 7)]);
        assert_eq!(store.read(&path, Some(3..100)).unwrap(), "tent");
    }

    #[test]
    fn lists_while_files_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let store = Directory(dir.path().into());
        let paths: Vec<String> = (0..1000).map(|id| format!("data/00/{id:064x}")).collect();
        fs::create_dir_all(dir.path().join("data/00")).unwrap();
        paths.iter().for_each(|path| fs::write(dir.path().join(path), "").unwrap());
        let kept = (paths[0].clone(), 0);
        std::thread::scope(|scope| {
            let prune = scope.spawn(|| paths[1..].iter().for_each(|path| store.remove(path).unwrap()));
            while !prune.is_finished() {
                assert!(store.list("data").unwrap().contains(&kept));
            }
        });
        assert_eq!(store.list("data").unwrap(), [kept]);
    }
}
