//! Forbids disabling AppArmor, by field or by legacy annotation.

use std::collections::BTreeSet;

use api::gotext::quote;
use api::meta;
use api_views::{AppArmorProfile, Pod};

use super::helpers::{containers_where, plural, quoted, setters};
use super::{Check, Violation};

pub(super) const CHECK: Check = Check { id: "appArmorProfile", since: &[(0, test)], overrides: "" };

/// The annotation prefix. The container name follows it.
const ANNOTATION: &str = "container.apparmor.security.beta.kubernetes.io/";

fn test(pod: &Pod) -> Option<Violation> {
    let pod_type = forbidden_type(pod.spec().security_context().app_armor_profile_opt());
    let mut types = BTreeSet::from_iter(pod_type);
    let offenders = containers_where(pod, |container| {
        let container_type = forbidden_type(container.security_context().app_armor_profile_opt());
        types.extend(container_type);
        container_type.is_some()
    });
    let annotations = forbidden_annotations(pod);

    let mut setters = Vec::from_iter(setters(pod_type.is_some(), &offenders));
    if !annotations.is_empty() {
        setters.push(plural("annotation", "annotations", annotations.len()).to_owned());
    }
    if setters.is_empty() {
        return None;
    }

    let values: Vec<&str> = types.into_iter().chain(annotations.iter().map(String::as_str)).collect();
    let reason = plural("forbidden AppArmor profile", "forbidden AppArmor profiles", values.len());
    let detail = format!("{} must not set AppArmor profile type to {}", setters.join(" and "), quoted(values));
    Some(Violation { reason, detail })
}

fn forbidden_type(profile: Option<&AppArmorProfile>) -> Option<&str> {
    match profile?.type_() {
        "RuntimeDefault" | "Localhost" => None,
        forbidden => Some(forbidden),
    }
}

/// Returns the offending annotations as `key="value"`.
fn forbidden_annotations(pod: &Pod) -> BTreeSet<String> {
    let is_allowed =
        |profile: &str| profile.is_empty() || profile == "runtime/default" || profile.starts_with("localhost/");
    meta::annotations(pod.as_value())
        .filter(|(key, profile)| key.starts_with(ANNOTATION) && !is_allowed(profile))
        .map(|(key, profile)| format!("{key}={}", quote(profile)))
        .collect()
}
