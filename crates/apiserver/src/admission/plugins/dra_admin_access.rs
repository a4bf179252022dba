//! Restricts admin access to devices to claims in namespaces that are labeled for it.
//!
//! See <https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/#admin-access>.

use api::field::{Errors, Path};
use api::kinds::Kind;
use api::kinds::namespace::NAMESPACE;
use api::kinds::resource_claim::{RESOURCE_CLAIM, RESOURCE_CLAIM_TEMPLATE};
use api::meta;
use api_json::Value;
use api_views::{ResourceClaim, ResourceClaimTemplate};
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
    let claim_spec = if kind.is(&RESOURCE_CLAIM) {
        ResourceClaim::of(object).spec()
    } else if kind.is(&RESOURCE_CLAIM_TEMPLATE) {
        ResourceClaimTemplate::of(object).spec().spec()
    } else {
        return Ok(());
    };

    let requests = claim_spec.devices().requests();
    let Some(index) = requests.iter().position(|request| request.exactly().admin_access()) else { return Ok(()) };

    let spec = Path::new("spec");
    let devices = spec.child("devices");
    check_namespace(view, kind, object, &devices.child("requests").index(index).child("adminAccess"))
}

/// Checks that a ResourceClaim may be allocated with admin access.
///
/// # Errors
/// 422 if the namespace does not allow it.
pub(super) fn allocation(view: &View, old: &ResourceClaim, new: &ResourceClaim) -> Result<(), ApiError> {
    let granted = |claim: &ResourceClaim| {
        claim.status().allocation().devices().results().iter().position(|result| result.admin_access())
    };
    if granted(old).is_some() {
        return Ok(());
    }
    let Some(index) = granted(new) else { return Ok(()) };

    let status = Path::new("status");
    let allocation = status.child("allocation");
    let devices = allocation.child("devices");
    check_namespace(view, &RESOURCE_CLAIM, new.as_value(), &devices.child("results").index(index).child("adminAccess"))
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
    Err(ApiError::invalid(kind.group(), kind.kind(), meta::name(object), &errors))
}
