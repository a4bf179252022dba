//! Authorizes the parts of a ResourceClaim's status separately, so that a driver cannot allocate devices or report on
//! the devices of another driver.
//!
//! Changing the allocation or its consumers needs `resourceclaims/binding`. Changing a device's status needs
//! `resourceclaims/driver` for the driver's name, with the verb `arbitrary-node:update`, or `associated-node:update` for
//! a pod on the claim's node.

use std::collections::BTreeSet;

use api::field::{Errors, Path};
use api_views::ResourceClaim;
use auth::user::split_service_account;
use auth::{Attributes, User};

use super::Context;
use crate::status::ApiError;

/// The user attribute that names the node of a ServiceAccount token's pod.
const NODE_NAME: &str = "authentication.kubernetes.io/node-name";

/// Checks that the user may make each change to the status.
///
/// # Errors
/// 422 with one cause for each missing permission.
pub(super) fn authorize(cx: &Context<'_>, old: &ResourceClaim, new: &ResourceClaim) -> Result<(), ApiError> {
    let mut errors = Errors::new();
    authorize_binding(cx, old, new, &mut errors);
    authorize_drivers(cx, old, new, &mut errors);
    if errors.is_empty() {
        return Ok(());
    }

    let kind = &cx.request.target.kind;
    Err(ApiError::invalid(kind.group(), kind.kind(), new.metadata().name(), &errors))
}

fn authorize_binding(cx: &Context<'_>, old: &ResourceClaim, new: &ResourceClaim, errors: &mut Errors) {
    let verb = cx.request.verb.as_str();
    let binds = old.status().allocation() != new.status().allocation()
        || old.status().reserved_for() != new.status().reserved_for();

    if binds && let Some(why) = denial(cx, verb, "binding", "", "") {
        let needs = format!("resource=\"resourceclaims/binding\", verb=\"{verb}\" permission: {why}");
        errors.forbidden(
            &Path::new("status").child("allocation"),
            format!("changing status.allocation or status.reservedFor requires {needs}"),
        );
    }
}

fn authorize_drivers(cx: &Context<'_>, old: &ResourceClaim, new: &ResourceClaim, errors: &mut Errors) {
    let verb = cx.request.verb.as_str();
    let mut verbs = Vec::new();
    if is_on_allocated_node(&cx.request.user, new) {
        verbs.push(format!("associated-node:{verb}"));
    }
    verbs.push(format!("arbitrary-node:{verb}"));

    for driver in changed_drivers(old, new) {
        // This is `None` as soon as one of the verbs is allowed.
        let denials: Option<Vec<_>> =
            verbs.iter().map(|verb| denial(cx, verb, "driver", new.metadata().namespace(), driver)).collect();
        let Some(denials) = denials else { continue };

        let needs =
            format!("resource=\"resourceclaims/driver\", verb=\"[{}]\" permission: {}", verbs.join(" "), denials[0]);
        errors.forbidden(&Path::new("status").child("devices"), format!("changing status.devices requires {needs}"));
    }
}

/// Returns the error message if the user lacks a permission on a subresource of ResourceClaims.
fn denial(cx: &Context<'_>, verb: &str, subresource: &str, namespace: &str, name: &str) -> Option<String> {
    let kind = &cx.request.target.kind;
    let claims = Attributes::resource(&cx.request.user, verb, kind.group(), kind.plural(), namespace, name);
    let attributes = Attributes { version: kind.version(), subresource, ..claims };
    if cx.shared.authorizers.authorize(&attributes).is_allowed() {
        return None;
    }

    Some(ApiError::forbidden(kind, name, attributes.forbidden()).to_string())
}

/// Returns the drivers whose entries in `status.devices` change. Deallocation removes all entries without permission.
fn changed_drivers<'a>(old: &'a ResourceClaim, new: &'a ResourceClaim) -> BTreeSet<&'a str> {
    if new.status().allocation().is_null() {
        return BTreeSet::new();
    }

    let before = old.status().devices();
    let after = new.status().devices();
    let removed = before.iter().filter(|device| !after.contains(device));
    let added = after.iter().filter(|device| !before.contains(device));
    removed.chain(added).map(|device| device.driver()).collect()
}

/// Returns whether the user is a pod on the only node that the claim's allocation selects.
fn is_on_allocated_node(user: &User, claim: &ResourceClaim) -> bool {
    let Some([node]) = user.extra.get(NODE_NAME).map(Vec::as_slice) else { return false };
    let [term] = claim.status().allocation().node_selector().node_selector_terms() else { return false };
    let [field] = term.match_fields() else { return false };

    split_service_account(&user.name).is_some()
        && term.match_expressions().is_empty()
        && field.key() == "metadata.name"
        && field.operator() == "In"
        && field.values() == [node.as_str()]
}
