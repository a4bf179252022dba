//! Unpublishes and unstages a pod's CSI volumes.
//!
//! A pod is done with a volume once it is unpublished. If unstaging fails, the pod can still be deleted and replaced. The
//! volume stays in use by the node until [`retry_unstage`] succeeds.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use tokio::time::sleep;
use tracing::{Instrument, warn};

use super::record::{Record, State};
use super::wire::{Empty, STAGE_UNSTAGE_VOLUME, UnpublishRequest, UnstageRequest};
use super::{Csi, CsiError, Driver, OperationError, VolumeKey};
use crate::volumes::dirs::if_exists;
use crate::volumes::mounts;
use crate::volumes::mounts::blocking;

/// The first and the longest delay before a failed unstage is retried.
const RETRY_MIN: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(10);

impl Csi {
    /// Unmounts all of a pod's CSI volumes. Succeeds if there are none.
    ///
    /// # Errors
    /// Returns the first failure.
    pub(crate) async fn unmount(self: &Arc<Self>, uid: &str) -> Result<(), OperationError> {
        let keys: Vec<VolumeKey> = self.volumes.lock().keys().filter(|key| key.pod == uid).cloned().collect();

        let mut first_error = None;
        for key in keys {
            // Spawn the operation so that it completes even if the caller is dropped, as the driver's does.
            let task = tokio::spawn(unmount_volume(self.clone(), key.clone()).in_current_span());
            if let Err(cause) = task.await.map_err(CsiError::Panic).flatten() {
                first_error.get_or_insert(OperationError::TearDown { volume: key.volume, cause });
            }
        }

        first_error.map_or(Ok(()), Err)
    }

    /// Returns whether the driver has been called for the same volume on behalf of another pod.
    fn is_used_by_other(&self, key: &VolumeKey, record: &Record) -> bool {
        self.volumes.lock().iter().any(|(other_key, other)| other_key != key && other.is_same(record))
    }

    /// Removes the record's file, and the empty staging directory unless another pod uses it.
    pub(super) async fn remove_unused_dirs(&self, key: &VolumeKey, record: &Record) -> io::Result<()> {
        let is_shared = self.is_used_by_other(key, record);
        let staging = self.staging(record);
        let root = self.root.clone();
        let uid = key.pod.clone();
        let record = record.clone();

        blocking(move || {
            if !is_shared {
                // These fail unless the directories are empty.
                let _ = fs::remove_dir(&staging);
                let _ = staging.parent().map(fs::remove_dir);
            }
            record.remove(&root, &uid)
        })
        .await
    }

    fn unpublished(&self) -> Vec<VolumeKey> {
        self.volumes.lock().iter().filter(|(_, record)| record.is_unpublished).map(|(key, _)| key.clone()).collect()
    }

    fn forget(&self, key: &VolumeKey) {
        self.volumes.lock().remove(key);
        self.changed.send_replace(());
    }
}

/// Retries failed unstage calls until dropped.
pub async fn retry_unstage(csi: Arc<Csi>) {
    let mut delay = RETRY_MIN;
    let mut changed = csi.changes();

    loop {
        if csi.unpublished().is_empty() {
            delay = RETRY_MIN;
            if changed.changed().await.is_err() {
                return;
            }
            continue;
        }

        sleep(delay).await;
        delay = (delay * 2).min(RETRY_MAX);

        for key in csi.unpublished() {
            let Some(record) = csi.record(&key) else { continue };
            let volume_lock = csi.volume_lock(&record);
            let _guard = volume_lock.lock().await;

            // The volume may have been mounted again while this task waited for the lock.
            if csi.unpublished().contains(&key) {
                release(&csi, &key, &record).await;
            }
        }
    }
}

