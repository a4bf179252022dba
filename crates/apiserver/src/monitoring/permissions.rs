//! Decides which logs, events and metrics a user may read: those of the namespaces in which the user may read the live
//! equivalent.

use std::collections::{BTreeMap, BTreeSet};

use ::monitoring_logs::Creation;
use api::kinds::namespace::NAMESPACE;
use api::meta;
use auth::user::ANONYMOUS;
use auth::{Attributes, Authorizer};
use futures::future::{self, BoxFuture};
use futures::{FutureExt, StreamExt};
use jiff::Timestamp;
use store::{Event, Freshness, Scope, View};

use super::MonitoringRequest;
use crate::request::User;
use crate::state::ServerState;
use crate::status::ApiError;
use crate::{authorizer, object};

/// A permission: verb, API group, resource and subresource.
pub(crate) type Permission = [&'static str; 4];

/// The permission that `kubectl logs` needs.
pub(super) const LOGS: Permission = ["get", "", "pods", "log"];

/// The permission that `kubectl events` needs.
pub(super) const EVENTS: Permission = ["list", "", "events", ""];

/// The permission that `kubectl top pods` needs.
pub(super) const POD_METRICS: Permission = ["list", "metrics.k8s.io", "pods", ""];

/// The permission that `kubectl top nodes` needs.
pub(super) const NODE_METRICS: Permission = ["list", "metrics.k8s.io", "nodes", ""];

/// The permission that `kubectl get pods` needs.
pub(super) const PODS: Permission = ["list", "", "pods", ""];

/// The permission that `kubectl get nodes` needs.
pub(super) const NODES: Permission = ["list", "", "nodes", ""];

/// The permission to search the audit log. No default role except `cluster-admin` has it.
pub(super) const AUDIT: Permission = ["list", "audit.k8s.io", "events", ""];

/// The records that a user may read.
#[derive(Clone, Debug, Default)]
pub(super) struct Readable {
    /// `None` means all namespaces.
    pub(super) namespaces: Option<BTreeSet<String>>,
    /// When each namespace was created, unless the permission is cluster-wide. A RoleBinding gives no access to the
    /// records of an earlier namespace with the same name.
    pub(super) created: BTreeMap<String, Creation>,
}

impl Readable {
    /// Only these namespaces, each since its creation.
    pub(super) fn only(view: &View, mut namespaces: BTreeSet<String>) -> Self {
        let creation = |name: &String| {
            let record = view.get(&object::key(&NAMESPACE, "", name))?;
            let time: Timestamp = meta::text(&object::decode(record), "creationTimestamp").parse().ok()?;
            Some((name.clone(), Creation { time, revision: record.created.0 }))
        };

        let created: BTreeMap<String, Creation> = namespaces.iter().filter_map(creation).collect();
        namespaces.retain(|name| created.contains_key(name));
        Self { namespaces: Some(namespaces), created }
    }

    /// A log or event query that is restricted to these records.
    pub(super) fn into_query(self) -> ::monitoring_logs::LogQuery {
        ::monitoring_logs::LogQuery {
            namespaces: self.namespaces,
            created: self.created,
            ..::monitoring_logs::LogQuery::default()
        }
    }
}

/// Checks that the user has at least one of the permissions, cluster-wide or in some namespace. It needs nothing from
/// the request's parameters, so it runs before the body is read.
///
/// # Errors
/// 403 that names the first permission.
pub(crate) async fn require_any(shared: &ServerState, user: &User, permissions: &[Permission]) -> Result<(), ApiError> {
    let has_any = async || {
        let view = shared.storage.read(Freshness::Any).await?;
        let check = |authorizer: &dyn Authorizer| {
            permissions.iter().any(|permission| is_cluster_wide(authorizer, user, *permission))
                || permissions.iter().any(|permission| allowed(authorizer, &view, user, *permission).next().is_some())
        };
        Ok::<_, ApiError>(authorizer::decide(shared, check).await)
    };

    if has_any().await? {
        return Ok(());
    }

    let first = permissions.first().ok_or_else(ApiError::no_such_path)?;
    // Before this denies, it waits for the authorizer to catch up, so a binding that was just created counts below.
    let Err(denied) = authorizer::request(shared, &within(user, *first, "")).await else { return Ok(()) };
    if has_any().await? { Ok(()) } else { Err(denied) }
}

/// The records that a permission gives access to, in the `named` namespaces or, if there are none, in all.
///
/// # Errors
/// 403 if the user lacks the permission in a named namespace, or has it nowhere.
pub(super) async fn namespaces(
    req: &MonitoringRequest<'_>,
    permission: Permission,
    named: BTreeSet<String>,
) -> Result<Readable, ApiError> {
    let shared = req.shared;
    let user = &*req.user;

    if !named.is_empty() {
        for namespace in &named {
            authorizer::request(shared, &within(user, permission, namespace)).await?;
        }
        // A cluster-wide permission also covers the records of earlier namespaces with these names.
        if authorizer::decide(shared, |authorizer| is_cluster_wide(authorizer, user, permission)).await {
            return Ok(Readable { namespaces: Some(named), created: BTreeMap::new() });
        }
        return Ok(Readable::only(&shared.storage.read(Freshness::Any).await?, named));
    }

    let Err(denied) = authorizer::request(shared, &within(user, permission, "")).await else {
        return Ok(Readable::default());
    };

    let view = shared.storage.read(Freshness::Any).await?;
    let names: BTreeSet<String> =
        authorizer::decide(shared, |authorizer| allowed(authorizer, &view, user, permission).collect()).await;
    if names.is_empty() { Err(denied) } else { Ok(Readable::only(&view, names)) }
}

/// The last line of a stream that [`any_deleted`] ended.
pub(super) const STREAM_ENDED: &str =
    "the stream ended because a namespace was deleted or changes were missed: start it again";

/// A future that resolves when one of these namespaces is deleted, or when that can no longer be ruled out. A stream must
/// end then, or it would show its reader the records of the next namespace with that name.
pub(super) async fn any_deleted(
    req: &MonitoringRequest<'_>,
    created: &BTreeMap<String, Creation>,
) -> Result<BoxFuture<'static, ()>, ApiError> {
    if created.is_empty() {
        return Ok(future::pending().boxed());
    }

    let view = req.shared.storage.read(Freshness::Any).await?;
    let is_current = |(name, creation): (&String, &Creation)| {
        view.get(&object::key(&NAMESPACE, "", name)).is_some_and(|record| record.created.0 == creation.revision)
    };
    if !created.iter().all(is_current) {
        return Ok(future::ready(()).boxed());
    }

    let scope = Scope { prefix: object::prefix(&NAMESPACE, ""), index: None };
    let mut changes = req.shared.storage.watch(scope, view.revision())?;
    let created = created.clone();
    Ok(Box::pin(async move {
        let deletes =
            |event: &Event| event.new.is_none() && created.contains_key(object::name_of(&event.subject().key));
        while let Some(Ok(batch)) = changes.next().await {
            if batch.iter().any(|event| deletes(event)) {
                return;
            }
        }
    }))
}

