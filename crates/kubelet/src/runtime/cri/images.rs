//! The CRI calls about images.

use std::collections::BTreeMap;

use k8s_cri::v1 as cri;
use tonic::Status;

use super::{Service, unavailable};

impl Service {
    pub(super) async fn list_images(&self) -> Result<cri::ListImagesResponse, Status> {
        let mut by_digest: BTreeMap<String, cri::Image> = BTreeMap::new();
        for image in self.runtime.images().await.map_err(unavailable)? {
            let untagged = cri::Image { id: image.digest.clone(), size: image.size, ..Default::default() };
            by_digest.entry(image.digest).or_insert(untagged).repo_tags.push(image.reference);
        }

        Ok(cri::ListImagesResponse { images: by_digest.into_values().collect() })
    }

    pub(super) async fn image_status(
        &self,
        request: cri::ImageStatusRequest,
    ) -> Result<cri::ImageStatusResponse, Status> {
        let name = request.image.unwrap_or_default().image;
        let images = self.list_images().await?.images;

        let image = images.into_iter().find(|image| image.id == name || image.repo_tags.contains(&name));
        Ok(cri::ImageStatusResponse { image, ..Default::default() })
    }
}

/// Reports no file systems. Clients call this to test the connection, so it must succeed.
pub(super) async fn file_systems(_: cri::ImageFsInfoRequest) -> Result<cri::ImageFsInfoResponse, Status> {
    Ok(cri::ImageFsInfoResponse::default())
}
