//! The interface to the store of pushed images.

use std::io;

use api_json::Value;
use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;

use crate::status::ApiError;

/// The API group of pushed images in RBAC rules.
pub const GROUP: &str = "mesh.dev";

/// The resource of pushed images in RBAC rules.
pub const RESOURCE: &str = "images";

/// The resource of the nodes' own images in RBAC rules. Its verb `import` can replace the image of any pod.
pub const NODE_RESOURCE: &str = "nodeimages";

/// A request to point a name at uploaded manifests.
#[derive(Debug)]
pub struct Tag<'a> {
    /// The image's namespace.
    pub namespace: &'a str,
    /// The image's `<repository>:<tag>`, not yet validated.
    pub name: &'a str,
    /// The name of the requesting user.
    pub user: &'a str,
    /// The error to return if the name already refers to another image.
    pub may_replace: Result<(), ApiError>,
    /// The manifests, as JSON.
    pub body: Bytes,
}

/// Stores pushed images. The API server has already authorized each request.
#[async_trait]
pub trait ImageBackend: Send + Sync + std::fmt::Debug {
    /// Lists the images of a namespace.
    async fn list(&self, namespace: &str) -> Result<Value, ApiError>;

    /// Returns the blobs in `body` that the cluster lacks.
    async fn missing(&self, namespace: &str, body: Bytes) -> Result<Value, ApiError>;

    /// Verifies and stores a blob.
    async fn upload(
        &self,
        digest: &str,
        size: u64,
        content: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<(), ApiError>;

    /// Sets a name, and returns the image.
    async fn tag(&self, tag: Tag<'_>) -> Result<Value, ApiError>;

    /// Puts the image whose manifests are in `body` on every node, under a `reference` that is not yet validated.
    async fn load(&self, reference: &str, user: &str, body: Bytes) -> Result<Value, ApiError>;

    /// Removes a name.
    async fn delete(&self, namespace: &str, name: &str) -> Result<(), ApiError>;
}
