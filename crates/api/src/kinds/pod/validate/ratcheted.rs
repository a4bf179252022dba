//! Checks of a pod or pod template that stored ones may fail. See [`crate::kinds::Hooks::validate_ratcheted`].

use std::collections::BTreeSet;

use api_json::Value;

use super::{os, primitives, resources};
use crate::field::{Errors, Path};
use crate::kinds::pod::app_armor;
use crate::kinds::read::{entries, items, text};

const SECCOMP_OF_POD: &str = "seccomp.security.alpha.kubernetes.io/pod";
const SECCOMP_OF_CONTAINER: &str = "container.seccomp.security.alpha.kubernetes.io/";

/// Validates a pod.
pub(in crate::kinds::pod) fn pod(pod: &Value, errors: &mut Errors) {
    check(pod, &Path::new("metadata").child("annotations"), &Path::new("spec"), errors);
}

/// Validates a pod or a template, given the paths of its annotations and its spec.
pub(in crate::kinds::pod) fn check(pod: &Value, annotations: &Path<'_>, path: &Path<'_>, errors: &mut Errors) {
    let spec = &pod["spec"];
    hostname_override(spec, &path.child("hostnameOverride"), errors);
    resources::init_resize_policies(spec, &path.child("initContainers"), errors);
    os::check(spec, path, errors);
    profile_annotations(pod, annotations, errors);
}

fn hostname_override(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    const LENGTH_MAX: usize = 64;
    let Some(name) = spec["hostnameOverride"].as_str() else { return };

    for field in ["setHostnameAsFQDN", "hostNetwork"].into_iter().filter(|field| spec[field] == true) {
        errors.forbidden(path, format!("may not be specified when {field} is true"));
    }
    if name.len() > LENGTH_MAX {
        errors.too_long(path, LENGTH_MAX);
    }
    primitives::subdomain(name, path, errors);
}

/// Checks the deprecated seccomp and AppArmor annotations.
fn profile_annotations(pod: &Value, path: &Path<'_>, errors: &mut Errors) {
    let containers = os::CONTAINERS.iter().flat_map(|list| items(&pod["spec"][list], ""));
    let names: BTreeSet<&str> = containers.map(|container| text(container, "/name")).collect();

    for (key, value) in entries(pod, "/metadata/annotations") {
        let value = value.as_str().unwrap_or_default();
        if let Some(name) = key.strip_prefix(app_armor::ANNOTATION) {
            if !names.contains(name) {
                errors.invalid(&path.key(key), name, "container not found");
            }
            if !["", "runtime/default", "unconfined"].contains(&value) && !value.starts_with("localhost/") {
                errors.invalid(&path.key(key), value, format!("invalid AppArmor profile name: {value:?}"));
            }
        } else if key == SECCOMP_OF_POD || key.starts_with(SECCOMP_OF_CONTAINER) {
            match value.strip_prefix("localhost/") {
                Some(file) => primitives::descending(file, &path.child(key), errors),
                None if ["runtime/default", "docker/default", "unconfined"].contains(&value) => {}
                None => errors.invalid(&path.child(key), value, "must be a valid seccomp profile"),
            }
        }
    }
}
