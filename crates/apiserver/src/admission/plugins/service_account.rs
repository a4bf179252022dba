//! ServiceAccount: gives a new pod its ServiceAccount, API token volume and image pull secrets.

use api::kinds::pod::MIRROR;
use api::kinds::service_account::SERVICE_ACCOUNT;
use api::status::{GroupResource, Status};
use api::{meta, names};
use api_json::{Value, json};
use api_views::{Container, Pod, ServiceAccount};
use auth::token::extension::POD_TOKEN_SECONDS;
use store::View;

use super::pod::{Guards, forbidden, push, read};
use crate::status::ApiError;

pub mod default_account;
pub(crate) mod mountable_secrets;

/// Mount path of the ServiceAccount token in containers.
const TOKEN_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// Name prefix of the token volume.
const TOKEN_VOLUME: &str = "kube-api-access-";

/// Sets a new pod's ServiceAccount, and adds that account's token volume and image pull secrets.
pub(super) fn service_account(view: &View, pod: &mut Pod) -> Guards {
    if meta::annotation(pod.as_value(), MIRROR).is_some() {
        return check_mirror_pod(pod).map(|()| Vec::new());
    }

    if pod.spec().service_account_name().is_empty() {
        pod.spec_mut().set_service_account_name("default");
    }
    let namespace = pod.metadata().namespace();
    let name = pod.spec().service_account_name().to_owned();
    let Some((account, guard)) = read(view, &SERVICE_ACCOUNT, namespace, &name) else {
        let missing = Status::not_found(GroupResource::new("", "serviceaccount"), &name).message;
        return Err(forbidden(pod, &format!("error looking up service account {namespace}/{name}: {missing}")));
    };

    // This field is the deprecated alias of `serviceAccountName`.
    pod.spec_mut().set_service_account(name);
    if mounts_token(pod, &account) {
        mount_token(pod);
    }

    let secrets = account.image_pull_secrets();
    if pod.spec().image_pull_secrets().is_empty() && !secrets.is_empty() {
        let references: Value = secrets.iter().map(|secret| json!({ "name": secret.name() })).collect();
        pod.spec_mut().set_image_pull_secrets(references);
    }

    mountable_secrets::check_new_pod(&account, pod).map_err(|error| forbidden(pod, &error.to_string()))?;
    Ok(vec![guard])
}

/// Checks that added ephemeral containers reference only mountable secrets.
///
/// # Errors
/// 403 if they do not.
pub(crate) fn check_ephemeral_containers(view: &View, pod: &Pod) -> Result<(), ApiError> {
    let account = read(view, &SERVICE_ACCOUNT, pod.metadata().namespace(), pod.spec().service_account_name());
    let Some((account, _)) = account else { return Ok(()) };
    mountable_secrets::check_ephemeral_containers(&account, pod).map_err(|error| forbidden(pod, &error.to_string()))
}

/// Checks that a mirror pod references no ServiceAccount, secret or token.
fn check_mirror_pod(pod: &Pod) -> Result<(), ApiError> {
    if !pod.spec().service_account_name().is_empty() {
        return Err(forbidden(pod, "a mirror pod may not reference service accounts"));
    }
    if auth::node::refers_to_secrets(pod.as_value()) {
        return Err(forbidden(pod, "a mirror pod may not reference secrets"));
    }

    let mut sources = pod.spec().volumes().iter().flat_map(|volume| volume.projected().sources());
    if sources.any(|source| source.service_account_token_opt().is_some()) {
        return Err(forbidden(pod, "a mirror pod may not use ServiceAccountToken volume projections"));
    }
    Ok(())
}

/// The pod's setting takes precedence over the ServiceAccount's. The default is `true`.
fn mounts_token(pod: &Pod, account: &ServiceAccount) -> bool {
    pod.spec().automount_service_account_token_opt().or(account.automount_service_account_token_opt()).unwrap_or(true)
}

/// Mounts the token in the pod's containers, and adds its volume if the pod has none and a container needs it.
fn mount_token(pod: &mut Pod) {
    let spec = pod.spec_mut();
    let existing = spec.volumes().iter().find(|volume| volume.name().starts_with(TOKEN_VOLUME));
    let has_volume = existing.is_some();
    let name = match existing {
        Some(volume) => volume.name().to_owned(),
        None => names::generate(TOKEN_VOLUME, rand::random()),
    };

    let mut is_mounted = add_token_mounts(spec.init_containers_mut(), &name);
    is_mounted |= add_token_mounts(spec.containers_mut(), &name);
    if is_mounted && !has_volume {
        push(spec.as_value_mut(), "volumes", token_volume(&name));
    }
}

/// Mounts a volume in each container that has nothing at the token's path. Returns whether there was such a container.
fn add_token_mounts(containers: &mut [Container], volume_name: &str) -> bool {
    let mut is_mounted = false;
    // The pod has not been validated yet.
    for container in containers.iter_mut().filter(|container| container.as_value().is_object()) {
        if container.volume_mounts().iter().all(|mount| mount.mount_path() != TOKEN_PATH) {
            let mount = json!({ "mountPath": TOKEN_PATH, "name": volume_name, "readOnly": true });
            push(container.as_value_mut(), "volumeMounts", mount);
            is_mounted = true;
        }
    }
    is_mounted
}

fn token_volume(name: &str) -> Value {
    let namespace = json!({ "apiVersion": "v1", "fieldPath": "metadata.namespace" });
    json!({
        "name": name,
        "projected": {
            "defaultMode": 0o644,
            "sources": [
                { "serviceAccountToken": { "expirationSeconds": POD_TOKEN_SECONDS, "path": "token" } },
                { "configMap": { "items": [{ "key": "ca.crt", "path": "ca.crt" }], "name": "kube-root-ca.crt" } },
                { "downwardAPI": { "items": [{ "fieldRef": namespace, "path": "namespace" }] } },
            ],
        },
    })
}
