//! Image volumes.
//!
//! See <https://kubernetes.io/docs/tasks/configure-pod-container/image-volumes/>.

use std::path::Path;

use kubelet_core::volume::{IMAGES, Volume};

use super::{StepError, StepExecutor};
use crate::volumes::mounts::{blocking, is_mounted};

impl StepExecutor<'_> {
    /// Pulls and mounts an image volume, unless it is mounted.
    pub(super) async fn mount_image_volume(
        &self,
        volume: &Volume,
        reference: &str,
        policy: &str,
        secrets: &[String],
    ) -> Result<(), StepError> {
        let dir = volume.path.clone();
        if blocking(move || is_mounted(&dir)).await? {
            return Ok(());
        }

        if !self.may_use(reference, policy, secrets).await? {
            if policy == "Never" {
                return Err(StepError::NeverPull { reference: reference.to_owned() });
            }
            self.pull(reference, secrets, policy != "Always").await?;
        }

        let key = key(&self.worker.uid, &volume.name);
        let users = self.users().await?;
        Ok(self.kubelet.runtime.client.mount_image(reference, &key, &volume.path, users.as_ref()).await?)
    }

    /// Returns whether the image is present and this pod may use it without a pull.
    async fn may_use(&self, reference: &str, policy: &str, secrets: &[String]) -> Result<bool, StepError> {
        let Some(image) = self.kubelet.runtime.client.image(reference).await? else { return Ok(false) };
        Ok(policy != "Always" && self.has_access(reference, &image.into(), secrets).await)
    }

    /// Releases the pod's image volumes, which the runtime retains until then.
    pub(super) async fn release_images(&self, pod: &Path) -> Result<(), StepError> {
        let Ok(mut dirs) = tokio::fs::read_dir(pod.join(IMAGES)).await else { return Ok(()) };
        while let Some(dir) = dirs.next_entry().await? {
            let name = dir.file_name();
            self.kubelet.runtime.client.release_image(&key(&self.worker.uid, &name.to_string_lossy())).await?;
        }

        Ok(())
    }
}

fn key(uid: &str, volume: &str) -> String {
    format!("{uid}/{volume}")
}
