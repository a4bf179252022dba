//! Finds the Secret or ConfigMap that a pod waits for. The pod's status does not name one that a volume needs.

use std::collections::BTreeSet;

use api::kinds::Kind;
use api::kinds::config_map::CONFIG_MAP;
use api::kinds::secret::SECRET;
use api_views::{KeyToPath, Pod};

use super::containers;
use super::context::Context;
use super::types::Cause;
use crate::resource_ext::ResourceExt;

/// An object, and the keys in it, without which a pod cannot start.
struct Reference<'a> {
    kind: &'static Kind,
    name: &'a str,
    keys: Vec<&'a str>,
}

/// Reports the first Secret, ConfigMap or key that a pod needs in order to start, and that does not exist.
pub(super) fn missing(context: &Context<'_>, pod: &Pod) -> Option<Cause> {
    // A running container does not notice that an object was deleted.
    let has_config_error =
        containers::statuses(pod).any(|status| status.state().waiting().reason() == "CreateContainerConfigError");
    if pod.status().phase() != "Pending" && !has_config_error {
        return None;
    }

    required(pod).into_iter().find_map(|Reference { kind, name, keys }| {
        let subject = format!("{} {}/{name}", kind.kind(), pod.namespace());
        let needed = match context.view.get(kind, pod.namespace(), name) {
            None => subject,
            Some(object) => {
                let is_absent = |key: &&str| object["data"][*key].is_null() && object["binaryData"][*key].is_null();
                format!("key {} of {subject}", keys.into_iter().find(is_absent)?)
            }
        };

        let message = format!("pod {} needs {needed}, which does not exist", pod.name());
        Some(super::types::pod_cause(pod, message).with_fix(format!("create {needed}, or correct the reference to it")))
    })
}

/// Returns the pod's references to Secrets and ConfigMaps that are not optional.
fn required<'a>(pod: &'a Pod) -> Vec<Reference<'a>> {
    let keys = |items: &'a [KeyToPath]| items.iter().map(KeyToPath::key).collect::<Vec<_>>();

    let mut references = Vec::new();
    let mut add = |kind: &'static Kind, name: &'a str, is_optional: bool, keys: Vec<&'a str>| {
        // An absent source reads as one with an empty name.
        if !name.is_empty() && !is_optional {
            references.push(Reference { kind, name, keys });
        }
    };

    // The kubelet prepares only the volumes that a container mounts.
    let mounts = containers::specs(pod).flat_map(|container| container.volume_mounts());
    let mounted: BTreeSet<&str> = mounts.map(|mount| mount.name()).collect();
    let volumes = pod.spec().volumes().iter().filter(|volume| mounted.contains(volume.name()));

    for volume in volumes.clone() {
        let secret = volume.secret();
        let map = volume.config_map();
        add(&SECRET, secret.secret_name(), secret.optional(), keys(secret.items()));
        add(&CONFIG_MAP, map.name(), map.optional(), keys(map.items()));
    }

    for source in volumes.flat_map(|volume| volume.projected().sources()) {
        let secret = source.secret();
        let map = source.config_map();
        add(&SECRET, secret.name(), secret.optional(), keys(secret.items()));
        add(&CONFIG_MAP, map.name(), map.optional(), keys(map.items()));
    }

    for source in containers::specs(pod).flat_map(|container| container.env_from()) {
        add(&SECRET, source.secret_ref().name(), source.secret_ref().optional(), Vec::new());
        add(&CONFIG_MAP, source.config_map_ref().name(), source.config_map_ref().optional(), Vec::new());
    }

    for variable in containers::specs(pod).flat_map(|container| container.env()) {
        let secret = variable.value_from().secret_key_ref();
        let map = variable.value_from().config_map_key_ref();
        add(&SECRET, secret.name(), secret.optional(), vec![secret.key()]);
        add(&CONFIG_MAP, map.name(), map.optional(), vec![map.key()]);
    }

    references
}
