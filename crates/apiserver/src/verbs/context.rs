//! The context of a create or update, which all steps of the write share.

use std::sync::Arc;

use api::kinds::Kind;
use api_json::Value;

use super::commit::{self, Decision};
use super::managed_fields;
use crate::admission::webhooks::DynamicAdmission;
use crate::request::options::WriteOptions;
use crate::request::{BodyType, Reply, Request};
use crate::state::ServerState;
use crate::status::ApiError;

/// A request that creates or updates an object.
#[derive(Clone, Copy)]
pub(super) struct WriteContext<'a> {
    pub(super) shared: &'a Arc<ServerState>,
    pub(super) request: &'a Request,
    pub(super) options: &'a WriteOptions,
}

impl<'a> WriteContext<'a> {
    /// Returns the kind that is written, in the requested version.
    pub(super) fn kind(self) -> &'a Kind {
        &self.request.target.kind
    }

    /// Records the writer as the manager of the fields that differ from `old`. Both objects are in served form.
    pub(super) fn record_ownership(self, old: Option<&Value>, new: &mut Value) -> Result<(), ApiError> {
        // An apply has recorded its ownership while it merged the configuration.
        if self.request.body_type == BodyType::Apply {
            return Ok(());
        }
        managed_fields::record(self.request, self.options, old, new)
    }

    /// Runs the write loop, with admission webhooks and policies, for the object called `name`.
    pub(super) async fn commit(self, name: &str, decision: impl Decision) -> Result<Reply, ApiError> {
        let contended = || ApiError::contended(self.kind(), name);
        let admission = DynamicAdmission::new(self.request, false, self.options.dry_run);
        commit::run(self.shared, self.options.commit_options(), contended, Some(admission), decision).await
    }
}
