//! Unpublishes and unstages a pod's CSI volumes.
//!
//! A pod is done with a volume once it is unpublished. If unstaging fails, the pod can still be deleted and replaced. The
//! volume stays in use by the node until [`retry_unstage`] succeeds.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use tokio::time::sleep;
use tracing::warn;

use super::record::{Record, State};
use super::wire::{Empty, STAGE_UNSTAGE_VOLUME, UnpublishRequest, UnstageRequest};
use super::{Csi, Driver, Key, set_state};
use crate::context::KubeletContext;
use crate::plugins::grpc::client::format_status;
use crate::volumes::mounts;
use crate::volumes::mounts::blocking;

/// The first and the longest delay before a failed unstage is retried.
const RETRY: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(10));

impl Csi {
    /// Unmounts all of a pod's CSI volumes. Succeeds if there are none.
    ///
    /// # Errors
    /// Returns the first failure.
    pub async fn unmount(kubelet: &Arc<KubeletContext>, uid: &str) -> Result<(), String> {
        let own = |csi: &Self| -> Vec<Key> { csi.volumes.lock().keys().filter(|(of, _)| of == uid).cloned().collect() };
        let operations: Vec<_> =
            own(&kubelet.csi).into_iter().map(|key| (key.1.clone(), one(kubelet.clone(), key))).collect();
        let mut failed = None;
        for (name, work) in operations {
            // Spawn the operation so that it completes even if the caller is dropped, as the driver's does.
            let done = tokio::spawn(work).await.map_err(|panic| panic.to_string()).and_then(|done| done);
            let done = done.map_err(|why| format!("UnmountVolume.TearDown failed for volume {name:?} : {why}"));
            failed = failed.or(done.err());
        }
        failed.map_or(Ok(()), Err)
    }

    /// Returns whether the driver has been called for the same volume on behalf of another pod.
    fn is_used_by_other(&self, key: &Key, record: &Record) -> bool {
        self.volumes.lock().iter().any(|(of, one)| of != key && one.is_same(record))
    }

    /// Removes the record's file, and the empty staging directory unless another pod uses it.
    pub(super) async fn remove_unused_dirs(&self, key: &Key, record: &Record) -> Result<(), String> {
        let staging = (!self.is_used_by_other(key, record)).then(|| self.staging(record));
        let (root, uid, record) = (self.root.clone(), key.0.clone(), record.clone());
        blocking(move || {
            staging.iter().flat_map(|path| path.ancestors().take(2)).for_each(|dir| _ = fs::remove_dir(dir));
            record.remove(&root, &uid)
        })
        .await
    }

    fn unpublished(&self) -> Vec<Key> {
        self.volumes.lock().iter().filter(|(_, one)| one.is_unpublished).map(|(key, _)| key.clone()).collect()
    }
}

/// Retries failed unstage calls until dropped.
pub async fn retry_unstage(kubelet: Arc<KubeletContext>) {
    let (csi, mut delay) = (&kubelet.csi, RETRY.0);
    let mut changed = csi.changes();
    loop {
        if csi.unpublished().is_empty() {
            delay = RETRY.0;
            if changed.changed().await.is_err() {
                return;
            }
            continue;
        }
        sleep(delay).await;
        delay = (delay * 2).min(RETRY.1);
        for key in csi.unpublished() {
            let Some(record) = csi.volumes.lock().get(&key).cloned() else { continue };
            let volume_lock = csi.volume_lock(&record);
            let _guard = volume_lock.lock().await;
            if csi.unpublished().contains(&key) {
                release(csi, &key, &record).await;
            }
        }
    }
}

async fn one(kubelet: Arc<KubeletContext>, key: Key) -> Result<(), String> {
    let csi = &kubelet.csi;
    let Some(record) = csi.volumes.lock().get(&key).cloned() else { return Ok(()) };
    let volume_lock = csi.volume_lock(&record);
    let _guard = volume_lock.lock().await;
    // Read the record again, because the volume may have been mounted meanwhile.
    let Some(record) = csi.volumes.lock().get(&key).cloned() else { return Ok(()) };
    if record.state == State::Pending {
        csi.volumes.lock().remove(&key);
        csi.changed.send_replace(());
        return Ok(());
    }
    if record.is_unpublished {
        return Ok(());
    }
    let driver = csi.driver(&record.driver).await;
    let driver =
        driver.map_err(|why| format!("kubernetes.io/csi: Unmounter.TearDownAt failed to get CSI client: {why}"))?;
    unpublish(csi, &driver, &key, &record).await?;
    if !release(csi, &key, &record).await {
        // The volume may be partly unstaged, so the next pod must stage it again. This holds in memory even if the record
        // cannot be written.
        let _ = set_state(&kubelet, &key, State::Mounting).await;
        csi.volumes.lock().entry(key).and_modify(|record| record.is_unpublished = true);
        csi.changed.send_replace(());
    }
    Ok(())
}

/// Unstages an unpublished volume unless another pod uses it, and forgets it. Returns whether that succeeded. The caller
/// holds the volume's lock.
async fn release(csi: &Csi, key: &Key, record: &Record) -> bool {
    let released = async {
        if !csi.is_used_by_other(key, record) {
            unstage(csi, &csi.driver(&record.driver).await?, record).await?;
        }
        csi.remove_unused_dirs(key, record).await
    };
    if let Err(error) = released.await {
        warn!(volume = key.1, error, "cannot unstage the volume, retrying");
        return false;
    }
    csi.volumes.lock().remove(key);
    csi.changed.send_replace(());
    true
}

impl Record {
    /// Returns whether both records are for the same volume and the driver has been called for `self`.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.state != State::Pending && (&self.driver, &self.handle) == (&other.driver, &other.handle)
    }
}

async fn unpublish(csi: &Csi, driver: &Driver, key: &Key, record: &Record) -> Result<(), String> {
    let target = csi.root.target(&key.0, &key.1, record.is_device());
    let request = UnpublishRequest {
        volume: record.handle.clone(),
        target_path: csi.root.container_path(&target).display().to_string(),
    };
    let response: Result<Empty, _> = driver.call("/csi.v1.Node/NodeUnpublishVolume", request).await;
    response.map_err(|status| format_status(&status))?;
    blocking(move || {
        remove(&target)?;
        // This succeeds only for a block volume. Any other directory still holds its record.
        let _ = target.parent().map(fs::remove_dir);
        Ok(())
    })
    .await
}

async fn unstage(csi: &Csi, driver: &Driver, record: &Record) -> Result<(), String> {
    let path = csi.staging(record);
    if !path.exists() {
        return Ok(());
    }
    let capabilities = driver.capabilities().await.map_err(|status| format_status(&status))?;
    if capabilities.contains(&STAGE_UNSTAGE_VOLUME) {
        let request = UnstageRequest {
            volume: record.handle.clone(),
            staging_path: csi.root.container_path(&path).display().to_string(),
        };
        let response: Result<Empty, _> = driver.call("/csi.v1.Node/NodeUnstageVolume", request).await;
        response.map_err(|status| format_status(&status))?;
    }
    blocking(move || remove(&path)).await
}

/// Unmounts and removes a mount point. Never deletes files that a driver left there. Blocking.
fn remove(path: &Path) -> io::Result<()> {
    if mounts::is_mounted(path)? {
        mounts::unmount_below(path)?;
    }
    let removed = match fs::symlink_metadata(path) {
        Ok(known) if known.is_dir() => fs::remove_dir(path),
        Ok(_) => fs::remove_file(path),
        Err(error) => Err(error),
    };
    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
