//! Checks of a pod or pod template that stored ones may fail. See [`crate::kinds::Hooks::validate_ratcheted`].

use api_json::Value;
use api_views::PodSpec;

use super::{certificates, os, primitives, profiles, resources, scheduling};
use crate::field::{Errors, Path};
use crate::object_meta;

/// Validates a pod.
pub(in crate::kinds::pod) fn pod(pod: &Value, errors: &mut Errors) {
    check(pod, &Path::new("metadata").child("annotations"), &Path::new("spec"), errors);
}

/// Validates a pod or a template, given the paths of its annotations and its spec.
pub(in crate::kinds::pod) fn check(pod: &Value, annotations: &Path<'_>, path: &Path<'_>, errors: &mut Errors) {
    let spec = &pod["spec"];
    hostname_override(spec, &path.child("hostnameOverride"), errors);
    resources::init_resize_policies(spec, &path.child("initContainers"), errors);
    certificates::check(PodSpec::of(spec), &path.child("volumes"), errors);
    os::check(spec, path, errors);
    profiles::check(pod, annotations, errors);
    annotated_tolerations(pod, annotations, errors);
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

/// Checks the tolerations in an annotation that no component reads any more.
fn annotated_tolerations(pod: &Value, path: &Path<'_>, errors: &mut Errors) {
    const KEY: &str = "scheduler.alpha.kubernetes.io/tolerations";
    let tolerations = object_meta::list_in_annotation(pod, KEY, "io.k8s.api.core.v1.Toleration", path, errors);
    scheduling::tolerations(&tolerations, &path.child(KEY), errors);
}
