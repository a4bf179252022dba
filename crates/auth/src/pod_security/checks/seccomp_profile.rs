//! Forbids disabling seccomp: by annotation before 1.19, and by field since.

use std::collections::BTreeSet;

use api::gotext::quote;
use api::kinds::read::text;
use api::meta;
use api_json::Value;

use super::helpers::{containers, given, names, plural, quoted, setters};
use super::{Check, Violation};

pub(super) const ID: &str = "seccompProfile_baseline";

pub(super) const REASON: &str = "seccompProfile";

pub(super) const CHECK: Check = Check { id: ID, since: &[(0, by_annotations), (19, by_fields)], overrides: "" };

const OF_POD: &str = "seccomp.security.alpha.kubernetes.io/pod";

/// The annotation prefix. The container name follows it.
const OF_CONTAINER: &str = "container.seccomp.security.alpha.kubernetes.io/";

fn by_annotations(pod: &Value) -> Option<Violation> {
    let allowed =
        |profile: &str| matches!(profile, "runtime/default" | "docker/default") || profile.starts_with("localhost/");
    let of_containers = containers(pod).map(|container| format!("{OF_CONTAINER}{}", text(container, "/name")));
    let bad = of_containers.chain([OF_POD.to_owned()]).filter_map(|key| {
        let profile = meta::annotation(pod, &key).filter(|profile| !allowed(profile))?;
        Some(format!("{key}={}", quote(profile)))
    });
    let bad: Vec<String> = BTreeSet::from_iter(bad).into_iter().collect();
    let detail = format!("forbidden {} {}", plural("annotation", "annotations", bad.len()), bad.join(", "));
    (!bad.is_empty()).then_some(Violation { reason: REASON, detail })
}

/// Checks for fields that set an unconfined profile.
pub(super) fn by_fields(pod: &Value) -> Option<Violation> {
    let mut types = BTreeSet::new();
    let mut bad = |context: Option<&'_ Value>| {
        let own = context.and_then(profile).filter(|own| !confines(own));
        types.extend(own.map(str::to_owned));
        own.is_some()
    };
    let by_pod = bad(pod.pointer("/spec/securityContext"));
    let by_containers = names(pod, |container| bad(container.pointer("/securityContext")));
    let setters = setters(by_pod, &by_containers)?;
    let types = quoted(types.iter().map(String::as_str));
    let detail = format!("{setters} must not set securityContext.seccompProfile.type to {types}");
    Some(Violation { reason: REASON, detail })
}

/// Returns the seccomp profile type of a security context.
pub(super) fn profile(context: &Value) -> Option<&str> {
    given(context, "/seccompProfile").map(|profile| text(profile, "/type"))
}

/// Returns whether a profile type confines the container.
pub(super) fn confines(profile: &str) -> bool {
    matches!(profile, "Localhost" | "RuntimeDefault")
}
