//! Removes everything that Mesh has in containerd, for a machine that leaves the cluster.

use containerd_client::services::v1::images_client::ImagesClient;
use containerd_client::services::v1::namespaces_client::NamespacesClient;
use containerd_client::services::v1::{DeleteImageRequest, DeleteNamespaceRequest, ListImagesRequest};
use futures::future::BoxFuture;
use tonic::Code;

use super::Containerd;
use crate::{ContainerRuntime, RuntimeError};

/// What was removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PurgeSummary {
    /// The number of pods, with their containers.
    pub pods: usize,
    /// The number of images.
    pub images: usize,
}

impl Containerd {
    /// Kills all pods in this client's namespace and removes them, the images and the namespace. Other namespaces are
    /// untouched.
    ///
    /// # Errors
    /// Returns the [`RuntimeError`]. It is safe to retry.
    pub fn purge(&self) -> BoxFuture<'_, Result<PurgeSummary, RuntimeError>> {
        // Boxed, so that it is compiled in this crate (ADR 112).
        Box::pin(async move {
            self.remove_test_containers().await?;

            let mut summary = PurgeSummary::default();
            for sandbox in self.sandboxes().await? {
                self.remove_sandbox(&sandbox.id).await?;
                summary.pods += 1;
            }
            self.collect_leaks().await?;

            summary.images = self.delete_all_images().await?;

            // Only an empty namespace can be deleted.
            for id in self.lease_ids().await? {
                self.delete_lease(&id, false).await?;
            }
            self.collect_garbage().await?;

            let name = self.shared.config.namespace.clone();
            match NamespacesClient::new(self.channel()).delete(self.request(DeleteNamespaceRequest { name })).await {
                Err(status) if status.code() != Code::NotFound => Err(self.call_error("delete the namespace")(status)),
                _ => Ok(summary),
            }
        })
    }

    /// Deletes every image in the namespace, and returns how many there were.
    async fn delete_all_images(&self) -> Result<usize, RuntimeError> {
        let mut client = ImagesClient::new(self.channel());
        let request = self.request(ListImagesRequest { filters: Vec::new() });
        let images = client.list(request).await.map_err(self.call_error("list images"))?.into_inner().images;

        let count = images.len();
        for image in images {
            // The garbage is collected once, after all deletions.
            let request = self.request(DeleteImageRequest { name: image.name, sync: false, target: None });
            if let Err(status) = client.delete(request).await
                && status.code() != Code::NotFound
            {
                return Err(self.call_error("remove an image")(status));
            }
        }

        Ok(count)
    }
}
