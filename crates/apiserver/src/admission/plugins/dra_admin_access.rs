//! Restricts admin access to devices to claims in namespaces that are labeled for it.
//!
//! See <https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/#admin-access>.

use api::field::{Errors, Path};
use api::kinds::Kind;
use api::kinds::namespace::NAMESPACE;
use api::kinds::read::items;
use api::kinds::resource_claim::{RESOURCE_CLAIM, RESOURCE_CLAIM_TEMPLATE};
use api::meta;
use serde_json::Value;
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
    let namespace = view.get(&object::key(&NAMESPACE, "", meta::namespace(object)));
    if namespace.is_some_and(|record| meta::label(&object::decode(record), LABEL) == Some("true")) {
        return Ok(());
    }
    let (mut errors, spec) = (Errors::new(), Path::new("spec"));
    let devices = spec.child("devices");
    let why = format!("admin access to devices requires the `{LABEL}: true` label on the containing namespace");
    errors.forbidden(&devices.child("requests").index(index).child("adminAccess"), why);
    Err(ApiError::invalid(kind.group, kind.kind, meta::name(object), &errors))
}
