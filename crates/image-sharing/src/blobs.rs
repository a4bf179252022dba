//! Stores the blobs of pushed images as files that are named by their digest. A file has its final name only after it
//! has been verified and synced.

use std::collections::BTreeSet;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use container_runtime::BlobStream;
use container_runtime::pushed::{Blob, Digest};
use futures::{StreamExt, stream};
use node_base::handles::LocalNode;
use ring::digest::{Context as Hasher, SHA256};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tracing::warn;

/// The directory in the data directory.
const DIRECTORY: &str = "images";

/// Maximum total size of all blobs.
const STORE_BYTES_MAX: u64 = 64 << 30;

/// The space that must stay free on the filesystem, which usually also has the Raft log.
const FREE_BYTES_MIN: u64 = 1 << 30;

/// Maximum number of blobs.
const BLOBS_MAX: usize = 16_384;

/// How long a blob that no image refers to is retained, so that a push can finish or be repeated.
const UNUSED_RETENTION: Duration = Duration::from_secs(3600);

/// The chunk size for reading.
const CHUNK_BYTES: u64 = 256 << 10;

/// The unit of a file's block count. See stat(2).
const BLOCK_BYTES: u64 = 512;

/// Why a blob was not stored.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BlobError {
    #[error("blob {0} does not match its digest and size; the archive is damaged, so write it again")]
    Mismatch(Digest),
    #[error("the transfer was interrupted: {0}")]
    Interrupted(io::Error),
    #[error("{0}; remove images with `mesh image remove --cluster`")]
    Full(Shortage),
    #[error("cannot store the blob: {0}")]
    Io(#[from] io::Error),
}

/// The limit that a blob would exceed.
#[derive(Debug, thiserror::Error)]
pub(super) enum Shortage {
    #[error("pushed images would exceed the limit of {} GiB in {BLOBS_MAX} blobs", STORE_BYTES_MAX >> 30)]
    Quota,
    #[error("less than {} GiB would stay free in {}", FREE_BYTES_MIN >> 30, .0.display())]
    Disk(PathBuf),
}

/// A blob that is being read and verified.
struct BlobReader {
    file: tokio::fs::File,
    path: PathBuf,
    hasher: Hasher,
    digest: Digest,
}

impl BlobReader {
    /// Returns the next chunk and the reader of the rest. Checks the digest at the end of the file.
    async fn next_chunk(mut self) -> io::Result<Option<(Bytes, Self)>> {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES as usize);
        if (&mut self.file).take(CHUNK_BYTES).read_to_end(&mut chunk).await? > 0 {
            self.hasher.update(&chunk);
            return Ok(Some((Bytes::from(chunk), self)));
        }

        if has_digest(self.hasher, &self.digest) {
            return Ok(None);
        }

        warn!(path = %self.path.display(), "removing a corrupt blob of a pushed image");
        tokio::fs::remove_file(&self.path).await?;
        Err(io::Error::other(format!("blob {} is corrupt on disk", self.digest)))
    }
}

/// The blobs on this node.
#[derive(Clone, Debug)]
pub(crate) struct BlobStore(PathBuf);

/// A file that is being written. It is removed on drop unless it was renamed.
struct PartialFile(PathBuf);

impl Drop for PartialFile {
    fn drop(&mut self) {
        // A leftover is removed with the unused blobs.
        let _ = fs::remove_file(&self.0);
    }
}

impl BlobStore {
    pub(super) fn of(node: &LocalNode) -> Self {
        Self(node.data_dir.path(DIRECTORY))
    }

    /// Returns whether this node has stored any blob since [`Self::clear`].
    pub(super) fn exists(&self) -> bool {
        self.0.exists()
    }

    fn path(&self, digest: &Digest) -> PathBuf {
        self.0.join(digest.hex())
    }

