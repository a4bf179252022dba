//! Updates an object, or creates it if it does not exist. Used by apply, and by PUT for some kinds.

use std::sync::Arc;

use serde_json::Value;
use store::{Freshness, View};

use super::{commit, create, update};
use crate::{
    admission::{self, webhooks::Attention},
    authorizer, object,
    request::{Reply, Request, options::WriteOptions, route::Verb},
    state::{ServerState, rbac::Rules},
    status::ApiError,
};

/// The callbacks for the update case and the create case.
pub(super) struct Ways<C, M> {
    /// Computes the new served form from the existing object.
    pub(super) change: C,
    /// Builds a prepared new object with the given UID.
    pub(super) make: M,
    /// Records field ownership after an update.
    pub(super) changed: update::Own,
    /// Records field ownership of a new object.
    pub(super) made: create::Own,
}

/// Updates or creates the request's target.
pub(super) async fn answer<C, M>(
    shared: &Arc<ServerState>,
    request: &Request,
    options: &WriteOptions,
    ways: Ways<C, M>,
) -> Result<Reply, ApiError>
where
    C: Fn(&Value) -> Result<Value, ApiError> + Send + Sync,
    M: Fn(&str) -> Result<Value, ApiError> + Send + Sync,
{
    let target = &request.target;
    let key = object::key(target.kind, &target.namespace, &target.name);
    let contended = || ApiError::contended(target.kind, &target.name);
    let uid = uuid::Uuid::new_v4().to_string();
    // A write to a subresource never creates the object.
    let may_create = |rules: &Rules| match target.sub {
        Some(_) => Ok(()),
        None => rules.may(&request.user, Verb::Create, target, &request.query),
    };
    if shared.storage.read(Freshness::Any).await?.get(&key).is_none() {
        // Authorize before deciding, because a newly granted permission may require waiting for the index.
        authorizer::ask(shared, &request.user, may_create).await?;
    }
    let decide = |view: &View, attended: Option<&Value>| match view.get(&key) {
        Some(record) => {
            let old = request.served(record)?;
            let new = attended.map_or_else(|| (ways.change)(&old), |attended| Ok(attended.clone()))?;
            let new = update::finish(request, options, &old, new, ways.changed)?;
            update::step(shared, view, request, record, &old, new)
        }
        None => {
            may_create(&shared.rules)?;
            let new = attended.map_or_else(|| (ways.make)(&uid), |attended| Ok(attended.clone()))?;
            create::complete_and_decide(shared, view, request, options, new, ways.made)
        }
    };
    let _turn = admission::plugins::resource_quota::turn(shared, target.kind, &target.namespace).await?;
    let attention = Some(Attention::new(request, false, options.dry_run));
    let reply = commit::attended(shared, options.terms(), contended, attention, decide).await?;
    Ok(create::unversioned(target.kind, options, reply))
}
