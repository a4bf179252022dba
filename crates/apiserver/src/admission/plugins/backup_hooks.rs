//! Requires `pods/exec` for a write that adds or changes a backup hook of an existing pod (ADR 118).
//!
//! New pods and pod templates are not checked, because their author already chooses the containers' commands.

use std::sync::Arc;

use api::kinds::pod::POD;
use api::meta;
use api_json::Value;
use auth::{Attributes, User, backup_hook};

use crate::authorizer;
use crate::request::Request;
use crate::state::ServerState;
use crate::status::ApiError;

/// A change to a pod's hooks that has not been authorized yet.
#[derive(Debug)]
pub struct HookChange {
    user: Arc<User>,
    namespace: String,
    pod: String,
    annotation: &'static str,
}

impl HookChange {
    /// Compares two versions of a pod. Returns `None` if the difference needs no further permission.
    pub(crate) fn between(request: &Request, old: &Value, new: &Value) -> Option<Self> {
        let annotation = backup_hook::change_needing_exec(old, new)?;
        Some(Self {
            user: Arc::clone(&request.user),
            namespace: meta::namespace(old).to_owned(),
            pod: meta::name(old).to_owned(),
            annotation,
        })
    }

    /// Calls the same authorizers as an exec into the pod, including webhooks.
    ///
    /// # Errors
    /// 403 if the user may not exec into the pod.
    pub(crate) async fn authorize(&self, shared: &ServerState) -> Result<(), ApiError> {
        let pod = Attributes::resource(&self.user, "create", POD.group(), POD.plural(), &self.namespace, &self.pod);
        let exec = Attributes { version: POD.version(), subresource: "exec", ..pod };

        let result = authorizer::authorize(shared, &exec).await;
        if result.is_allowed() {
            return Ok(());
        }

        let reason = format!(
            "changing the annotation {} needs the permission to exec into the pod: {}",
            self.annotation,
            result.message(&exec)
        );
        Err(ApiError::forbidden(&POD, &self.pod, reason))
    }
}
