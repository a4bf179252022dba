//! NodeRestriction: limits what a kubelet can modify, and which ServiceAccount tokens it can request.

use api::kinds::csi_driver::CSI_DRIVER;
use api::kinds::node::NODE;
use api::kinds::pod::{POD, claim_name};
use api::kinds::service_account::SERVICE_ACCOUNT;
use api::kinds::{Kind, signer_name};
use api::meta;
use api_json::Value;
use api_views::{Pod, PodCertificateRequest, TokenRequest, Volume};
use auth::Attributes;
use auth::node::pod_certificate::{self, Denial, Subjects};
use auth::node::{Operation, RestrictionError, Write, audience, restrict, restrict_submitted};
use store::{Freshness, Guard, View};

use super::Context;
use super::pod::bound_volume;
use crate::request::{Body, Request};
use crate::state::ServerState;
use crate::status::ApiError;
use crate::{authorizer, object};

/// Applies NodeRestriction, which limits a kubelet beyond what RBAC allows nodes to do.
pub(super) fn check(cx: &Context<'_>, new: Option<&Value>, old: Option<&Value>) -> Result<Vec<Guard>, ApiError> {
    let Context { shared, view, request } = *cx;

    // Only a new mirror pod names the UID of its Node.
    let creates_pod = request.target.kind.is(&POD) && old.is_none();
    let node_name = request.user.node_name().filter(|_| creates_pod);
    let node = node_name.and_then(|name| view.get(&object::key(&NODE, "", name))).map(|record| object::decode(record));

    let write = Write { node_uid: node.as_ref().map(meta::uid), ..describe_write(request, new, old) };
    let checked = shared.authorizers.with_nodes(|index| restrict(&request.user, &write, index));
    checked.map(|()| Vec::new()).map_err(|why| denial(request, new, why))
}

/// Allows a kubelet to request only the certificates that its own pods mount.
pub(super) fn check_pod_certificate(cx: &Context<'_>, new: &PodCertificateRequest) -> Result<(), ApiError> {
    let Context { shared, view, request } = *cx;
    let Some(node_name) = request.user.node_name() else { return Ok(()) };

    let spec = new.spec();
    let namespace = &request.target.namespace;
    let get = |kind: &Kind, namespace: &str, name: &str| {
        view.get(&object::key(kind, namespace, name)).map(|record| object::decode(record))
    };
    let node = get(&NODE, "", node_name);
    let pod = get(&POD, namespace, spec.pod_name());
    let account = get(&SERVICE_ACCOUNT, namespace, spec.service_account_name());

    let subjects = Subjects {
        node_name,
        node_uid: node.as_ref().map(meta::uid),
        pod: pod.as_ref().map(Pod::of),
        account_uid: account.as_ref().map(meta::uid),
    };
    let may_use_signer = || {
        let signer = signer_name::escape(spec.signer_name());
        let group = request.target.kind.group();
        let account = spec.service_account_name();
        let verb = pod_certificate::REQUEST_VERB;
        let attributes = Attributes::resource(&request.user, verb, group, &signer, namespace, account);
        shared.authorizers.authorize(&attributes).is_allowed()
    };

    match pod_certificate::check(new, &subjects) {
        Ok(()) => Ok(()),
        Err(Denial::SignerNotMounted { .. }) if may_use_signer() => Ok(()),
        Err(why) => Err(ApiError::forbidden(&request.target.kind, new.metadata().name(), why)),
    }
}

/// Rejects a client's request for a change that a kubelet may not make, even if the server would ignore it. `new` and
/// `old` are absent in a delete-collection.
///
/// # Errors
/// 403 if the request is denied.
pub(crate) fn check_submitted(request: &Request, new: Option<&Value>, old: Option<&Value>) -> Result<(), ApiError> {
    // A member's kubelet may leave out the parts of an object that it does not write.
    if matches!(request.body, Body::Decoded(_)) {
        return Ok(());
    }

    restrict_submitted(&request.user, &describe_write(request, new, old)).map_err(|why| denial(request, new, why))
}

fn denial(request: &Request, new: Option<&Value>, why: RestrictionError) -> ApiError {
    // For a create, the name is only in the object.
    let target = &request.target;
    let name = if target.name.is_empty() { new.map_or("", meta::name) } else { &target.name };
    ApiError::forbidden(&target.kind, name, why)
}

fn describe_write<'a>(request: &'a Request, new: Option<&'a Value>, old: Option<&'a Value>) -> Write<'a> {
    let target = &request.target;
    let operation = match (new, old) {
        (Some(_), None) => Operation::Create,
        (Some(_), Some(_)) => Operation::Update,
        (None, _) => Operation::Delete,
    };

    Write {
        operation,
        group: target.kind.group(),
        resource: target.kind.plural(),
        subresource: target.sub.map_or("", |sub| sub.name),
        namespace: &target.namespace,
        name: &target.name,
        new,
        old,
        node_uid: None,
    }
}

/// Returns the CSIDrivers of a pod's volumes.
fn drivers_of(view: &View, pod: &Pod) -> Vec<Value> {
    let names = pod.spec().volumes().iter().filter_map(|volume| driver_name(view, pod, volume));
    let records = names.filter_map(|name| view.get(&object::key(&CSI_DRIVER, "", &name)));
    records.map(|record| object::decode(record)).collect()
}

/// Returns the CSI driver of an inline volume, or of the PersistentVolume that the volume's claim is bound to.
fn driver_name(view: &View, pod: &Pod, volume: &Volume) -> Option<String> {
    let inline_driver = volume.csi().driver();
    if !inline_driver.is_empty() {
        return Some(inline_driver.to_owned());
    }

    let claim = claim_name(pod.as_value(), volume.as_value())?;
    let bound = bound_volume(view, pod.metadata().namespace(), &claim)?;
    Some(bound.spec().csi().driver().to_owned())
}

/// Admits a TokenRequest, which writes no object.
///
/// # Errors
/// 403 if a kubelet requests a token that none of its pods needs.
pub(crate) async fn token(shared: &ServerState, request: &Request, token_request: &Value) -> Result<(), ApiError> {
    let user = &request.user;
    let namespace = &request.target.namespace;
    let account = &request.target.name;
    let forbidden = |why: String| ApiError::forbidden(&request.target.kind, account, why);

    let write = describe_write(request, Some(token_request), None);
    let result =
        authorizer::check_with_retry(shared, user, |rules| rules.with_nodes(|index| restrict(user, &write, index)))
            .await;
    result.map_err(|why| forbidden(why.0))?;
    if user.node_name().is_none() {
        return Ok(());
    }

    let view = shared.storage.read(Freshness::Linearizable).await?;
    let key = object::key(&POD, namespace, TokenRequest::of(token_request).spec().bound_object_ref().name());
    // A missing pod is reported when the token is issued.
    let Some(record) = view.get(&key) else { return Ok(()) };
    let pod = object::decode(record);

    let drivers = drivers_of(&view, Pod::of(&pod));
    let unmounted = audience::unlisted_audience(token_request, &pod, &drivers).map_err(|why| forbidden(why.0))?;
    let Some(audience) = unmounted else { return Ok(()) };

    // An audience that the pod does not use needs an explicit permission.
    let attributes = Attributes::resource(user, audience::REQUEST_VERB, "", audience, namespace, account);
    let result = authorizer::check_with_retry(shared, user, |rules| {
        if rules.authorize(&attributes).is_allowed() { Ok(()) } else { Err(()) }
    })
    .await;
    result.map_err(|()| forbidden(audience::denial_message(&user.name, audience)))
}
