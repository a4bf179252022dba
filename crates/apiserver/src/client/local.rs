//! Implements [`LocalClient`], through which crates that do not depend on the API server use a [`Client`].

use api::kinds::Kind;
use api_common::ApiError;
use api_common::client::{LocalClient, PatchType};
use api_common::request::{ChangeStream, Items};
use api_json::Value;
use async_trait::async_trait;
use auth::User;

use super::Client;

#[async_trait]
impl LocalClient for Client {
    fn as_user(&self, user: User, agent: &str) -> Box<dyn LocalClient> {
        Box::new(self.as_user(user, agent))
    }

    async fn get(&self, kind: &Kind, namespace: &str, name: &str) -> Result<Value, ApiError> {
        Client::get(self, kind, namespace, name).await
    }

    async fn list(&self, kind: &Kind, namespace: &str, parameters: &[(&str, &str)]) -> Result<Items, ApiError> {
        Client::list(self, kind, namespace, parameters).await
    }

    async fn watch(
        &self,
        kind: &Kind,
        namespace: &str,
        parameters: &[(&str, &str)],
    ) -> Result<Box<dyn ChangeStream>, ApiError> {
        Client::watch(self, kind, namespace, parameters).await
    }

    async fn create(&self, kind: &Kind, namespace: &str, object: &Value) -> Result<Value, ApiError> {
        Client::create(self, kind, namespace, object).await
    }

    async fn create_part(
        &self,
        kind: &Kind,
        namespace: &str,
        name: &str,
        part: &str,
        body: &Value,
    ) -> Result<Value, ApiError> {
        Client::create_subresource(self, kind, namespace, name, part, body).await
    }

    async fn update(&self, kind: &Kind, subresource: &str, object: &Value) -> Result<Value, ApiError> {
        Client::update(self, kind, subresource, object).await
    }

    async fn patch(
        &self,
        kind: &Kind,
        namespace: &str,
        name: &str,
        part: &str,
        patch: &Value,
        patch_type: PatchType,
    ) -> Result<Value, ApiError> {
        Client::patch(self, kind, namespace, name, part, patch, patch_type).await
    }

    async fn delete(&self, kind: &Kind, namespace: &str, name: &str, options: &Value) -> Result<Value, ApiError> {
        Client::delete(self, kind, namespace, name, options).await
    }
}
