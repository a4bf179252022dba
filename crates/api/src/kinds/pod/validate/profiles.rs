//! Validation of the deprecated annotations that name a seccomp or AppArmor profile.

use std::collections::BTreeSet;

use api_json::Value;

use super::{os, primitives};
use crate::field::{Errors, Path};
use crate::kinds::pod::app_armor;
use crate::kinds::read::{entries, items, text};
use crate::meta;

const SECCOMP_OF_POD: &str = "seccomp.security.alpha.kubernetes.io/pod";
const SECCOMP_OF_CONTAINER: &str = "container.seccomp.security.alpha.kubernetes.io/";

/// A security module whose profile can be set by both a field and an annotation.
struct Module {
    /// The name in messages.
    name: &'static str,
    /// The field of a security context.
    field: &'static str,
    /// The annotation values that stand for `RuntimeDefault`.
    runtime_default: &'static [&'static str],
}

const SECCOMP: Module =
    Module { name: "seccomp", field: "seccompProfile", runtime_default: &["runtime/default", "docker/default"] };
const APP_ARMOR: Module = Module { name: "apparmor", field: "appArmorProfile", runtime_default: &["runtime/default"] };

/// Checks the syntax of the annotations, given their path.
pub(super) fn check(pod: &Value, path: &Path<'_>, errors: &mut Errors) {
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

/// Checks that each annotation names the same profile as its field, in a new pod or in a template. `path` is the spec's.
pub(in crate::kinds::pod) fn check_against_fields(pod: &Value, path: &Path<'_>, errors: &mut Errors) {
    let spec = &pod["spec"];
    let pod_context = &spec["securityContext"];
    SECCOMP.check_match(meta::annotation(pod, SECCOMP_OF_POD), pod_context, path, errors);

    for list in os::CONTAINERS {
        let list_path = path.child(list);
        for (index, container) in items(&spec[list], "").iter().enumerate() {
            let path = list_path.index(index);
            let annotation = |prefix: &str| meta::annotation(pod, &format!("{prefix}{}", text(container, "/name")));
            let context = &container["securityContext"];
            SECCOMP.check_match(annotation(SECCOMP_OF_CONTAINER), context, &path, errors);

            if text(spec, "/os/name") != "windows" {
                // AppArmor has no annotation for the whole pod, so a container's must also match an inherited profile.
                let context = if context.get(APP_ARMOR.field).is_some() { context } else { pod_context };
                APP_ARMOR.check_match(annotation(app_armor::ANNOTATION), context, &path, errors);
            }
        }
    }
}

impl Module {
    /// Compares an annotation with the profile in a security context. `owner` is the path of the container or spec.
    fn check_match(&self, annotation: Option<&str>, context: &Value, owner: &Path<'_>, errors: &mut Errors) {
        let Some(annotation) = annotation else { return };
        let profile = &context[self.field];

        let (field, what) = match (text(profile, "/type"), annotation.strip_prefix("localhost/")) {
            ("Unconfined", _) if annotation != "unconfined" => ("type", "type"),
            ("RuntimeDefault", _) if !self.runtime_default.contains(&annotation) => ("type", "type"),
            ("Localhost", None) => ("type", "type"),
            ("Localhost", Some(file)) if profile["localhostProfile"] != file => ("localhostProfile", "profile"),
            _ => return,
        };

        let why = format!("{} {what} in annotation and field must match", self.name);
        errors.forbidden(&owner.child("securityContext").child(self.field).child(field), why);
    }
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;
    use crate::kinds::deployment::DEPLOYMENT;

    #[test]
    fn annotation_must_match_the_field() {
        const APP_ARMOR_OF_A: &str = "container.apparmor.security.beta.kubernetes.io/a";
        const SECCOMP_OF_A: &str = "container.seccomp.security.alpha.kubernetes.io/a";
        let profiles = |profile: Value| json!({ "seccompProfile": profile, "appArmorProfile": profile });
        let default = profiles(json!({ "type": "RuntimeDefault" }));
        let local = profiles(json!({ "type": "Localhost", "localhostProfile": "p" }));
        let none = json!({});

        let cases = [
            (SECCOMP_OF_POD, "unconfined", &none, &none, None),
            (SECCOMP_OF_POD, "docker/default", &default, &local, None),
            (SECCOMP_OF_POD, "unconfined", &default, &none, Some("spec.securityContext.seccompProfile.type")),
            (SECCOMP_OF_A, "unconfined", &default, &none, None),
            (SECCOMP_OF_A, "localhost/p", &none, &local, None),
            (SECCOMP_OF_A, "localhost/q", &none, &local, Some("[0].securityContext.seccompProfile.localhostProfile")),
            (APP_ARMOR_OF_A, "localhost/p", &default, &local, None),
            (APP_ARMOR_OF_A, "unconfined", &none, &local, Some("[0].securityContext.appArmorProfile.type")),
            (APP_ARMOR_OF_A, "unconfined", &default, &none, Some("[0].securityContext.appArmorProfile.type")),
        ];
        for (key, value, of_pod, of_container, expected) in cases {
            let containers = json!([{ "name": "a", "securityContext": of_container }]);
            let spec = json!({ "securityContext": of_pod, "containers": containers });
            let pod = json!({ "metadata": { "annotations": { key: value } }, "spec": spec });

            let mut of_new_pod = Errors::new();
            super::super::new(&pod, &mut of_new_pod);
            let mut of_template = Errors::new();
            (DEPLOYMENT.hooks().validate_ratcheted)(&json!({ "spec": { "template": pod } }), &mut of_template);

            for errors in [of_new_pod, of_template] {
                assert_eq!(errors.0.len(), usize::from(expected.is_some()), "{pod}: {errors:?}");
                assert!(errors.0.iter().zip(expected).all(|(error, end)| error.field.ends_with(end)), "{errors:?}");
            }
        }
    }
}
