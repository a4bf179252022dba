//! Changes an object, or makes it where there is none: apply, and PUT of some kinds. Main function: [`answer`].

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

/// What is made of either.
pub(super) struct Ways<C, M> {
    /// Of the object that is there; served form.
    pub(super) change: C,
    /// Of nothing, under this uid; prepared.
    pub(super) make: M,
    /// Who owns which field after a change.
    pub(super) changed: update::Own,
    /// Who owns which field of a new one.
    pub(super) made: create::Own,
}

/// Does one or the other.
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
    // A part of what is not there is never made.
    let may_create = |rules: &Rules| match target.sub {
        Some(_) => Ok(()),
        None => rules.may(&request.user, Verb::Create, target, &request.query),
    };
    if shared.storage.read(Freshness::Any).await?.get(&key).is_none() {
        // Asked before it is decided, since a right that was granted a moment ago may have to be waited for.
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
