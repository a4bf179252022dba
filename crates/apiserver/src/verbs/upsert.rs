//! Updates an object, or creates it if it does not exist. Used by apply, and by PUT for some kinds.

use std::sync::Arc;

use api::kinds::pod::POD;
use api_json::Value;
use store::{Freshness, View};

use super::commit::{self, Mutation};
use super::{create, update};
use crate::admission::webhooks::DynamicAdmission;
use crate::admission::{self};
use crate::request::Body;
use crate::request::attributes::attributes;
use crate::request::options::WriteOptions;
use crate::request::route::Verb;
use crate::request::{Reply, Request};
use crate::state::ServerState;
use crate::status::ApiError;
use crate::{authorizer, object};

/// The callbacks for the update case and the create case.
pub(super) struct UpsertSteps<C, M> {
    /// Computes the new served form from the existing object.
    pub(super) change: C,
    /// Builds a prepared new object with the given UID.
    pub(super) make: M,
    /// Records field ownership after an update.
    pub(super) own_update: update::RecordOwnership,
    /// Records field ownership of a new object.
    pub(super) own_create: create::RecordOwnership,
}

/// Updates or creates the request's target.
pub(super) async fn handle<C, M>(
    shared: &Arc<ServerState>,
    request: &Request,
    options: &WriteOptions,
    steps: UpsertSteps<C, M>,
) -> Result<Reply, ApiError>
where
    C: Fn(&Value) -> Result<Value, ApiError> + Send + Sync,
    M: Fn(&str) -> Result<Value, ApiError> + Send + Sync,
{
    let target = &request.target;
    let key = object::key(target.kind, &target.namespace, &target.name);
    let contended = || ApiError::contended(target.kind, &target.name);
    let uid = uuid::Uuid::new_v4().to_string();

    let create = attributes(&request.user, Some(Verb::Create), target, &request.query);
    // Webhooks cannot be called while deciding, and a newly granted permission may require waiting for the index.
    // `authorized` is the decision on creating the object. It is `None` if the object exists, so that none is needed
    // yet.
    let authorized = match (target.sub, &request.body) {
        // A write to a subresource never creates the object.
        (Some(_), _) => Some(Ok(())),
        (None, _) if shared.storage.read(Freshness::Any).await?.get(&key).is_some() => None,
        (None, Body::Decoded(_)) => {
            Some(authorizer::enforce(&create, &authorizer::authorize_internal(shared, &create).await))
        }
        (None, Body::Encoded(_)) => Some(authorizer::request(shared, &create).await),
    };

    let has_webhooks = shared.access.authorization.get(shared).await.is_some();
    let may_create = || match &authorized {
        Some(result) => result.clone(),
        // The object was deleted after the check above. The client's retry is authorized in full.
        None if has_webhooks => Err(contended()),
        None => authorizer::enforce(&create, &shared.authorizers.authorize(&create)),
    };

    let decide = |view: &View, mutation: Mutation<'_>| match view.get(&key) {
        Some(record) => {
            update::decide(shared, view, (request, options), record, mutation, &steps.change, steps.own_update)
        }
        None => {
            may_create()?;
            // Upstream responds with 403 here, although a POST gets 405.
            if target.kind.hooks.custom.is_some() && shared.catalogs.current().is_terminating(target.kind) {
                let why = "create not allowed while custom resource definition is terminating";
                return Err(ApiError::forbidden(target.kind, &target.name, why));
            }

            let new = (steps.make)(&uid)?;
            create::complete_and_decide(shared, view, (request, options), new, mutation, steps.own_create)
        }
    };

    // The wait comes before the quota lock, which would hold up every other write in the namespace.
    let creates_pod = std::ptr::eq(target.kind, &POD) && target.sub.is_none() && matches!(authorized, Some(Ok(())));
    if creates_pod && let Ok(pod) = (steps.make)(&uid) {
        admission::plugins::service_account::default_account::await_default(shared, target.kind, &pod).await;
    }

    let _quota_lock =
        admission::plugins::resource_quota::lock_namespace(shared, target.kind, &target.namespace).await?;
    let admission_chain = Some(DynamicAdmission::new(request, false, options.dry_run));
    let reply =
        commit::run_with_admission(shared, options.commit_options(), contended, admission_chain, decide).await?;
    Ok(create::unversioned(target.kind, options, reply))
}