    /// Runs blocking file operations.
    async fn blocking<T: Send + 'static>(&self, work: impl FnOnce(&Self) -> T + Send + 'static) -> io::Result<T> {
        let store = self.clone();
        Ok(tokio::task::spawn_blocking(move || work(&store)).await?)
    }

    /// Returns the blobs that this node lacks.
    pub(super) async fn missing(&self, mut blobs: Vec<Blob>) -> io::Result<Vec<Blob>> {
        self.blocking(move |store| {
            blobs.retain(|blob| !fs::metadata(store.path(&blob.digest)).is_ok_and(|file| file.len() == blob.size));
            blobs
        })
        .await
    }

    /// Like [`Self::missing`], and restarts the retention of the other blobs, because a push is about to use them.
    pub(super) async fn reserve(&self, blobs: Vec<Blob>) -> io::Result<Vec<Blob>> {
        let paths: Vec<_> = blobs.iter().map(|blob| self.path(&blob.digest)).collect();
        let touch = move |_: &Self| {
            let mut files = paths.iter().filter_map(|path| fs::File::open(path).ok());
            files.try_for_each(|file| file.set_modified(clock::machine()))
        };

        self.blocking(touch).await??;
        self.missing(blobs).await
    }

    /// Checks that `bytes` more fit, in addition to the transfers in progress.
    pub(super) async fn check_space(&self, bytes: u64) -> Result<(), BlobError> {
        self.blocking(move |store| {
            fs::create_dir_all(&store.0)?;
            let files = store.files()?;

            let total = files.iter().fold(bytes, |total, (_, file)| total.saturating_add(file.len()));
            if total > STORE_BYTES_MAX || files.len() > BLOBS_MAX {
                return Err(BlobError::Full(Shortage::Quota));
            }

            // A partial file has its full length from the start, but uses blocks only as it is written.
            let partial = files.iter().filter(|(path, _)| path.extension().is_some());
            let unwritten: u64 = partial.map(|(_, file)| file.len().saturating_sub(file.blocks() * BLOCK_BYTES)).sum();
            let disk = nix::sys::statvfs::statvfs(&store.0).map_err(io::Error::from)?;
            let free = disk.blocks_available().saturating_mul(disk.fragment_size());
            if free < bytes + unwritten + FREE_BYTES_MIN {
                return Err(BlobError::Full(Shortage::Disk(store.0.clone())));
            }
            Ok(())
        })
        .await?
    }

    /// Verifies and durably stores a blob.
    pub(super) async fn write(&self, blob: &Blob, mut content: BlobStream) -> Result<(), BlobError> {
        self.check_space(blob.size).await?;

        let partial = PartialFile(self.path(&blob.digest).with_extension(format!("{:016x}", rand::random::<u64>())));
        let mut file = tokio::fs::File::options().write(true).create_new(true).mode(0o600).open(&partial.0).await?;

        // The length reserves the space against concurrent transfers.
        file.set_len(blob.size).await?;
        self.check_space(0).await?;

        let mut hasher = Hasher::new(&SHA256);
        let mut size = 0;
        while let Some(chunk) = content.next().await {
            let chunk = chunk.map_err(BlobError::Interrupted)?;
            size += chunk.len() as u64;
            if size > blob.size {
                break;
            }
            hasher.update(&chunk);
            file.write_all(&chunk).await?;
        }
        if size != blob.size || !has_digest(hasher, &blob.digest) {
            return Err(BlobError::Mismatch(blob.digest.clone()));
        }

        file.flush().await?;
        file.sync_all().await?;
        tokio::fs::rename(&partial.0, self.path(&blob.digest)).await?;

        // The directory itself may be new, so its parent is synced too.
        for directory in self.0.ancestors().take(2) {
            tokio::fs::File::open(directory).await?.sync_all().await?;
        }
        Ok(())
    }

    /// Streams a blob. If it turns out to be corrupt, the stream fails and the file is removed, so that it is copied
    /// from another member again.
    pub(super) async fn read(&self, digest: &Digest) -> io::Result<Option<BlobStream>> {
        let path = self.path(digest);
        let file = match tokio::fs::File::open(&path).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file?,
        };

        let reader = BlobReader { file, path, hasher: Hasher::new(&SHA256), digest: digest.clone() };
        Ok(Some(stream::try_unfold(reader, BlobReader::next_chunk).boxed()))
    }

    /// Removes the files that are not in `used` and have not been written or reserved for [`UNUSED_RETENTION`].
    pub(super) async fn remove_unused(&self, used: &[Blob]) -> io::Result<()> {
        self.remove_older(used, clock::safe_age(UNUSED_RETENTION)).await
    }

    async fn remove_older(&self, used: &[Blob], max_age: Duration) -> io::Result<()> {
        let used: BTreeSet<PathBuf> = used.iter().map(|blob| self.path(&blob.digest)).collect();
        self.blocking(move |store| {
            for (path, file) in store.files()?.into_iter().filter(|(path, _)| !used.contains(path)) {
                if clock::machine().duration_since(file.modified()?).is_ok_and(|age| age > max_age) {
                    fs::remove_file(path)?;
                }
            }
            Ok(())
        })
        .await?
    }

    /// Removes all blobs.
    pub(super) async fn clear(&self) -> io::Result<()> {
        tokio::fs::remove_dir_all(&self.0).await
    }

    fn files(&self) -> io::Result<Vec<(PathBuf, Metadata)>> {
        let entries = match fs::read_dir(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?.collect::<io::Result<Vec<_>>>()?,
        };

        // A partial file may be renamed at any moment.
        Ok(entries.into_iter().filter_map(|entry| Some((entry.path(), entry.metadata().ok()?))).collect())
    }
}

