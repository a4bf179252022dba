//! Unpublishes and unstages a pod's CSI volumes.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use super::record::{Record, State};
use super::wire::{Empty, STAGE_UNSTAGE_VOLUME, UnpublishRequest, UnstageRequest};
use super::{Csi, Driver, Key};
use crate::context::KubeletContext;
use crate::grpc::client::format_status;
use crate::volumes::mounts;
use crate::volumes::mounts::blocking;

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
}

async fn one(kubelet: Arc<KubeletContext>, key: Key) -> Result<(), String> {
    let csi = &kubelet.csi;
    let Some(record) = csi.volumes.lock().get(&key).cloned() else { return Ok(()) };
    let volume_lock = csi.volume_lock(&record);
    let _guard = volume_lock.lock().await;
    // Read the record again, because the volume may have been mounted meanwhile.
    let Some(record) = csi.volumes.lock().get(&key).cloned() else { return Ok(()) };
    if record.state != State::Pending {
        let driver = csi.driver(&record.driver).await;
        let driver =
            driver.map_err(|why| format!("kubernetes.io/csi: Unmounter.TearDownAt failed to get CSI client: {why}"))?;
        unpublish(csi, &driver, &key, &record).await?;
        let is_last = !csi.volumes.lock().iter().any(|(of, one)| *of != key && one.is_same(&record));
        if is_last {
            unstage(csi, &driver, &record).await?;
        }
        let (root, uid) = (csi.root.clone(), key.0.clone());
        blocking(move || record.remove(&root, &uid)).await?;
    }
    csi.volumes.lock().remove(&key);
    csi.changed.send_replace(());
    Ok(())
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
    let parent: PathBuf = path.parent().map(Path::to_owned).unwrap_or_default();
    blocking(move || remove(&path)).await?;
    // This fails harmlessly if other volumes share the directory.
    let _ = fs::remove_dir(parent);
    Ok(())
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
