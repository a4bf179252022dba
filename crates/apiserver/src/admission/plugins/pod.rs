//! What a new pod is given by the cluster: its ServiceAccount with a token and pull secrets, its priority, how long it bears a
//! node that is gone. Main function: [`complete`]. Spec:
//! <https://kubernetes.io/docs/reference/access-authn-authz/admission-controllers/> (ServiceAccount, Priority,
//! PodTopologyLabels, DefaultTolerationSeconds, RuntimeClass, LimitRanger).

use api::{
    kinds::{Kind, pod::POD},
    meta,
};
use serde_json::{Value, json};
use store::{Guard, View};

use super::{
    default_toleration_seconds, limit_ranger::limit_ranges, pod_topology_labels::place, priority::priority,
    runtime_class::runtime_class, service_account::service_account,
};
use crate::{Config, object, status::ApiError};

pub(super) type Guards = Result<Vec<Guard>, ApiError>;

/// Completes a new pod that was defaulted, in place.
///
/// # Errors
/// 403 where it names what is not there, or claims what it may not.
pub(crate) fn complete(config: &Config, view: &View, pod: &mut Value) -> Guards {
    default_toleration_seconds::fill(config, view, pod);
    let mut guards = service_account(view, pod)?;
    guards.extend(priority(view, pod)?);
    guards.extend(limit_ranges(view, pod)?);
    place(view, pod);
    guards.extend(runtime_class(view, pod)?);
    Ok(guards)
}

pub(super) fn refused(pod: &Value, why: &str) -> ApiError {
    ApiError::forbidden(&POD, meta::name(pod), why)
}

/// What was read, and that it stays so.
pub(super) fn read(view: &View, kind: &'static Kind, namespace: &str, name: &str) -> Option<(Value, Guard)> {
    let key = object::key(kind, namespace, name);
    let record = view.get(&key)?;
    Some((object::decode(record), Guard::Unchanged(key, record.modified)))
}

pub(super) fn push(object: &mut Value, list: &str, item: Value) {
    match object.get_mut(list).and_then(Value::as_array_mut) {
        Some(items) => items.push(item),
        None => object[list] = json!([item]),
    }
}
