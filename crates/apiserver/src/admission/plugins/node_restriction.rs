//! NodeRestriction: limits what a kubelet can modify, and which ServiceAccount tokens it can request.

use api::kinds::csi_driver::CSI_DRIVER;
use api::kinds::persistent_volume::PERSISTENT_VOLUME;
use api::kinds::persistent_volume_claim::PERSISTENT_VOLUME_CLAIM;
use api::kinds::pod::{POD, claim_name};
use api::kinds::read::{items, text};
use api::meta;
use api_json::Value;
use auth::Attributes;
use auth::node::{Operation, Write, audience, restrict};
use store::{Freshness, Guard, View};

use crate::request::Request;
use crate::state::ServerState;
use crate::status::ApiError;
use crate::{authorizer, object};

/// Applies NodeRestriction, which limits a kubelet beyond what RBAC allows nodes to do.
pub(crate) fn check_node_restriction(
    shared: &ServerState,
    request: &Request,
    new: Option<&Value>,
    old: Option<&Value>,
) -> Result<Vec<Guard>, ApiError> {
    let write = write(request, new, old);
    let checked = shared.authorizers.with_nodes(|index| restrict(&request.user, &write, index));
    // For a create, the name is only in the object.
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

/// Returns the CSIDrivers of a pod's volumes.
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

/// Admits a TokenRequest, which writes no object.
///
/// # Errors
/// 403 if a kubelet requests a token that none of its pods needs.
pub(crate) async fn token(shared: &ServerState, request: &Request, token_request: &Value) -> Result<(), ApiError> {
    let (user, write) = (&request.user, write(request, Some(token_request), None));
    let result =
        authorizer::check_with_retry(shared, user, |rules| rules.with_nodes(|index| restrict(user, &write, index)))
            .await;
    let forbidden = |why: String| ApiError::forbidden(request.target.kind, &request.target.name, why);
    result.map_err(|why| forbidden(why.0))?;
    if user.node_name().is_none() {
        return Ok(());
    }
    let view = shared.storage.read(Freshness::Linearizable).await?;
    let key = object::key(&POD, &request.target.namespace, text(token_request, "/spec/boundObjectRef/name"));
    // A missing pod is reported when the token is issued.
    let Some(record) = view.get(&key) else { return Ok(()) };
    let pod = object::decode(record);
    let unmounted =
        audience::unlisted_audience(token_request, &pod, &drivers_of(&view, &pod)).map_err(|why| forbidden(why.0))?;
    let Some(audience) = unmounted else { return Ok(()) };
    let (namespace, account) = (&request.target.namespace, &request.target.name);
    let attributes = Attributes::resource(user, audience::REQUEST_VERB, "", audience, namespace, account);
    let result = authorizer::check_with_retry(shared, user, |rules| {
        rules.authorize(&attributes).is_allowed().then_some(()).ok_or(())
    })
    .await;
    result.map_err(|()| forbidden(audience::denial_message(&user.name, audience)))
}
