//! Chooses each container's AppArmor profile, and checks that the node can enforce it.
//!
//! See <https://kubernetes.io/docs/tutorials/security/apparmor/>.

use api::gotext::quote;
use api_views::{AppArmorProfile, Container, Pod};
use container_types::AppArmor;

use super::admission::REJECTED;
use crate::pod_history::PodFailure;
use crate::pod_spec::PodContainers;

/// The profile name for `RuntimeDefault`, which is the one containerd loads for Kubernetes. If containerd has loaded
/// it, that profile is used.
pub const RUNTIME_DEFAULT: &str = "cri-containerd.apparmor.d";

/// The default profile in `apparmor_parser` syntax, for nodes where it is not loaded yet.
pub const PROFILE: &str = include_str!("runtime-default.apparmor");

/// The prefix of the deprecated annotation that sets a container's profile.
const ANNOTATION: &str = "container.apparmor.security.beta.kubernetes.io/";

/// Returns the profile that a container runs with. As in containerd, a privileged container never gets the default.
#[must_use]
pub fn profile(pod: &Pod, container: &Container) -> AppArmor {
    match requested(pod, container) {
        None | Some(Request::RuntimeDefault) if container.security_context().privileged() => AppArmor::Unconfined,
        None => AppArmor::HostDefault,
        Some(request) => request.name().map_or(AppArmor::Unconfined, |name| AppArmor::Profile(name.to_owned())),
    }
}

/// A profile that the pod's spec asks for.
#[derive(Clone, Copy)]
enum Request<'a> {
    Unconfined,
    RuntimeDefault,
    Localhost(&'a str),
}

impl<'a> Request<'a> {
    fn of_field(profile: &'a AppArmorProfile) -> Self {
        match profile.type_() {
            "Unconfined" => Self::Unconfined,
            "Localhost" => Self::Localhost(profile.localhost_profile()),
            _ => Self::RuntimeDefault,
        }
    }

    fn of_annotation(value: &'a str) -> Option<Self> {
        match value {
            "unconfined" => Some(Self::Unconfined),
            "runtime/default" => Some(Self::RuntimeDefault),
            _ => value.strip_prefix("localhost/").map(Self::Localhost),
        }
    }

    fn name(self) -> Option<&'a str> {
        match self {
            Self::Unconfined => None,
            Self::RuntimeDefault => Some(RUNTIME_DEFAULT),
            Self::Localhost(name) => Some(name),
        }
    }
}

/// Returns the container's field, or else its annotation, or else the pod's field.
fn requested<'a>(pod: &'a Pod, container: &'a Container) -> Option<Request<'a>> {
    if let Some(profile) = container.security_context().app_armor_profile_opt() {
        return Some(Request::of_field(profile));
    }

    let annotation = pod.metadata().annotations().get(&format!("{ANNOTATION}{}", container.name()));
    if let Some(request) = annotation.and_then(|value| Request::of_annotation(value.as_str()?)) {
        return Some(request);
    }

    pod.spec().security_context().app_armor_profile_opt().map(Request::of_field)
}

/// Returns the names of the profiles that a pod asks for.
fn required(pod: &Pod) -> impl Iterator<Item = &str> {
    pod.all_containers().filter_map(|(_, container)| requested(pod, container)?.name())
}

/// Returns whether [`PROFILE`] must be loaded for a pod. `loaded` lists the kernel's profiles, or is `None` without
/// AppArmor.
#[must_use]
pub fn lacks_default(pod: &Pod, loaded: Option<&[String]>) -> bool {
    required(pod).any(|name| name == RUNTIME_DEFAULT)
        && loaded.is_some_and(|profiles| !profiles.iter().any(|profile| profile == RUNTIME_DEFAULT))
}

