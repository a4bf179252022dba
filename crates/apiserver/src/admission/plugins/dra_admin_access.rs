//! Who may look into devices that others use: claims of namespaces whose label allows it. Main function: [`admin_access`].
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/#admin-access>.

use api::{
    field::{Errors, Path},
    kinds::{
        Kind,
        namespace::NAMESPACE,
        read::items,
        resource_claim::{RESOURCE_CLAIM, RESOURCE_CLAIM_TEMPLATE},
    },
    meta,
};
use serde_json::Value;
use store::View;

use crate::{object, status::ApiError};

/// Label of a namespace whose claims may ask for it.
const LABEL: &str = "resource.kubernetes.io/admin-access";

/// May a new claim, or a template of claims, ask for this?
///
/// # Errors
/// 422 where not.
pub(super) fn admin_access(view: &View, kind: &Kind, object: &Value) -> Result<(), ApiError> {
    let requests = match kind {
        kind if std::ptr::eq(kind, &RESOURCE_CLAIM) => "/spec/devices/requests",
        kind if std::ptr::eq(kind, &RESOURCE_CLAIM_TEMPLATE) => "/spec/spec/devices/requests",
        _ => return Ok(()),
    };
    let asks = |one: &Value| one.pointer("/exactly/adminAccess") == Some(&Value::Bool(true));
    let Some(index) = items(object, requests).iter().position(asks) else { return Ok(()) };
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
