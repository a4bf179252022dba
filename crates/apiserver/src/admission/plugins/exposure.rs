//! Keeps the load balancer and the ingress proxy from doing more for a tenant than the tenant could do (ADR 132).
//!
//! A write that adds a [claim](claims) marks its object as restricted, unless the author could already redirect the
//! cluster's traffic. Only such an author can remove the mark.

mod addresses;
mod claims;
pub(super) mod endpoints;
mod ports;
mod public;
mod service;

use std::borrow::Cow;

use api::meta;
use api_json::Value;
use api_views::{OwnerReference, Service};
use auth::Attributes;
use auth::exposure::{RESTRICTED, is_restricted};
use store::View;

use self::claims::{Claimant, GATEWAY_GROUP};
use super::Context;
use crate::object;
use crate::request::Request;
use crate::state::ServerState;
use crate::status::ApiError;

/// Sets the marks of an object that is about to be stored. It runs after mutating webhooks, so they cannot undo it.
///
/// # Errors
/// 403 if a tenant's Service would intercept traffic, and 422 if its label is invalid.
pub(crate) fn admit(
    shared: &ServerState,
    view: &View,
    request: &Request,
    old: Option<&Value>,
    new: &mut Cow<'_, Value>,
) -> Result<(), ApiError> {
    let Some(claimant) = Claimant::of(&request.target) else { return Ok(()) };
    let cx = Context { shared, view, request };
    if claimant == Claimant::Service {
        public::set_default(&cx, old, new)?;
    }

    let old_claims = old.map(|old| claimant.claims(view, old)).unwrap_or_default();
    let adds_claim = !claimant.claims(view, new).is_subset(&old_claims);
    let removes_mark = old.is_some_and(is_restricted) && !is_restricted(new);
    if !adds_claim && !removes_mark {
        return Ok(());
    }
    if may_redirect_traffic(&cx, meta::namespace(new)) && !belongs_to_restricted_gateway(view, new) {
        if claimant == Claimant::Service {
            ports::warn_about_ingress_port(&cx, old.map(Service::of), Service::of(new));
            ports::yield_taken_port(&cx, old, new);
        }
        return Ok(());
    }

    if adds_claim && claimant == Claimant::Service {
        service::restrict(&cx, old.map(Service::of), Service::of_mut(new.to_mut()))?;
    }
    new.to_mut()["metadata"]["annotations"][RESTRICTED] = "true".into();
    Ok(())
}

/// Returns whether the user has a permission that makes a restriction pointless.
fn may_redirect_traffic(cx: &Context<'_>, namespace: &str) -> bool {
    // In order: repoint the backend of any Ingress, give a Service any address, and implement Gateways.
    may_write(cx, "", "services", "")
        || may_write(cx, "", "services/status", namespace)
        || may_write(cx, GATEWAY_GROUP, "gatewayclasses/status", "")
}

/// Returns whether RBAC lets the user change a resource. An empty namespace means all namespaces.
fn may_write(cx: &Context<'_>, group: &str, resource: &str, namespace: &str) -> bool {
    let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
    ["update", "patch"].into_iter().any(|verb| {
        let attributes = Attributes::resource(&cx.request.user, verb, group, resource, namespace, "");
        cx.shared.authorizers.authorize(&Attributes { subresource, ..attributes }).is_allowed()
    })
}

/// A Gateway controller writes Services with its own authority, but the Gateway's author chooses their content.
fn belongs_to_restricted_gateway(view: &View, owned: &Value) -> bool {
    let owners = meta::owner_references(owned).iter().map(OwnerReference::of);
    let mut gateways =
        owners.filter(|owner| owner.kind() == "Gateway" && owner.api_version().starts_with(GATEWAY_GROUP));

    gateways.any(|owner| {
        let key = api::key::object(GATEWAY_GROUP, "gateways", meta::namespace(owned), owner.name());
        // A tenant could delete its Gateway just before the controller's write.
        view.get(&key).is_none_or(|record| is_restricted(&object::decode(record)))
    })
}