/// Unpublishes a pod's volume and then releases it. A failed release is not an error: [`retry_unstage`] repeats it.
async fn unmount_volume(csi: Arc<Csi>, key: VolumeKey) -> Result<(), CsiError> {
    let Some(record) = csi.record(&key) else { return Ok(()) };
    let volume_lock = csi.volume_lock(&record);
    let _guard = volume_lock.lock().await;

    // Read the record again, because the volume may have been mounted meanwhile.
    let Some(record) = csi.record(&key) else { return Ok(()) };
    if record.state == State::Pending {
        csi.forget(&key);
        return Ok(());
    }
    if record.is_unpublished {
        return Ok(());
    }

    let driver = csi.driver(&record.driver).await.map_err(CsiError::NoDriverToUnmount)?;
    unpublish(&csi, &driver, &key, &record).await?;

    if !release(&csi, &key, &record).await {
        // The volume may be partly unstaged, so the next pod must stage it again. This holds in memory even if the record
        // cannot be written.
        let _ = csi.set_state(&key, State::Mounting).await;
        csi.volumes.lock().entry(key).and_modify(|stored| stored.is_unpublished = true);
        csi.changed.send_replace(());
    }
    Ok(())
}

/// Unstages an unpublished volume unless another pod uses it, and forgets it. Returns whether that succeeded. The caller
/// holds the volume's lock.
async fn release(csi: &Csi, key: &VolumeKey, record: &Record) -> bool {
    if let Err(error) = try_release(csi, key, record).await {
        warn!(volume = key.volume, %error, "cannot unstage the volume, retrying");
        return false;
    }

    csi.forget(key);
    true
}

/// Unstages a volume unless another pod uses it, and removes the pod's record of it.
async fn try_release(csi: &Csi, key: &VolumeKey, record: &Record) -> Result<(), CsiError> {
    if !csi.is_used_by_other(key, record) {
        let driver = csi.driver(&record.driver).await.map_err(CsiError::NoDriverToUnstage)?;
        unstage(csi, &driver, record).await?;
    }

    Ok(csi.remove_unused_dirs(key, record).await?)
}

impl Record {
    /// Returns whether both records are for the same volume and the driver has been called for `self`.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.state != State::Pending && self.driver == other.driver && self.handle == other.handle
    }
}

/// Calls `NodeUnpublishVolume`, and removes the pod's mount point.
async fn unpublish(csi: &Csi, driver: &Driver, key: &VolumeKey, record: &Record) -> Result<(), CsiError> {
    let target = csi.target(key, record);
    let request = UnpublishRequest {
        volume: record.handle.clone(),
        target_path: csi.root.container_path(&target).display().to_string(),
    };
    let _: Empty = driver.call("/csi.v1.Node/NodeUnpublishVolume", request).await?;

    blocking(move || {
        remove(&target)?;
        // This succeeds only for a block volume. Any other directory still holds its record.
        let _ = target.parent().map(fs::remove_dir);
        Ok(())
    })
    .await?;
    Ok(())
}

/// Calls `NodeUnstageVolume` if the driver stages volumes, and removes the staging directory.
async fn unstage(csi: &Csi, driver: &Driver, record: &Record) -> Result<(), CsiError> {
    let path = csi.staging(record);
    if !path.exists() {
        return Ok(());
    }

    let capabilities = driver.capabilities().await?;
    if capabilities.contains(&STAGE_UNSTAGE_VOLUME) {
        let request = UnstageRequest {
            volume: record.handle.clone(),
            staging_path: csi.root.container_path(&path).display().to_string(),
        };
        let _: Empty = driver.call("/csi.v1.Node/NodeUnstageVolume", request).await?;
    }

    Ok(blocking(move || remove(&path)).await?)
}

/// Unmounts and removes a mount point. Never deletes files that a driver left there. Blocking.
fn remove(path: &Path) -> io::Result<()> {
    if mounts::is_mounted(path)? {
        mounts::unmount_below(path)?;
    }

    let Some(metadata) = if_exists(fs::symlink_metadata(path))? else { return Ok(()) };
    let removed = if metadata.is_dir() { fs::remove_dir(path) } else { fs::remove_file(path) };
    if_exists(removed).map(drop)
}
