//! Helpers that the admission plugins for pods share.

use api::kinds::Kind;
use api::kinds::node::NODE;
use api::kinds::pod::POD;
use api::kinds::read::text;
use api::meta;
use api_json::{Value, json};
use store::{Guard, View};

use crate::object;
use crate::status::ApiError;

pub(super) type Guards = Result<Vec<Guard>, ApiError>;

pub(super) fn forbidden(pod: &Value, why: &str) -> ApiError {
    ApiError::forbidden(&POD, meta::name(pod), why)
}

/// Returns an object and a precondition that it stays unchanged.
pub(super) fn read(view: &View, kind: &'static Kind, namespace: &str, name: &str) -> Option<(Value, Guard)> {
    let key = object::key(kind, namespace, name);
    let record = view.get(&key)?;
    Some((object::decode_and_cache(record), Guard::Unchanged(key, record.modified)))
}

/// Returns the node that a pod is bound to, or `None` if it is unscheduled.
///
/// # Errors
/// 403 if the node does not exist.
pub(super) fn node_of(view: &View, pod: &Value) -> Result<Option<Value>, ApiError> {
    match text(pod, "/spec/nodeName") {
        "" => Ok(None),
        name => match read(view, &NODE, "", name) {
            Some((node, _)) => Ok(Some(node)),
            None => Err(forbidden(pod, &format!("node {name:?} not found"))),
        },
    }
}

pub(super) fn push(object: &mut Value, list: &str, item: Value) {
    match object.get_mut(list).and_then(Value::as_array_mut) {
        Some(items) => items.push(item),
        None => object[list] = json!([item]),
    }
}
