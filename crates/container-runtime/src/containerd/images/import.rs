//! Imports images from an archive. [`super::store`] stores their content.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures::StreamExt;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio_stream::wrappers::ReceiverStream;

use super::leases::Lease;
use super::store::{ImageMetadata, PART_BYTES, Parts};
use crate::containerd::Containerd;
use crate::{Image, RuntimeError};
use image_format::archive::{self, ArchivedImage};

/// Maximum chunks that are read but not yet sent.
const PARTS_MAX: usize = 2;

impl Containerd {
    /// Imports the images of an archive. If any of them fails, returns the first error.
    pub(crate) async fn import_archive(&self, path: &Path) -> Result<Vec<Image>, RuntimeError> {
        let _import_guard = self.shared.import.lock().await;

        let archive_path = path.to_owned();
        let archived = spawn_blocking(move || archive::read(&archive_path)).await;
        // The first `?` is for a failure of the thread, and the second for an unreadable archive.
        let archived = archived.map_err(io::Error::other).map_err(RuntimeError::host("read an archive"))??;

        let lease = self.lease(None).await?;

        // The remaining images are imported even if one fails.
        let mut imported = Vec::new();
        let mut first_error = None;
        for image in archived {
            match self.import_one(path, &image, &lease).await {
                Ok(images) => imported.extend(images),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }

        self.end_lease(lease, first_error.is_some()).await;
        first_error.map_or(Ok(imported), Err)
    }

    /// Stores the missing layers of one image from the archive at `path`. Returns the image once for each of its names.
    async fn import_one(&self, path: &Path, image: &ArchivedImage, lease: &Lease) -> Result<Vec<Image>, RuntimeError> {
        for (layer, offset) in image.manifest.layers.iter().zip(&image.layers) {
            let _guard = self.shared.storing.lock(&layer.digest).await;
            let labels = HashMap::new();
            if !self.is_stored(layer, &labels, lease).await? {
                let parts = section(path.to_owned(), *offset, layer.size);
                // The outer error comes from containerd, and the inner one from reading the archive.
                let written = self.write(layer, parts, labels, lease).await?;
                written.map_err(RuntimeError::host("read an image's layer"))?;
            }
        }

        let metadata = ImageMetadata {
            repo_digest: &image.repo_digest,
            target: &image.target,
            manifest: &image.manifest,
            manifest_bytes: &image.manifest_bytes,
            config_bytes: &image.config_bytes,
        };
        self.install(&metadata, &image.names, lease).await
    }
}

/// Streams a range of a file, reading it on a blocking thread.
fn section(path: PathBuf, offset: u64, size: u64) -> Parts {
    let (sender, receiver) = mpsc::channel(PARTS_MAX);
    spawn_blocking(move || {
        if let Err(error) = read(&path, offset, size, &sender) {
            // The receiver may be gone.
            let _ = sender.blocking_send(Err(error));
        }
    });

    ReceiverStream::new(receiver).boxed()
}

/// Sends `size` bytes of a file, starting at `offset`, in parts. Stops early if the receiver is gone. Blocking.
fn read(path: &Path, offset: u64, size: u64, sender: &mpsc::Sender<io::Result<Bytes>>) -> io::Result<()> {
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(offset))?;
    let mut file = file.take(size);

    loop {
        let mut data = Vec::with_capacity(PART_BYTES);
        (&mut file).take(PART_BYTES as u64).read_to_end(&mut data)?;
        if data.is_empty() || sender.blocking_send(Ok(data.into())).is_err() {
            return Ok(());
        }
    }
}
