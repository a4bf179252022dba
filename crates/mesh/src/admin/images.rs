//! The server side of `mesh image`: imports, lists and removes images through the container runtime.

use std::path::Path;

use actors::Node;
use admin_protocol::Image;
use anyhow::{Result, anyhow, bail};
use api_json::Value;
use container_runtime::ContainerRuntime;

/// Imports the images in an archive and returns them.
pub(super) async fn import(node: &Node, archive: &Path) -> Result<Value> {
    let images = container_runtime(node)?.import(archive).await?;
    for image in &images {
        node.pulled.record_import(&image.reference, &image.digest)?;
    }
    to_json(images)
}

/// Lists all images on this node.
pub(super) async fn list(node: &Node) -> Result<Value> {
    to_json(container_runtime(node)?.images().await?)
}

/// Removes an image and returns its fully qualified reference.
pub(super) async fn remove(node: &Node, reference: &str) -> Result<Value> {
    let runtime = container_runtime(node)?;
    let Some(image) = runtime.image(reference).await? else {
        bail!("image {reference:?} not found on node {}: run `mesh image list` to see its images", node.local.name)
    };

    runtime.remove_image(&image.reference).await?;
    Ok(image.reference.into())
}

fn to_json(images: Vec<container_runtime::Image>) -> Result<Value> {
    let images: Vec<Image> = images.into_iter().map(describe).collect();
    Ok(api_json::to_value(images)?)
}

fn container_runtime(node: &Node) -> Result<&dyn ContainerRuntime> {
    let missing = || anyhow!("node {} has no images because it was started with --no-pods", node.local.name);
    node.runtime.as_deref().ok_or_else(missing)
}

fn describe(image: container_runtime::Image) -> Image {
    Image { reference: image.reference, digest: image.digest, size_bytes: image.size }
}