fn has_digest(hasher: Hasher, digest: &Digest) -> bool {
    hasher.finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect::<String>() == digest.hex()
}

#[cfg(test)]
mod tests {
    use futures::TryStreamExt;

    use super::*;

    fn blob(content: &str) -> Blob {
        Blob { digest: Digest::of(content.as_bytes()), size: content.len() as u64 }
    }

    fn once(content: &'static str) -> BlobStream {
        stream::iter([Ok(content.into())]).boxed()
    }

    async fn read(store: &BlobStore, content: &str) -> Option<io::Result<Vec<Bytes>>> {
        Some(store.read(&blob(content).digest).await.unwrap()?.try_collect().await)
    }

    #[tokio::test]
    async fn stores_only_verified_blobs_within_the_limit() {
        let dir = tempfile::tempdir().unwrap();
        let store = BlobStore(dir.path().join(DIRECTORY));
        for wrong in ["abd", "ab", "abcd"] {
            assert!(matches!(store.write(&blob("abc"), once(wrong)).await, Err(BlobError::Mismatch(_))), "{wrong}");
        }
        let broken = once("a").chain(stream::iter([Err(io::ErrorKind::ConnectionReset.into())])).boxed();
        assert!(matches!(store.write(&blob("abc"), broken).await, Err(BlobError::Interrupted(_))));
        for size in [STORE_BYTES_MAX + 1, u64::MAX] {
            assert!(matches!(store.write(&Blob { size, ..blob("") }, once("")).await, Err(BlobError::Full(_))));
        }
        assert!(store.files().unwrap().is_empty());
        store.write(&blob("abc"), once("abc")).await.unwrap();
        assert_eq!(read(&store, "abc").await.unwrap().unwrap(), ["abc"]);
        assert_eq!(store.missing(vec![blob("abc"), blob("x")]).await.unwrap(), [blob("x")]);
    }

    #[tokio::test]
    async fn removes_a_corrupt_blob_when_it_is_read() {
        let dir = tempfile::tempdir().unwrap();
        let store = BlobStore(dir.path().into());
        fs::write(store.path(&blob("abc").digest), "abd").unwrap();
        assert!(read(&store, "abc").await.unwrap().is_err());
        assert!(read(&store, "abc").await.is_none());
    }

    #[tokio::test]
    async fn retains_used_reserved_and_recent_blobs() {
        let dir = tempfile::tempdir().unwrap();
        let store = BlobStore(dir.path().into());
        let all = ["used", "reserved", "unused", "recent"];
        for content in all {
            store.write(&blob(content), once(content)).await.unwrap();
        }
        for content in &all[..3] {
            let file = fs::File::open(store.path(&blob(content).digest)).unwrap();
            file.set_modified(clock::machine() - UNUSED_RETENTION * 2).unwrap();
        }
        store.reserve(vec![blob("reserved")]).await.unwrap();
        store.remove_older(&[blob("used")], UNUSED_RETENTION).await.unwrap();
        assert_eq!(store.missing(all.map(blob).to_vec()).await.unwrap(), [blob("unused")]);
    }
}
