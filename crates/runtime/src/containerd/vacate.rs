//! Removes everything that Mesh has in containerd, for a machine that leaves the cluster.

use containerd_client::services::v1::{
    DeleteImageRequest, DeleteNamespaceRequest, DeleteRequest, ListImagesRequest, ListRequest,
    images_client::ImagesClient, leases_client::LeasesClient, namespaces_client::NamespacesClient,
};
use tonic::Code;

use super::Containerd;
use crate::{ContainerRuntime, RuntimeError};

/// What was removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Vacated {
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
    pub async fn vacate(&self) -> Result<Vacated, RuntimeError> {
        let mut vacated = Vacated::default();
        for sandbox in self.sandboxes().await? {
            self.remove_sandbox(&sandbox.id).await?;
            vacated.pods += 1;
        }
        let request = self.request(ListImagesRequest { filters: Vec::new() });
        let images = ImagesClient::new(self.channel()).list(request).await.map_err(self.refused("list images"))?;
        for image in images.into_inner().images {
            let delete = DeleteImageRequest { name: image.name, sync: false, target: None };
            match ImagesClient::new(self.channel()).delete(self.request(delete)).await {
                Err(status) if status.code() != Code::NotFound => return Err(self.refused("remove an image")(status)),
                _ => vacated.images += 1,
            }
        }
        self.collect_garbage().await?;
        let name = self.shared.config.namespace.clone();
        match NamespacesClient::new(self.channel()).delete(self.request(DeleteNamespaceRequest { name })).await {
            Err(status) if status.code() != Code::NotFound => Err(self.refused("delete the namespace")(status)),
            _ => Ok(vacated),
        }
    }

    /// Deletes all leases and waits for garbage collection, because only an empty namespace can be deleted.
    async fn collect_garbage(&self) -> Result<(), RuntimeError> {
        self.lease().await?;
        let request = self.request(ListRequest { filters: Vec::new() });
        let listed = LeasesClient::new(self.channel()).list(request).await.map_err(self.refused("list leases"))?;
        for lease in listed.into_inner().leases {
            let request = self.request_that_waits(DeleteRequest { id: lease.id, sync: true });
            LeasesClient::new(self.channel()).delete(request).await.map_err(self.refused("delete a lease"))?;
        }
        Ok(())
    }
}
