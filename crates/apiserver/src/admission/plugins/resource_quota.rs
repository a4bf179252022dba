//! The ResourceQuota admission plugin. Usage is charged in the same transaction as the write, so concurrent clients
//! cannot exceed a quota. See <https://kubernetes.io/docs/concepts/policy/resource-quotas/>.
//!
//! The quota controller releases usage by recalculating it after a deletion. Neither would count a write that was
//! prepared before a quota existed and committed afterwards. To prevent this, every new quota changes a per-namespace
//! flag, and every write that can be charged has a precondition on that flag.

use std::collections::hash_map::DefaultHasher;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use api::kinds::Kind;
use api::kinds::persistent_volume_claim::PERSISTENT_VOLUME_CLAIM;
use api::kinds::pod::POD;
use api::kinds::resource_quota::RESOURCE_QUOTA;
use api::kinds::service::SERVICE;
use api::{meta, quota};
use api_json::Value;
use api_views::{Pod, ResourceQuota};
use store::{Freshness, Guard, Key, Op, View};
use tokio::sync::OwnedMutexGuard;

use crate::object;
use crate::request::Request;
use crate::state::ServerState;
use crate::state::quota_locks::LOCK_COUNT;
use crate::status::ApiError;

/// Takes this node's quota lock for the namespace. Returns `None` if no quota there tracks `kind`.
///
/// # Errors
/// Fails if the store cannot be read.
pub(crate) async fn lock_namespace(
    shared: &ServerState,
    kind: &Kind,
    namespace: &str,
) -> Result<Option<OwnedMutexGuard<()>>, ApiError> {
    if !kind.namespaced() {
        return Ok(None);
    }

    let view = shared.storage.read(Freshness::Any).await?;
    let limited = view.range(&object::prefix(&RESOURCE_QUOTA, namespace), None).any(|record| {
        let limit = ResourceQuota::from(object::decode(record));
        limit.spec().hard().keys().any(|name| quota::tracks(kind, name))
    });
    drop(view);
    if !limited {
        return Ok(None);
    }

    let mut hasher = DefaultHasher::new();
    namespace.hash(&mut hasher);
    let shard = usize::try_from(hasher.finish() % (LOCK_COUNT as u64)).unwrap_or_default();
    Ok(Some(Arc::clone(&shared.quota_locks.0[shard]).lock_owned().await))
}

/// Returns whether an update can increase usage, which applies to Services, claims and pod resizes.
pub(crate) fn can_increase_usage(kind: &Kind, subresource: &str) -> bool {
    let is = |other: &Kind| kind.is(other);
    match subresource {
        "" => is(&SERVICE) || is(&PERSISTENT_VOLUME_CLAIM),
        // The status holds the resources allocated to the claim during an expansion.
        "status" => is(&PERSISTENT_VOLUME_CLAIM),
        subresource => subresource == "resize",
    }
}

/// Returns whether an update moves a pod from the `NotTerminating` scope to `Terminating`.
fn enters_scope(kind: &Kind, old: &Value, new: &Value) -> bool {
    let has_deadline = |pod: &Value| Pod::of(pod).spec().active_deadline_seconds_opt().is_some();
    kind.is(&POD) && !has_deadline(old) && has_deadline(new)
}

/// Looks up objects in a snapshot of the store.
struct Stored<'a>(&'a View);

impl quota::Lookup for Stored<'_> {
    fn get(&self, kind: &Kind, namespace: &str, name: &str) -> Option<Arc<Value>> {
        self.0.get(&object::key(kind, namespace, name)).map(|record| Arc::new(object::decode(record)))
    }

    fn list(&self, kind: &Kind, namespace: &str) -> Vec<Arc<Value>> {
        self.0.range(&object::prefix(kind, namespace), None).map(|record| Arc::new(object::decode(record))).collect()
    }
}

/// Returns the key of the flag that changes whenever the namespace gets a new quota.
fn flag_key(namespace: &str) -> Key {
    format!("quota/{namespace}").into()
}

/// Charges an object (in its served version) to the namespace's quotas. `old` is the previous object. Returns
/// preconditions on what was read and the operations that update usage.
///
/// # Errors
/// 403 if a quota would be exceeded.
pub fn charge(
    view: &View,
    request: &Request,
    kind: &Kind,
    old: Option<&Value>,
    new: &Value,
) -> Result<(Vec<Guard>, Vec<Op>), ApiError> {
    let namespace = meta::namespace(new);
    let subresource = request.target.sub.map_or("", |sub| sub.name);
    if !kind.namespaced()
        || old.is_some_and(|old| !can_increase_usage(kind, subresource) && !enters_scope(kind, old, new))
    {
        return Ok((Vec::new(), Vec::new()));
    }

    let flag_value = view.flag(&flag_key(namespace));
    let mut guards = vec![Guard::Flag(flag_key(namespace), flag_value.into())];
    let mut ops = Vec::new();
    if old.is_none() && kind.is(&RESOURCE_QUOTA) {
        ops.push(Op::SetFlag(flag_key(namespace), meta::uid(new).into()));
    }

    for record in view.range(&object::prefix(&RESOURCE_QUOTA, namespace), None) {
        let limit = object::decode(record);
        let forbidden = |why| ApiError::forbidden(kind, meta::name(new), why);
        if let Some(charged) = quota::charge(&Stored(view), &limit, kind, old, new, request.now).map_err(forbidden)? {
            guards.push(Guard::Unchanged(Arc::clone(&record.key), record.modified));
            ops.push(object::put(&RESOURCE_QUOTA, Arc::clone(&record.key), &charged));
        }
    }

    Ok((guards, ops))
}
