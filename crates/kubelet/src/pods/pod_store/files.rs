//! The checkpoint on disk. Version 2 is a directory with one file for each pod or object. Version 1 is a single file,
//! which the first write replaces.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;

use api_json::Value;
use host_fs::atomic::AtomicFile;
use net_cluster::seal::SealKey;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::{Checkpoint, ObjectKey};
use crate::volumes::dirs::if_exists;

/// The directory of version 2, in the data directory.
pub(super) const DIR: &str = "last-known";

/// The file of version 1, in the data directory.
pub(super) const SINGLE_FILE: &str = "pods.sealed";

const SINGLE_FILE_VERSION: u32 = 1;
const DIR_VERSION: u32 = 2;

/// The extension of the files in [`DIR`]. Others are unfinished writes.
const EXTENSION: &str = "sealed";

/// The AEAD context, so that no other ciphertext can be opened as one of these files.
const CONTEXT: &str = "node/pods/1";

/// Maximum file size in bytes, enough for a thousand large pods in version 1.
const FILE_LIMIT: u64 = 64 << 20;

/// Up to this many files are written one after another.
const FILES_PER_THREAD: usize = 16;

/// The most threads that write at a time. On a disk with few IOPS, a sync of the Raft log waits behind each of them.
const THREADS_MAX: usize = 4;

/// A file's plaintext. Fields may only be added.
#[derive(Default, Serialize, Deserialize)]
struct Contents {
    version: u32,
    pods: Vec<Arc<Value>>,
    #[serde(default)]
    objects: Vec<Arc<Value>>,
}

pub(super) struct Files {
    data_dir: PathBuf,
    key: SealKey,
    /// What the directory holds, or `None` if it must be written from scratch.
    written: Option<Checkpoint>,
}

impl Files {
    pub(super) fn new(data_dir: &Path, key: SealKey) -> Self {
        Self { data_dir: data_dir.into(), key, written: None }
    }

    /// Reads the checkpoint, skipping unreadable files and deleting stray ones. Returns `None` if there is no
    /// checkpoint, or if it is damaged and has no readable pod.
    pub(super) fn read(&mut self) -> io::Result<Option<Checkpoint>> {
        // If both exist, an earlier release wrote the single file after a rollback.
        if let Some(contents) = if_exists(self.read_file(&self.data_dir.join(SINGLE_FILE), SINGLE_FILE_VERSION))? {
            return Ok(Some(Checkpoint::new(contents.pods, contents.objects)));
        }
        let Some(entries) = if_exists(fs::read_dir(self.data_dir.join(DIR)))? else { return Ok(None) };

        let mut pods = Vec::new();
        let mut objects = Vec::new();
        let mut is_intact = true;
        for entry in entries {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == EXTENSION) {
                let contents = self.read_file(&path, DIR_VERSION).unwrap_or_else(|error| {
                    warn!(path = %path.display(), %error, "cannot read a checkpointed pod or object");
                    is_intact = false;
                    Contents::default()
                });
                pods.extend(contents.pods);
                objects.extend(contents.objects);
            } else {
                // A stray file may hold a copy of a Secret, which would outlive the Secret's deletion.
                _ = fs::remove_file(path);
            }
        }