/// Whether the user has the permission in all namespaces.
pub(super) fn is_cluster_wide(authorizer: &dyn Authorizer, user: &User, permission: Permission) -> bool {
    authorizer.authorize(&within(user, permission, "")).is_allowed()
}

/// The namespaces in which the user has the permission. There are none for anonymous users, who must not be able to
/// make the server scan every namespace.
pub(super) fn allowed<'a>(
    authorizer: &'a dyn Authorizer,
    view: &'a View,
    user: &'a User,
    permission: Permission,
) -> impl Iterator<Item = String> + 'a {
    static PREFIX: std::sync::LazyLock<store::Key> = std::sync::LazyLock::new(|| object::prefix(&NAMESPACE, ""));
    let records = view.range(&PREFIX, None).take_while(move |_| user.name != ANONYMOUS);
    let names = records.map(|record| object::name_of(&record.key));
    names.filter(move |name| authorizer.authorize(&within(user, permission, name)).is_allowed()).map(str::to_owned)
}

/// The authorization request for a permission in a namespace, or cluster-wide if the name is empty.
pub(super) fn within<'a>(
    user: &'a User,
    [verb, group, resource, subresource]: Permission,
    namespace: &'a str,
) -> Attributes<'a> {
    Attributes { subresource, ..Attributes::resource(user, verb, group, resource, namespace, "") }
}
