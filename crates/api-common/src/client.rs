//! The interface for in-process clients of the API server.

use api::kinds::Kind;
use api::user::User;
use api_json::Value;
use async_trait::async_trait;

use crate::ApiError;
/// The format of a patch.
pub use crate::request::BodyType as PatchType;
use crate::request::{ChangeStream, Items};

/// Sends requests to the API server in this process. They are authorized and admitted like HTTP requests.
#[async_trait]
pub trait LocalClient: Send + Sync {
    /// Returns a client that acts as `user`, with `agent` as its field manager.
    fn as_user(&self, user: User, agent: &str) -> Box<dyn LocalClient>;

    /// Reads one object.
    async fn get(&self, kind: &Kind, namespace: &str, name: &str) -> Result<Value, ApiError>;

    /// Lists a collection. `parameters` are URL query parameters.
    async fn list(&self, kind: &Kind, namespace: &str, parameters: &[(&str, &str)]) -> Result<Items, ApiError>;

    /// Watches a collection. `parameters` are URL query parameters.
    async fn watch(
        &self,
        kind: &Kind,
        namespace: &str,
        parameters: &[(&str, &str)],
    ) -> Result<Box<dyn ChangeStream>, ApiError>;

    /// Creates an object.
    async fn create(&self, kind: &Kind, namespace: &str, object: &Value) -> Result<Value, ApiError>;

    /// Posts to the subresource `part`.
    async fn create_part(
        &self,
        kind: &Kind,
        namespace: &str,
        name: &str,
        part: &str,
        body: &Value,
    ) -> Result<Value, ApiError>;

    /// Replaces an object, or its subresource if `part` is not empty.
    async fn update(&self, kind: &Kind, part: &str, object: &Value) -> Result<Value, ApiError>;

    /// Patches an object, or its subresource if `part` is not empty.
    async fn patch(
        &self,
        kind: &Kind,
        namespace: &str,
        name: &str,
        part: &str,
        patch: &Value,
        patch_type: PatchType,
    ) -> Result<Value, ApiError>;

    /// Deletes an object. `options` is a `DeleteOptions` object or null.
    async fn delete(&self, kind: &Kind, namespace: &str, name: &str, options: &Value) -> Result<Value, ApiError>;
}
