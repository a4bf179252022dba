//! Authorizes the parts of a ResourceClaim's status separately, so that a driver cannot allocate devices or report on
//! the devices of another driver.
//!
//! Changing the allocation or its consumers needs `resourceclaims/binding`. Changing a device's status needs
//! `resourceclaims/driver` for the driver's name, with the verb `arbitrary-node:update`, or `associated-node:update` for
//! a pod on the claim's node.

use std::collections::BTreeSet;

use api::field::{Errors, Path};
use api::kinds::read::{items, text};
use api::meta;
use api_json::Value;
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
pub(super) fn authorize(cx: &Context<'_>, old: &Value, new: &Value) -> Result<(), ApiError> {
    let (user, kind, verb) = (&*cx.request.user, cx.request.target.kind, cx.request.verb.as_str());
    let denial = |verb: &str, subresource: &str, namespace: &str, name: &str| {
        let claims = Attributes::resource(user, verb, kind.group, kind.plural, namespace, name);
        let attributes = Attributes { version: kind.version, subresource, ..claims };
        let is_allowed = cx.shared.authorizers.authorize(&attributes).is_allowed();
        (!is_allowed).then(|| ApiError::forbidden(kind, name, attributes.forbidden()).to_string())
    };
    let (mut errors, status) = (Errors::new(), Path::new("status"));
    let binds = old.pointer("/status/allocation") != new.pointer("/status/allocation")
        || items(old, "/status/reservedFor") != items(new, "/status/reservedFor");
    if binds && let Some(why) = denial(verb, "binding", "", "") {
        let needs = format!("resource=\"resourceclaims/binding\", verb=\"{verb}\" permission: {why}");
        errors.forbidden(
            &status.child("allocation"),
            format!("changing status.allocation or status.reservedFor requires {needs}"),
        );
    }
    let scopes =
        if is_on_allocated_node(user, new) { &["associated-node", "arbitrary-node"][..] } else { &["arbitrary-node"] };
    let verbs: Vec<String> = scopes.iter().map(|scope| format!("{scope}:{verb}")).collect();
    for driver in changed_drivers(old, new) {
        let denials: Option<Vec<_>> =
            verbs.iter().map(|verb| denial(verb, "driver", meta::namespace(new), driver)).collect();
        if let Some(denials) = denials {
            let needs = format!(
                "resource=\"resourceclaims/driver\", verb=\"[{}]\" permission: {}",
                verbs.join(" "),
                denials[0]
            );
            errors.forbidden(&status.child("devices"), format!("changing status.devices requires {needs}"));
        }
    }
    match errors.is_empty() {
        true => Ok(()),
        false => Err(ApiError::invalid(kind.group, kind.kind, meta::name(new), &errors)),
    }
}

/// Returns the drivers whose entries in `status.devices` change. Deallocation removes all entries without permission.
fn changed_drivers<'a>(old: &'a Value, new: &'a Value) -> BTreeSet<&'a str> {
    if new.pointer("/status/allocation").is_none() {
        return BTreeSet::new();
    }
    let (before, after) = (items(old, "/status/devices"), items(new, "/status/devices"));
    let removed = before.iter().filter(|device| !after.contains(device));
    let added = after.iter().filter(|device| !before.contains(device));
    removed.chain(added).map(|device| text(device, "/driver")).collect()
}

/// Returns whether the user is a pod on the only node that the claim's allocation selects.
fn is_on_allocated_node(user: &User, claim: &Value) -> bool {
    let Some([node]) = user.extra.get(NODE_NAME).map(Vec::as_slice) else { return false };
    let [term] = items(claim, "/status/allocation/nodeSelector/nodeSelectorTerms") else { return false };
    let ([field], []) = (items(term, "/matchFields"), items(term, "/matchExpressions")) else { return false };
    split_service_account(&user.name).is_some()
        && (text(field, "/key"), text(field, "/operator")) == ("metadata.name", "In")
        && items(field, "/values") == [node.as_str()]
}
