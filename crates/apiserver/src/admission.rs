//! Admission: rules that need more than the object itself. What was looked at becomes a guard of the write.
//! Spec: <https://kubernetes.io/docs/reference/access-authn-authz/admission-controllers/>
//! (NamespaceLifecycle, NodeRestriction, TaintNodesByCondition, DefaultIngressClass, DefaultStorageClass, StorageObjectInUseProtection,
//! PersistentVolumeClaimResize, PodSecurity; LimitRanger, ResourceQuota; the escalation check of RBAC objects).

use api::{
    kinds::{
        Kind, certificate_signing_request::CERTIFICATE_SIGNING_REQUEST, ingress::INGRESS, namespace::NAMESPACE,
        node::NODE, persistent_volume::PERSISTENT_VOLUME, persistent_volume_claim::PERSISTENT_VOLUME_CLAIM, pod::POD,
        priority_class::PRIORITY_CLASS, volume_attributes_class::VOLUME_ATTRIBUTES_CLASS,
    },
    meta,
};
use serde_json::Value;
use store::{Guard, View};

use self::plugins::{
    certificates, default_ingress_class, dra_admin_access, limit_ranger, namespace_lifecycle::IMMORTAL,
    node_restriction::restricted, pod, pod_security, priority, rbac_escalation, service_account, storage,
    taint_nodes_by_condition,
};
use crate::{Config, request::Request, state::ServerState, status::ApiError};

pub(crate) mod matching;
pub mod plugins;
pub mod policies;
pub mod webhooks;

/// Completes a new object, served form and defaulted, from what other objects say; what was read becomes guards.
pub type Complete = fn(&Config, &View, &mut Value) -> Result<Vec<Guard>, ApiError>;

/// What completes new objects of a kind, if anything does.
#[must_use]
pub fn completion(kind: &Kind) -> Option<Complete> {
    let all: [(&Kind, Complete); 6] = [
        (&NODE, |_, view, object| taint_nodes_by_condition::complete(view, object)),
        (&POD, pod::complete),
        (&INGRESS, |_, view, object| default_ingress_class::complete(view, object)),
        (&PERSISTENT_VOLUME_CLAIM, |_, view, object| storage::complete_claim(view, object)),
        (&PERSISTENT_VOLUME, |_, view, object| storage::complete_volume(view, object)),
        (&VOLUME_ATTRIBUTES_CLASS, |_, view, object| storage::complete_attributes(view, object)),
    ];
    all.into_iter().find(|(known, _)| std::ptr::eq(*known, kind)).map(|(_, complete)| complete)
}

/// May this be created?
///
/// # Errors
/// 403 where not.
pub fn create(shared: &ServerState, view: &View, request: &Request, object: &Value) -> Result<Vec<Guard>, ApiError> {
    rbac_escalation::escalation(shared, request, object, None)?;
    if std::ptr::eq(request.target.kind, &PRIORITY_CLASS) {
        priority::only_default(view, object)?;
    }
    if std::ptr::eq(request.target.kind, &CERTIFICATE_SIGNING_REQUEST) {
        certificates::create(request, object)?;
    }
    dra_admin_access::admin_access(view, request.target.kind, object)?;
    let mut guards = restricted(shared, request, Some(object), None)?;
    pod_security::check(shared, view, request, object, None)?;
    if std::ptr::eq(request.target.kind, &PERSISTENT_VOLUME_CLAIM) {
        guards.extend(storage::keep_to_ranges(view, object)?);
    }
    Ok(guards)
}

/// May this be changed so?
///
/// # Errors
/// 403 where not.
pub fn update(
    shared: &ServerState,
    view: &View,
    request: &Request,
    old: &Value,
    new: &Value,
) -> Result<Vec<Guard>, ApiError> {
    rbac_escalation::escalation(shared, request, new, Some(old))?;
    if std::ptr::eq(request.target.kind, &PRIORITY_CLASS) {
        priority::only_default(view, new)?;
    }
    if std::ptr::eq(request.target.kind, &CERTIFICATE_SIGNING_REQUEST) {
        certificates::update(shared, request, old, new)?;
    }
    let mut guards = restricted(shared, request, Some(new), Some(old))?;
    if std::ptr::eq(request.target.kind, &POD)
        && request.target.sub.is_some_and(|sub| sub.name == "ephemeralcontainers")
    {
        service_account::extend(view, new)?;
    }
    if std::ptr::eq(request.target.kind, &POD) && request.target.sub.is_some_and(|sub| sub.name == "resize") {
        guards.extend(limit_ranger::resize(view, new)?);
    }
    pod_security::check(shared, view, request, new, Some(old))?;
    if std::ptr::eq(request.target.kind, &PERSISTENT_VOLUME_CLAIM) && request.target.sub.is_none() {
        guards.extend(storage::grow(view, old, new)?);
    }
    Ok(guards)
}

/// May this be deleted?
///
/// # Errors
/// 403 where not.
pub fn delete(shared: &ServerState, _view: &View, request: &Request, old: &Value) -> Result<Vec<Guard>, ApiError> {
    let kind = request.target.kind;
    let name = meta::name(old);
    if std::ptr::eq(kind, &NAMESPACE) && IMMORTAL.contains(&name) {
        return Err(ApiError::forbidden(kind, name, "this namespace may not be deleted"));
    }
    restricted(shared, request, None, Some(old))
}
