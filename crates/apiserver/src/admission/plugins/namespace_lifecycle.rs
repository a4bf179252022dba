//! NamespaceLifecycle: rejects new objects in a missing or terminating namespace, and protects the system namespaces from deletion.

use api::kinds::Kind;
use api::kinds::namespace::NAMESPACE;
use api::meta;
use api::status::{Cause, Details, Status};
use api_json::Value;
use store::{Guard, View};

use crate::object;
use crate::status::{ApiError, resource};

/// Namespaces that cannot be deleted.
const UNDELETABLE_NAMESPACES: [&str; 3] = ["default", "kube-system", "kube-public"];

/// Checks that the namespace of a new object exists and is not terminating.
///
/// # Errors
/// 404 if the namespace does not exist, 403 if it is terminating.
pub fn check_namespace_active(view: &View, kind: &Kind, namespace: &str, name: &str) -> Result<Vec<Guard>, ApiError> {
    if !kind.namespaced() {
        return Ok(Vec::new());
    }

    let key = object::key(&NAMESPACE, "", namespace);
    let record = view.get(&key).ok_or_else(|| ApiError::not_found(&NAMESPACE, namespace))?;
    let phase = record.fields.iter().find(|(field, _)| &**field == "status.phase");
    if phase.is_some_and(|(_, phase)| &**phase == "Terminating") {
        return Err(terminating(kind, namespace, name));
    }

    Ok(vec![Guard::Unchanged(key, record.modified)])
}

fn terminating(kind: &Kind, namespace: &str, name: &str) -> ApiError {
    let why = format!("unable to create new content in namespace {namespace} because it is being terminated");
    let mut status = Status::forbidden(resource(kind), name, why);

    let cause = Cause {
        reason: "NamespaceTerminating".into(),
        message: format!("namespace {namespace} is being terminated"),
        field: "metadata.namespace".into(),
    };
    status.details = Some(Details { causes: vec![cause], ..status.details.unwrap_or_default() });
    status.into()
}

/// Rejects the deletion of a system namespace.
pub(super) fn check_delete(namespace: &Value) -> Result<(), ApiError> {
    let name = meta::name(namespace);
    if UNDELETABLE_NAMESPACES.contains(&name) {
        return Err(ApiError::forbidden(&NAMESPACE, name, "this namespace may not be deleted"));
    }
    Ok(())
}
