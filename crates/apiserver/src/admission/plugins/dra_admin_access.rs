//! Restricts admin access to devices to claims in namespaces that are labeled for it.
//!
//! See <https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/#admin-access>.

use api::field::{Errors, Path};
use api::kinds::Kind;
use api::kinds::namespace::NAMESPACE;
use api::kinds::read::items;
use api::kinds::resource_claim::{RESOURCE_CLAIM, RESOURCE_CLAIM_TEMPLATE};
use api::meta;
use api_json::Value;
use store::View;

use crate::object;
use crate::status::ApiError;

/// The namespace label that allows admin access.
const LABEL: &str = "resource.kubernetes.io/admin-access";

/// Checks that a new ResourceClaim or ResourceClaimTemplate may request admin access.
///
/// # Errors
/// 422 if the namespace does not allow it.
pub(super) fn admin_access(view: &View, kind: &Kind, object: &Value) -> Result<(), ApiError> {
    let requests = match kind {
        kind if std::ptr::eq(kind, &RESOURCE_CLAIM) => "/spec/devices/requests",
        kind if std::ptr::eq(kind, &RESOURCE_CLAIM_TEMPLATE) => "/spec/spec/devices/requests",
        _ => return Ok(()),
    };
    let requests_admin_access = |one: &Value| one.pointer("/exactly/adminAccess") == Some(&Value::Bool(true));
    let Some(index) = items(object, requests).iter().position(requests_admin_access) else { return Ok(()) };
    let spec = Path::new("spec");
    let devices = spec.child("devices");
    check_namespace(view, kind, object, &devices.child("requests").index(index).child("adminAccess"))
}

/// Checks that a ResourceClaim may be allocated with admin access.
///
/// # Errors
/// 422 if the namespace does not allow it.
pub(super) fn allocation(view: &View, old: &Value, new: &Value) -> Result<(), ApiError> {
    let granted = |claim: &Value| {
        items(claim, "/status/allocation/devices/results").iter().position(|result| result["adminAccess"] == true)
    };
    let (None, Some(index)) = (granted(old), granted(new)) else { return Ok(()) };
    let status = Path::new("status");
    let allocation = status.child("allocation");
    let devices = allocation.child("devices");
    check_namespace(view, &RESOURCE_CLAIM, new, &devices.child("results").index(index).child("adminAccess"))
}

fn check_namespace(view: &View, kind: &Kind, object: &Value, path: &Path<'_>) -> Result<(), ApiError> {
    let namespace = view.get(&object::key(&NAMESPACE, "", meta::namespace(object)));
    if namespace.is_some_and(|record| meta::label(&object::decode(record), LABEL) == Some("true")) {
        return Ok(());
    }
    let mut errors = Errors::new();
    errors.forbidden(
        path,
        format!("admin access to devices requires the `{LABEL}: true` label on the containing namespace"),
    );
    Err(ApiError::invalid(kind.group, kind.kind, meta::name(object), &errors))
}
