//! Helpers that the admission plugins for pods share.

use api::kinds::Kind;
use api::kinds::node::NODE;
use api::kinds::persistent_volume::PERSISTENT_VOLUME;
use api::kinds::persistent_volume_claim::PERSISTENT_VOLUME_CLAIM;
use api::kinds::pod::POD;
use api_json::{Value, json};
use api_views::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use store::{Guard, View};

use crate::object;
use crate::status::ApiError;

pub(super) type Guards = Result<Vec<Guard>, ApiError>;

pub(super) fn forbidden(pod: &Pod, why: &str) -> ApiError {
    ApiError::forbidden(&POD, pod.metadata().name(), why)
}

/// Returns an object and a precondition that it stays unchanged.
pub(super) fn read<T: From<Value>>(view: &View, kind: &Kind, namespace: &str, name: &str) -> Option<(T, Guard)> {
    let key = object::key(kind, namespace, name);
    let record = view.get(&key)?;
    Some((object::decode_and_cache(record).into(), Guard::Unchanged(key, record.modified)))
}

/// Returns the node that a pod is bound to, or `None` if it is unscheduled.
///
/// # Errors
/// 403 if the node does not exist.
pub(super) fn node_of(view: &View, pod: &Pod) -> Result<Option<Node>, ApiError> {
    let name = pod.spec().node_name();
    if name.is_empty() {
        return Ok(None);
    }

    match read(view, &NODE, "", name) {
        Some((node, _)) => Ok(Some(node)),
        None => Err(forbidden(pod, &format!("node {name:?} not found"))),
    }
}

/// Returns the volume that a claim is bound to.
pub(super) fn bound_volume(view: &View, namespace: &str, claim_name: &str) -> Option<PersistentVolume> {
    let record = view.get(&object::key(&PERSISTENT_VOLUME_CLAIM, namespace, claim_name))?;
    let claim = PersistentVolumeClaim::from(object::decode(record));

    let record = view.get(&object::key(&PERSISTENT_VOLUME, "", claim.spec().volume_name()))?;
    Some(object::decode(record).into())
}

/// Appends an item to the field `list`, which may be absent.
pub(super) fn push(object: &mut Value, list: &str, item: Value) {
    match object.get_mut(list).and_then(Value::as_array_mut) {
        Some(items) => items.push(item),
        None => object[list] = json!([item]),
    }
}
