//! Events of the control plane: written by whoever leads. Main type: [`Leader`].

use std::sync::Arc;

use api::kinds::event::CORE_EVENT;
use api::meta;
use apiserver::ApiError;
use apiserver::client::PatchType;
use async_trait::async_trait;
use auth::User;
use node_api::events::Sink;
use serde_json::Value;

use crate::context::Context;

/// Writes while this node leads, as a part of the control plane.
pub struct Leader {
    /// Of the node.
    pub context: Arc<Context>,
    /// As whom.
    pub user: User,
    /// Field manager of what it writes.
    pub manager: &'static str,
}

impl std::fmt::Debug for Leader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Leader({})", self.user.name)
    }
}

impl Leader {
    fn client(&self) -> Result<apiserver::Client, ApiError> {
        let serving = self.context.api.borrow().clone();
        let (Some(term), Some(serving)) = (self.context.leading(), serving) else {
            return Err(ApiError::unavailable("this node does not lead"));
        };
        Ok(serving.server.client().of(self.user.clone(), self.manager).fenced(term))
    }
}

#[async_trait]
impl Sink for Leader {
    async fn create(&self, event: &Value) -> Result<Value, ApiError> {
        self.client()?.create(&CORE_EVENT, meta::namespace(event), event).await
    }

    async fn patch(&self, namespace: &str, name: &str, patch: &Value) -> Result<Value, ApiError> {
        self.client()?.patch(&CORE_EVENT, namespace, name, "", patch, PatchType::MergePatch).await
    }
}
