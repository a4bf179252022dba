//! Writes the control plane's Events from the leader.

use api::kinds::event::CORE_EVENT;
use api::meta;
use api_client::events::Sink;
use api_json::Value;
use apiserver::ApiError;
use apiserver::client::PatchType;
use async_trait::async_trait;
use auth::User;

use crate::handles::{LocalApi, Store};

/// An Event sink that writes as a control plane component while this node is the leader.
pub struct LeaderSink {
    /// Provides the leader's term, which fences the writes.
    pub store: Store,
    /// The server that receives the writes.
    pub api: LocalApi,
    /// The user that writes the Events.
    pub user: User,
    /// The field manager of the writes.
    pub manager: &'static str,
}

impl std::fmt::Debug for LeaderSink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Leader({})", self.user.name)
    }
}

impl LeaderSink {
    fn client(&self) -> Result<apiserver::Client, ApiError> {
        let serving = self.api.get();
        let (Some(term), Some(serving)) = (self.store.leading(), serving) else {
            return Err(ApiError::unavailable("this node is not the leader"));
        };

        Ok(serving.server.client().as_user(self.user.clone(), self.manager).fenced(term).without_replies())
    }
}

#[async_trait]
impl Sink for LeaderSink {
    async fn create(&self, event: &Value) -> Result<Value, ApiError> {
        self.client()?.create(&CORE_EVENT, meta::namespace(event), event).await
    }

    async fn patch(&self, namespace: &str, name: &str, patch: &Value) -> Result<Value, ApiError> {
        self.client()?.patch(&CORE_EVENT, namespace, name, "", patch, PatchType::MergePatch).await
    }
}
