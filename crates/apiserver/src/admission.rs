//! Admission: rules that need more than the object itself. What was looked at becomes a guard of the write.
//! Spec: <https://kubernetes.io/docs/reference/access-authn-authz/admission-controllers/>
//! (NamespaceLifecycle, NodeRestriction, TaintNodesByCondition, DefaultIngressClass, DefaultStorageClass, StorageObjectInUseProtection,
//! PersistentVolumeClaimResize, PodSecurity; LimitRanger, ResourceQuota; the escalation check of RBAC objects).

use api::{
    kinds::{
        Kind,
        certificate_signing_request::CERTIFICATE_SIGNING_REQUEST,
        csi_driver::CSI_DRIVER,
        ingress::INGRESS,
        namespace::NAMESPACE,
        node::NODE,
        persistent_volume::PERSISTENT_VOLUME,
        persistent_volume_claim::PERSISTENT_VOLUME_CLAIM,
        pod::{POD, claim_name},
        priority_class::PRIORITY_CLASS,
        read::{items, text},
        volume_attributes_class::VOLUME_ATTRIBUTES_CLASS,
    },
    meta,
    status::{Cause, Details, Status},
};
use auth::{
    Attributes,
    node::{Operation, Write, audience, restrict},
};
use serde_json::Value;
use store::{Freshness, Guard, View};

use self::plugins::{
    certificates, default_ingress_class, dra_admin_access, pod, pod_security, storage, taint_nodes_by_condition,
};
use crate::{
    Config, authorizer, object,
    pipeline::Request,
    state::ServerState,
    status::{ApiError, resource},
};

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

/// Namespaces that cannot be deleted.
const IMMORTAL: [&str; 3] = ["default", "kube-system", "kube-public"];

/// The namespace of a new object must be there and stay.
///
/// # Errors
/// 404 where it is not there, 403 where it is being deleted.
pub fn namespace_open(view: &View, kind: &Kind, namespace: &str, name: &str) -> Result<Vec<Guard>, ApiError> {
    if !kind.namespaced {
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

/// May this be created?
///
/// # Errors
/// 403 where not.
pub fn create(shared: &ServerState, view: &View, request: &Request, object: &Value) -> Result<Vec<Guard>, ApiError> {
    authorizer::escalation(shared, request, object, None)?;
    if std::ptr::eq(request.target.kind, &PRIORITY_CLASS) {
        pod::only_default(view, object)?;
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
    authorizer::escalation(shared, request, new, Some(old))?;
    if std::ptr::eq(request.target.kind, &PRIORITY_CLASS) {
        pod::only_default(view, new)?;
    }
    if std::ptr::eq(request.target.kind, &CERTIFICATE_SIGNING_REQUEST) {
        certificates::update(shared, request, old, new)?;
    }
    let mut guards = restricted(shared, request, Some(new), Some(old))?;
    if std::ptr::eq(request.target.kind, &POD)
        && request.target.sub.is_some_and(|sub| sub.name == "ephemeralcontainers")
    {
        pod::extend(view, new)?;
    }
    if std::ptr::eq(request.target.kind, &POD) && request.target.sub.is_some_and(|sub| sub.name == "resize") {
        guards.extend(pod::resize(view, new)?);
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

/// What a kubelet may not touch although RBAC lets nodes do it.
fn restricted(
    shared: &ServerState,
    request: &Request,
    new: Option<&Value>,
    old: Option<&Value>,
) -> Result<Vec<Guard>, ApiError> {
    let write = write(request, new, old);
    let checked = shared.rules.with_nodes(|index| restrict(&request.user, &write, index));
    // A create has its name in the object only.
    let name = Some(write.name).filter(|name| !name.is_empty()).or(new.map(meta::name)).unwrap_or_default();
    checked.map(|()| Vec::new()).map_err(|why| ApiError::forbidden(request.target.kind, name, why))
}

fn write<'a>(request: &'a Request, new: Option<&'a Value>, old: Option<&'a Value>) -> Write<'a> {
    let target = &request.target;
    let operation = match (new, old) {
        (_, None) => Operation::Create,
        (Some(_), Some(_)) => Operation::Update,
        (None, Some(_)) => Operation::Delete,
    };
    Write {
        operation,
        group: target.kind.group,
        resource: target.kind.plural,
        subresource: target.sub.map_or("", |sub| sub.name),
        namespace: &target.namespace,
        name: &target.name,
        new,
        old,
    }
}

/// The CSIDrivers of a pod's volumes.
fn drivers_of(view: &View, pod: &Value) -> Vec<Value> {
    let found =
        |kind, namespace: &str, name: &str| Some(object::decode(view.get(&object::key(kind, namespace, name))?));
    let driver = |volume: &Value| {
        let own = text(volume, "/csi/driver");
        if !own.is_empty() {
            return Some(own.to_owned());
        }
        let claim = found(&PERSISTENT_VOLUME_CLAIM, meta::namespace(pod), &claim_name(pod, volume)?)?;
        let bound = found(&PERSISTENT_VOLUME, "", text(&claim, "/spec/volumeName"))?;
        Some(text(&bound, "/spec/csi/driver").to_owned())
    };
    let names = items(pod, "/spec/volumes").iter().filter_map(driver);
    names.filter_map(|name: String| found(&CSI_DRIVER, "", &name)).collect()
}

/// The check of a token request, which no object is written for.
///
/// # Errors
/// 403 where a kubelet asks for a token that none of its pods needs.
pub(crate) async fn token(shared: &ServerState, request: &Request, asked: &Value) -> Result<(), ApiError> {
    let (user, write) = (&request.user, write(request, Some(asked), None));
    let told = authorizer::ask(shared, user, |rules| rules.with_nodes(|index| restrict(user, &write, index))).await;
    let refused = |why: String| ApiError::forbidden(request.target.kind, &request.target.name, why);
    told.map_err(|why| refused(why.0))?;
    if user.node_name().is_none() {
        return Ok(());
    }
    let view = shared.storage.read(Freshness::Linearizable).await?;
    let key = object::key(&POD, &request.target.namespace, text(asked, "/spec/boundObjectRef/name"));
    // That there is no such pod is told where the token is made.
    let Some(record) = view.get(&key) else { return Ok(()) };
    let pod = object::decode(record);
    let unmounted = audience::unmounted(asked, &pod, &drivers_of(&view, &pod)).map_err(|why| refused(why.0))?;
    let Some(audience) = unmounted else { return Ok(()) };
    let (namespace, account) = (&request.target.namespace, &request.target.name);
    let right = Attributes::resource(user, audience::REQUEST, "", audience, namespace, account);
    let told = authorizer::ask(shared, user, |rules| rules.ask(&right).is_allowed().then_some(()).ok_or(())).await;
    told.map_err(|()| refused(audience::refusal(&user.name, audience)))
}
