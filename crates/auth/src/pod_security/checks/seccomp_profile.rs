//! Forbids disabling seccomp: by annotation before 1.19, and by field since.

use std::collections::BTreeSet;

use api::gotext::quote;
use api::meta;
use api_views::{Pod, SeccompProfile};

use super::helpers::{containers, containers_where, plural, quoted, setters};
use super::{Check, Violation};

pub(super) const ID: &str = "seccompProfile_baseline";

pub(super) const REASON: &str = "seccompProfile";

pub(super) const CHECK: Check = Check { id: ID, since: &[(0, by_annotations), (19, by_fields)], overrides: "" };

const OF_POD: &str = "seccomp.security.alpha.kubernetes.io/pod";

/// The annotation prefix. The container name follows it.
const OF_CONTAINER: &str = "container.seccomp.security.alpha.kubernetes.io/";

fn by_annotations(pod: &Pod) -> Option<Violation> {
    let is_allowed =
        |profile: &str| matches!(profile, "runtime/default" | "docker/default") || profile.starts_with("localhost/");
    let container_keys = containers(pod).map(|container| format!("{OF_CONTAINER}{}", container.name()));

    let mut forbidden = BTreeSet::new();
    for key in container_keys.chain([OF_POD.to_owned()]) {
        if let Some(profile) = meta::annotation(pod.as_value(), &key)
            && !is_allowed(profile)
        {
            forbidden.insert(format!("{key}={}", quote(profile)));
        }
    }
    if forbidden.is_empty() {
        return None;
    }

    let noun = plural("annotation", "annotations", forbidden.len());
    let detail = format!("forbidden {noun} {}", Vec::from_iter(forbidden).join(", "));
    Some(Violation { reason: REASON, detail })
}

/// Checks for fields that set an unconfined profile.
pub(super) fn by_fields(pod: &Pod) -> Option<Violation> {
    let pod_type = forbidden_type(pod.spec().security_context().seccomp_profile_opt());
    let mut types = BTreeSet::from_iter(pod_type);
    let offenders = containers_where(pod, |container| {
        let container_type = forbidden_type(container.security_context().seccomp_profile_opt());
        types.extend(container_type);
        container_type.is_some()
    });

    let setters = setters(pod_type.is_some(), &offenders)?;
    let detail = format!("{setters} must not set securityContext.seccompProfile.type to {}", quoted(types));
    Some(Violation { reason: REASON, detail })
}

fn forbidden_type(profile: Option<&SeccompProfile>) -> Option<&str> {
    match profile?.type_() {
        "Localhost" | "RuntimeDefault" => None,
        forbidden => Some(forbidden),
    }
}