/// Checks that all of a pod's profiles can be enforced. `loaded` lists the kernel's profiles, or is `None` without
/// AppArmor. `failure` is the error from loading [`PROFILE`], if any.
///
/// # Errors
/// Returns the `status.reason` and `status.message` of the rejected pod.
pub fn check_profiles(pod: &Pod, loaded: Option<&[String]>, failure: Option<&str>) -> Result<(), PodFailure> {
    let mut required = required(pod).peekable();
    if required.peek().is_none() {
        return Ok(());
    }

    let Some(loaded) = loaded else { return Err(rejection("AppArmor is not enabled on the host")) };
    let Some(missing) = required.find(|name| !loaded.iter().any(|profile| profile == name)) else { return Ok(()) };

    let cause = match failure {
        Some(error) if missing == RUNTIME_DEFAULT => format!("profile {} is not loaded: {error}", quote(missing)),
        _ => format!("profile {} is not loaded", quote(missing)),
    };
    Err(rejection(&cause))
}

fn rejection(cause: &str) -> PodFailure {
    PodFailure { reason: "AppArmor".to_owned(), message: format!("{REJECTED}Cannot enforce AppArmor: {cause}") }
}

#[cfg(test)]
mod tests {
    use api_json::{Value, json};

    use super::*;

    fn check(pod: Value, own: Value, loaded: Option<&[&str]>, expect: Option<&str>) {
        let object = json!({"spec": {"securityContext": pod, "containers": [{"securityContext": own}]}});
        let pod = Pod::from(object);
        let loaded: Option<Vec<String>> = loaded.map(|names| names.iter().map(|one| (*one).to_owned()).collect());
        let failure = lacks_default(&pod, loaded.as_deref()).then_some("no parser");
        let found = check_profiles(&pod, loaded.as_deref(), failure).err().map(|rejection| rejection.message);
        assert_eq!(found, expect.map(|why| format!("Pod was rejected: Cannot enforce AppArmor: {why}")));
    }

    #[test]
    fn rejects_pod_if_profile_cannot_be_enforced() {
        let profile = |kind: &str| json!({"appArmorProfile": {"type": kind}});
        let local = json!({"appArmorProfile": {"type": "Localhost", "localhostProfile": "own"}});
        let none = "AppArmor is not enabled on the host";
        check(json!({}), json!({}), None, None);
        check(profile("Unconfined"), json!({}), None, None);
        check(profile("RuntimeDefault"), json!({}), None, Some(none));
        check(profile("RuntimeDefault"), profile("Unconfined"), None, None);
        check(json!({}), local.clone(), None, Some(none));
        check(json!({}), local.clone(), Some(&[]), Some(r#"profile "own" is not loaded"#));
        check(json!({}), local, Some(&["other", "own"]), None);
        check(profile("RuntimeDefault"), json!({}), Some(&[RUNTIME_DEFAULT]), None);
        let parser = r#"profile "cri-containerd.apparmor.d" is not loaded: no parser"#;
        check(profile("RuntimeDefault"), json!({}), Some(&["own"]), Some(parser));
        assert!(PROFILE.contains(&format!("\nprofile {RUNTIME_DEFAULT} ")));
    }

    #[test]
    fn chooses_profile_like_kubelet_and_containerd() {
        let check = |of_pod: Option<&str>, annotation: &str, own: Value, expect: AppArmor| {
            let object = json!({
                "metadata": {"annotations": {format!("{ANNOTATION}c"): annotation}},
                "spec": {
                    "securityContext": {"appArmorProfile": of_pod.map(|kind| json!({"type": kind}))},
                    "containers": [{"name": "c", "securityContext": own}],
                },
            });
            let pod = Pod::of(&object);
            assert_eq!(profile(pod, &pod.spec().containers()[0]), expect, "{object}");
        };
        let named = |name: &str| AppArmor::Profile(name.to_owned());
        let privileged = || json!({"privileged": true});
        check(None, "", json!({}), AppArmor::HostDefault);
        check(None, "", privileged(), AppArmor::Unconfined);
        check(Some("RuntimeDefault"), "", json!({}), named(RUNTIME_DEFAULT));
        check(Some("RuntimeDefault"), "", privileged(), AppArmor::Unconfined);
        check(Some("RuntimeDefault"), "unconfined", json!({}), AppArmor::Unconfined);
        check(Some("Unconfined"), "runtime/default", json!({}), named(RUNTIME_DEFAULT));
        check(None, "localhost/own", privileged(), named("own"));
        check(None, "localhost/own", json!({"appArmorProfile": {"type": "Unconfined"}}), AppArmor::Unconfined);
    }
}