        let checkpoint = Checkpoint::new(pods, objects);
        self.written = is_intact.then(|| checkpoint.clone());
        if !is_intact && checkpoint.pods.is_empty() {
            return Ok(None);
        }
        Ok(Some(checkpoint))
    }

    /// Reads and decrypts one checkpoint file, which must have the format `version`.
    fn read_file(&self, path: &Path, version: u32) -> io::Result<Contents> {
        if fs::metadata(path)?.len() > FILE_LIMIT {
            return Err(io::Error::other("the file is too large"));
        }

        let opened = self.key.open(CONTEXT, &fs::read(path)?).map_err(io::Error::other)?;
        match serde_json::from_slice::<Contents>(&opened).map_err(io::Error::other)? {
            contents if contents.version == version => Ok(contents),
            other => Err(io::Error::other(format!("format version {} is not supported", other.version))),
        }
    }

    /// Brings the checkpoint on disk up to date, writing only the differences if its current contents are known.
    pub(super) fn write(&mut self, new: &Checkpoint) -> io::Result<()> {
        let dir = self.data_dir.join(DIR);
        if self.written.is_none() {
            // The contents are unknown, as after a failed write. Read them, because rewriting everything could fill the
            // disk. If they cannot be read either, the directory is replaced.
            _ = self.read();
        }

        match self.written.take() {
            Some(old) if old == *new => {}
            Some(old) => self.write_changes(&dir, &old, new)?,
            None => self.replace_dir(&dir, new)?,
        }

        self.written = Some(new.clone());
        Ok(())
    }

    /// Writes a new directory that appears all at once, because a part of it would read as a node with fewer pods.
    fn replace_dir(&self, dir: &Path, new: &Checkpoint) -> io::Result<()> {
        let partial = dir.with_extension("new");
        if_exists(fs::remove_dir_all(&partial))?;
        DirBuilder::new().recursive(true).mode(0o700).create(&partial)?;
        self.write_changes(&partial, &Checkpoint::default(), new)?;

        let replaced = dir.with_extension("old");
        if_exists(fs::remove_dir_all(&replaced))?;
        if_exists(fs::rename(dir, &replaced))?;
        fs::rename(&partial, dir)?;

        // Otherwise a power cut could keep the removals and lose the rename.
        File::open(&self.data_dir)?.sync_all()?;
        if_exists(fs::remove_dir_all(&replaced))?;
        if_exists(fs::remove_file(self.data_dir.join(SINGLE_FILE)))?;
        Ok(())
    }

    /// Writes in an order in which every pod on disk has the objects that it references.
    fn write_changes(&self, dir: &Path, old: &Checkpoint, new: &Checkpoint) -> io::Result<()> {
        let pod_path = |uid: &String| path(dir, uid);
        let object_path = |key: &ObjectKey| path(dir, &format!("{}/{}/{}", key.kind, key.namespace, key.name));

        concurrently(changed(&old.objects, &new.objects), |(key, object)| {
            self.write_file(&object_path(key), Contents { objects: vec![object.clone()], ..Contents::default() })
        })?;
        concurrently(changed(&old.pods, &new.pods), |(uid, pod)| {
            self.write_file(&pod_path(uid), Contents { pods: vec![pod.clone()], ..Contents::default() })
        })?;

        for uid in removed(&old.pods, &new.pods) {
            if_exists(fs::remove_file(pod_path(uid)))?;
        }
        for key in removed(&old.objects, &new.objects) {
            if_exists(fs::remove_file(object_path(key)))?;
        }

        File::open(dir)?.sync_all()
    }

    fn write_file(&self, path: &Path, contents: Contents) -> io::Result<()> {
        let json = serde_json::to_vec(&Contents { version: DIR_VERSION, ..contents }).map_err(io::Error::other)?;
        let sealed = self.key.seal(CONTEXT, &json, &mut rand::rng());

        // The caller syncs the directory once for all files.
        let mut file = AtomicFile::create(path, 0o600)?;
        file.write_all(&sealed)?;
        file.as_file().sync_data()?;
        file.commit_unsynced()
    }
}

/// Spreads many writes over threads, so that their syncs overlap. The first pod of a namespace brings a file for each
/// of its Services.
pub(super) fn concurrently<T: Copy + Sync>(
    items: impl Iterator<Item = T>,
    write: impl Fn(T) -> io::Result<()> + Sync,
) -> io::Result<()> {
    let items: Vec<T> = items.collect();
    let write_all = &|chunk: &[T]| chunk.iter().copied().try_for_each(&write);
    if items.len() <= FILES_PER_THREAD {
        return write_all(&items);
    }

    let chunk_size = items.len().div_ceil(THREADS_MAX).max(FILES_PER_THREAD);
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for chunk in items.chunks(chunk_size) {
            threads.push(thread::Builder::new().spawn_scoped(scope, move || write_all(chunk))?);
        }

        for thread in threads {
            thread.join().map_err(|_| io::Error::other("a write panicked"))??;
        }
        Ok(())
    })
}

/// Names a file by a hash, because an object's name may be too long and is not encrypted otherwise.
fn path(dir: &Path, key: &str) -> PathBuf {
    const HASH_BYTES: usize = 16;

    let hash = digest(&SHA256, key.as_bytes());
    let name: String = hash.as_ref().iter().take(HASH_BYTES).map(|byte| format!("{byte:02x}")).collect();
    dir.join(name).with_extension(EXTENSION)
}

type Objects<K> = BTreeMap<K, Arc<Value>>;

fn changed<'a, K: Ord>(old: &'a Objects<K>, new: &'a Objects<K>) -> impl Iterator<Item = (&'a K, &'a Arc<Value>)> {
    new.iter().filter(|(key, object)| old.get(key) != Some(object))
}

fn removed<'a, K: Ord>(old: &'a Objects<K>, new: &'a Objects<K>) -> impl Iterator<Item = &'a K> {
    old.keys().filter(|key| !new.contains_key(key))
}
