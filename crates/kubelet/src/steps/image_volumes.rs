//! Image volumes.
//!
//! See <https://kubernetes.io/docs/tasks/configure-pod-container/image-volumes/>.

use std::path::Path;

use kubelet_core::step::Outcome;
use kubelet_core::volume::{IMAGES, Volume};

use super::{Failure, StepExecutor};
use crate::volumes::mounts::{blocking, is_mounted};

impl StepExecutor<'_> {
    /// Pulls and mounts an image volume, unless it is mounted.
    pub(super) async fn mount_image_volume(
        &self,
        volume: &Volume,
        (reference, policy): (&str, &str),
        secrets: &[String],
    ) -> Result<(), Failure> {
        let dir = volume.path.clone();
        if blocking(move || is_mounted(&dir)).await? {
            return Ok(());
        }
        if !self.may_use(reference, policy, secrets).await? {
            if policy == "Never" {
                return Err(Failure(format!("image {reference:?} is not present with pull policy of Never")));
            }
            if let Outcome::Failed { message } = self.pull(reference, secrets, policy != "Always").await {
                return Err(Failure(message));
            }
        }
        let key = key(&self.worker.uid, &volume.name);
        Ok(self.kubelet.runtime.mount_image(reference, &key, &volume.path, self.users().await?.as_ref()).await?)
    }

    /// Returns whether the image is present and this pod may use it without a pull.
    async fn may_use(&self, reference: &str, policy: &str, secrets: &[String]) -> Result<bool, Failure> {
        let Some(image) = self.kubelet.runtime.image(reference).await?.filter(|_| policy != "Always") else {
            return Ok(false);
        };
        Ok(self.has_access(reference, &image.into(), secrets).await)
    }

    /// Releases the pod's image volumes, which the runtime retains until then.
    pub(super) async fn release_images(&self, pod: &Path) -> Result<(), Failure> {
        let Ok(mut dirs) = tokio::fs::read_dir(pod.join(IMAGES)).await else { return Ok(()) };
        while let Some(dir) = dirs.next_entry().await? {
            let name = dir.file_name();
            self.kubelet.runtime.release_image(&key(&self.worker.uid, &name.to_string_lossy())).await?;
        }
        Ok(())
    }
}

fn key(uid: &str, volume: &str) -> String {
    format!("{uid}/{volume}")
}
