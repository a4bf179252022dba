//! ServiceAccount: gives a new pod its ServiceAccount, API token volume and image pull secrets.

use api::kinds::pod::MIRROR;
use api::kinds::read::{items, text};
use api::kinds::service_account::SERVICE_ACCOUNT;
use api::status::{GroupResource, Status};
use api::{meta, names};
use api_json::{Value, json};
use store::View;

use super::pod::{Guards, forbidden, push, read};
use crate::status::ApiError;

pub mod default_account;
pub(crate) mod mountable_secrets;

/// Mount path of the ServiceAccount token in containers.
const TOKEN_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// Name prefix of the token volume.
const TOKEN_VOLUME: &str = "kube-api-access-";

/// Token lifetime in seconds. Upstream uses this odd value for compatibility with clients that predate projected
/// tokens.
const TOKEN_SECONDS: i64 = 3607;

pub(super) fn service_account(view: &View, pod: &mut Value) -> Guards {
    if meta::annotation(pod, MIRROR).is_some() {
        return check_mirror_pod(pod).map(|()| Vec::new());
    }
    if text(pod, "/spec/serviceAccountName").is_empty() {
        pod["spec"]["serviceAccountName"] = "default".into();
    }
    let (namespace, name) = (meta::namespace(pod), text(pod, "/spec/serviceAccountName").to_owned());
    let Some((account, guard)) = read(view, &SERVICE_ACCOUNT, namespace, &name) else {
        let missing = Status::not_found(GroupResource::new("", "serviceaccount"), &name).message;
        return Err(forbidden(pod, &format!("error looking up service account {namespace}/{name}: {missing}")));
    };
    pod["spec"]["serviceAccount"] = name.into();
    if mounts_token(pod, &account) {
        mount_token(pod);
    }
    let secrets = items(&account, "/imagePullSecrets");
    if items(pod, "/spec/imagePullSecrets").is_empty() && !secrets.is_empty() {
        pod["spec"]["imagePullSecrets"] = secrets.iter().map(|one| json!({ "name": text(one, "/name") })).collect();
    }
    mountable_secrets::check(&account, pod, mountable_secrets::NEW).map_err(|why| forbidden(pod, &why))?;
    Ok(vec![guard])
}

/// Checks that added ephemeral containers reference only mountable secrets.
///
/// # Errors
/// 403 if they do not.
pub(crate) fn check_ephemeral_containers(view: &View, pod: &Value) -> Result<(), ApiError> {
    let account = read(view, &SERVICE_ACCOUNT, meta::namespace(pod), text(pod, "/spec/serviceAccountName"));
    let Some((account, _)) = account else { return Ok(()) };
    mountable_secrets::check(&account, pod, mountable_secrets::EPHEMERAL).map_err(|why| forbidden(pod, &why))
}

/// Checks that a mirror pod references no ServiceAccount, secret or token.
fn check_mirror_pod(pod: &Value) -> Result<(), ApiError> {
    if !text(pod, "/spec/serviceAccountName").is_empty() {
        return Err(forbidden(pod, "a mirror pod may not reference service accounts"));
    }
    if auth::node::refers_to_secrets(pod) {
        return Err(forbidden(pod, "a mirror pod may not reference secrets"));
    }
    let sources = |volume: &Value| items(volume, "/projected/sources").to_vec();
    let mut volumes = items(pod, "/spec/volumes").iter();
    if volumes.any(|volume| sources(volume).iter().any(|source| source.get("serviceAccountToken").is_some())) {
        return Err(forbidden(pod, "a mirror pod may not use ServiceAccountToken volume projections"));
    }
    Ok(())
}

/// The pod's setting takes precedence over the ServiceAccount's. The default is `true`.
fn mounts_token(pod: &Value, account: &Value) -> bool {
    let bool_at = |object: &Value, pointer: &str| object.pointer(pointer).and_then(Value::as_bool);
    let field = "automountServiceAccountToken";
    bool_at(pod, &format!("/spec/{field}")).or_else(|| bool_at(account, &format!("/{field}"))).unwrap_or(true)
}

fn mount_token(pod: &mut Value) {
    let present = |volume: &&Value| text(volume, "/name").starts_with(TOKEN_VOLUME);
    let known = items(pod, "/spec/volumes").iter().find(present).map(|volume| text(volume, "/name").to_owned());
    let has = known.is_some();
    let name = known.unwrap_or_else(|| names::generate(TOKEN_VOLUME, rand::random()));
    let mut mounted = false;
    for list in ["initContainers", "containers"] {
        let containers = pod.pointer_mut(&format!("/spec/{list}")).and_then(Value::as_array_mut);
        for container in containers.into_iter().flatten().filter(|container| container.is_object()) {
            if items(container, "/volumeMounts").iter().all(|mount| text(mount, "/mountPath") != TOKEN_PATH) {
                let mount = json!({ "mountPath": TOKEN_PATH, "name": name, "readOnly": true });
                push(container, "volumeMounts", mount);
                mounted = true;
            }
        }
    }
    if mounted && !has {
        push(&mut pod["spec"], "volumes", token_volume(&name));
    }
}

fn token_volume(name: &str) -> Value {
    let namespace = json!({ "apiVersion": "v1", "fieldPath": "metadata.namespace" });
    json!({
        "name": name,
        "projected": {
            "defaultMode": 0o644,
            "sources": [
                { "serviceAccountToken": { "expirationSeconds": TOKEN_SECONDS, "path": "token" } },
                { "configMap": { "items": [{ "key": "ca.crt", "path": "ca.crt" }], "name": "kube-root-ca.crt" } },
                { "downwardAPI": { "items": [{ "fieldRef": namespace, "path": "namespace" }] } },
            ],
        },
    })
}
