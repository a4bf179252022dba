//! The steps that set up and remove a pod's volumes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;

use kubelet_core::step::Prepare;
use kubelet_core::volume::{Content, File, Medium, Source, VOLUMES, Volume};

use super::{StepError, StepExecutor};
use crate::plugins::csi::MountMode;
use crate::volumes::atomic_writer::{self, Payload};
use crate::volumes::mounts::blocking;
use crate::volumes::saved_token::SavedToken;
use crate::volumes::tokens::TokenError;
use crate::volumes::{cleanup, empty_dir, export, host_path, nfs, persistent, prepare, tokens};

/// The state of a volume that containers can use.
enum Freshness {
    Current,
    /// A token could not be renewed, for this reason. The old one is still in place.
    OldToken(TokenError),
}

impl StepExecutor<'_> {
    /// Sets up or refreshes a volume. If only a token's renewal or the export fails, the step fails, so that it is
    /// reported and retried, but the volume counts as set up.
    pub(super) async fn prepare_volume(&self, volume: &Volume) -> Result<(), StepError> {
        let freshness = match self.set_up(volume).await {
            Ok(freshness) => freshness,
            Err(error) => {
                // Only files are still usable after a failed update.
                if !matches!(volume.source, Source::Files { .. }) {
                    self.worker.inner.lock().volumes.remove(&volume.name);
                }
                return Err(setup_failure(volume, error));
            }
        };

        let exported = self.export(volume).await;
        let fingerprint = volume.fingerprint();
        self.worker.inner.lock().volumes.insert(volume.name.clone(), fingerprint);

        match freshness {
            Freshness::Current => exported,
            Freshness::OldToken(error) => Err(setup_failure(volume, error.into())),
        }
    }

    /// Creates, checks or mounts a volume, depending on its source. The result says whether a token could not be
    /// renewed.
    async fn set_up(&self, volume: &Volume) -> Result<Freshness, StepError> {
        let path = volume.path.clone();
        let fs_group = volume.fs_group;

        match &volume.source {
            Source::Files { files, medium, mount_points } => {
                return self.write_files(volume, files, *medium, mount_points.clone()).await;
            }
            &Source::Empty { medium } => blocking(move || empty_dir::create(&path, medium, fs_group)).await?,
            &Source::Host { check } => blocking(move || host_path::check(&path, check)).await?,
            &Source::Persistent { create, size_limit, on_root_mismatch } => {
                self.pass_volume_gate().await?;

                let marker = self.kubelet.pod_dir(&self.worker.uid).join(VOLUMES).join(&volume.name);
                let prepared = blocking(move || {
                    persistent::prepare(&path, &marker, create, on_root_mismatch, fs_group)?;
                    size_limit.map_or(Ok(()), |bytes| project_quota::limit(&path, bytes).map(drop))
                });
                prepared.await?;
            }
            Source::Nfs { from, options } => nfs::mount(from, options, &path).await?,
            Source::Csi(csi) => {
                self.kubelet.plugins.csi.mount(&self.worker.pod_ref(), volume, csi, MountMode::Ensure).await?
            }
            Source::Image { reference, policy, secrets } => {
                self.mount_image_volume(volume, reference, policy, secrets).await?;
            }
        }

        Ok(Freshness::Current)
    }

    /// Fails unless the pod may use its built-in local volumes now.
    pub(super) async fn pass_volume_gate(&self) -> Result<(), StepError> {
        let user = self.worker.inner.lock().volume_user.clone();
        if let Some(user) = user {
            let gate = self.kubelet.volumes.gate.clone();
            blocking(move || gate.admit(&user)).await?;
        }

        // The admission may have been slow, and it omits a volume whose claim the latest plan could not resolve.
        match self.kubelet.volumes.gate.fence(&self.worker.uid) {
            Some(reason) => Err(StepError::Fenced { reason }),
            None => Ok(()),
        }
    }

    /// Writes the generated files of a volume, fetching the ServiceAccount tokens among them.
    async fn write_files(
        &self,
        volume: &Volume,
        files: &[File],
        medium: Medium,
        mount_points: BTreeSet<PathBuf>,
    ) -> Result<Freshness, StepError> {
        let pod = self.worker.pod_ref();
        let mut freshness = Freshness::Current;
        let mut validities = BTreeMap::new();

        let mut payloads = Vec::with_capacity(files.len());
        for file in files {
            let bytes = match &file.content {
                Content::Bytes(bytes) => bytes.clone(),
                Content::Token(request) => {
                    let path = volume.path.join(atomic_writer::DATA).join(&file.path);
                    let validity = self.worker.inner.lock().tokens.get(&request.key).copied();
                    let key = self.kubelet.volumes.token_key.clone();
                    let saved = SavedToken::new(&self.kubelet.paths.pods, &pod.uid, &request.key, key);

                    let token = tokens::get(&self.kubelet.api, &pod, request, validity, &path, saved).await?;
                    if let Some(reason) = token.renewal_error {
                        freshness = Freshness::OldToken(reason);
                    }
                    validities.insert(request.key.clone(), token.validity);
                    token.bytes
                }
            };
            payloads.push(Payload { path: file.path.clone(), mode: file.mode, owner: file.owner, bytes });
        }

        let root = volume.path.clone();
        let fs_group = volume.fs_group;
        blocking(move || {
            empty_dir::create(&root, medium, fs_group)?;
            atomic_writer::reserve(&root, &mount_points)?;
            atomic_writer::write(&root, &payloads, fs_group).map_err(|error| explain_full_tmpfs(error, medium))
        })
        .await?;

        if !validities.is_empty() {
            // The pod's volumes share one file, so it is written under the lock.
            let mut worker = self.worker.inner.lock();
            worker.tokens.extend(validities);
            tokens::save(&self.kubelet.pod_dir(&self.worker.uid), &worker.tokens)?;
        }

        Ok(freshness)
    }

    /// Exposes a volume under the kubelet's root directory, where node agents expect it, if the volume has an export.
    async fn export(&self, volume: &Volume) -> Result<(), StepError> {
        let Some(export) = volume.export.clone() else { return Ok(()) };
        let node = self.kubelet.node_info();
        let uid = self.worker.uid.clone();
        let source = volume.path.clone();

        blocking(move || export::add_volume(&node, &uid, &source, &export)).await.map_err(|cause| {
            let dir = self.kubelet.node_info().root.join("pods");
            StepError::VolumeExport { volume: volume.name.clone(), dir, cause }
        })
    }

    pub(super) async fn prepare_container(&self, prerequisites: &[Prepare]) -> Result<(), StepError> {
        // A subPath is created inside its volume.
        self.pass_volume_gate().await?;

        let node = self.kubelet.node_info();
        let uid = self.worker.uid.clone();
        let prerequisites = prerequisites.to_vec();

        Ok(blocking(move || prepare::create_all(&node, &uid, &prerequisites)).await?)
    }

    pub(super) async fn remove_volumes(&self) -> Result<(), StepError> {
        let pods_dir = self.kubelet.paths.pods.clone();
        let uid = self.worker.uid.clone();

        self.release_images(&pods_dir.join(&uid)).await?;
        // A subPath mount would keep a driver's volume busy, so the drivers come last.
        blocking(move || cleanup::remove_volumes(&pods_dir, &uid)).await?;
        self.kubelet.plugins.csi.unmount(&self.worker.uid).await?;

        self.worker.inner.lock().volumes.clear();
        Ok(())
    }
}

fn setup_failure(volume: &Volume, error: StepError) -> StepError {
    match error {
        // These already name the volume and the operation.
        StepError::Csi(_) => error,
        _ => StepError::VolumeSetUp { volume: volume.name.clone(), cause: Box::new(error) },
    }
}

/// A memory limit such as `100m` instead of `100Mi` would otherwise look like a full disk.
fn explain_full_tmpfs(error: io::Error, medium: Medium) -> io::Error {
    match medium {
        Medium::Memory { size_bytes_max: Some(bytes) } if error.kind() == io::ErrorKind::StorageFull => {
            let cause = format!("the volume is in memory, where the pod's memory limit allows it {bytes} bytes");
            io::Error::new(error.kind(), format!("{error}: {cause}"))
        }
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_tmpfs_names_the_memory_limit() {
        for (medium, names_limit) in [(Medium::Memory { size_bytes_max: Some(1) }, true), (Medium::Disk, false)] {
            let message = explain_full_tmpfs(io::ErrorKind::StorageFull.into(), medium).to_string();
            assert_eq!(message.contains("memory limit allows it 1 bytes"), names_limit, "{message}");
        }
    }
}
