//! Forbids disabling AppArmor, by field or by legacy annotation.

use std::collections::BTreeSet;

use api::gotext::quote;
use api::kinds::read::text;
use api::meta;
use api_json::Value;

use super::helpers::{given, names, plural, quoted, setters};
use super::{Check, Violation};

pub(super) const CHECK: Check = Check { id: "appArmorProfile", since: &[(0, test)], overrides: "" };

/// The annotation prefix. The container name follows it.
const ANNOTATION: &str = "container.apparmor.security.beta.kubernetes.io/";

fn test(pod: &Value) -> Option<Violation> {
    let mut values = BTreeSet::new();
    let mut bad = |context: Option<&'_ Value>| {
        let kind = context.and_then(|context| given(context, "/appArmorProfile")).map(|profile| text(profile, "/type"));
        let kind = kind.filter(|kind| !matches!(*kind, "RuntimeDefault" | "Localhost"));
        values.extend(kind.map(str::to_owned));
        kind.is_some()
    };
    let by_pod = bad(pod.pointer("/spec/securityContext"));
    let by_containers = names(pod, |container| bad(container.pointer("/securityContext")));
    let allowed =
        |profile: &str| profile.is_empty() || profile == "runtime/default" || profile.starts_with("localhost/");
    let annotations = meta::annotations(pod).filter(|(key, profile)| key.starts_with(ANNOTATION) && !allowed(profile));
    let mut annotations: Vec<String> = annotations.map(|(key, profile)| format!("{key}={}", quote(profile))).collect();
    annotations.sort_unstable();
    let by_annotations =
        (!annotations.is_empty()).then(|| plural("annotation", "annotations", annotations.len()).to_owned());
    let setters: Vec<String> = setters(by_pod, &by_containers).into_iter().chain(by_annotations).collect();
    let values: Vec<String> = values.into_iter().chain(annotations).collect();
    let reason = plural("forbidden AppArmor profile", "forbidden AppArmor profiles", values.len());
    let values = quoted(values.iter().map(String::as_str));
    let detail = format!("{} must not set AppArmor profile type to {values}", setters.join(" and "));
    (!setters.is_empty()).then_some(Violation { reason, detail })
}
