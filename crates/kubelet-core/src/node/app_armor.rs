//! Checks that the node can enforce a pod's AppArmor profiles. The deprecated annotations are not supported.
//!
//! See <https://kubernetes.io/docs/tutorials/security/apparmor/>.

use api::gotext::quote;

use super::admission::REJECTED;
use crate::model::{Container, Pod};
use crate::pod_history::PodFailure;

/// The profile name for `RuntimeDefault`, which is the one containerd loads for Kubernetes. If containerd has loaded
/// it, that profile is used.
const RUNTIME_DEFAULT: &str = "cri-containerd.apparmor.d";

/// The default profile in `apparmor_parser` syntax, for nodes where it is not loaded yet.
pub const PROFILE: &str = include_str!("runtime-default.apparmor");

/// Returns a container's profile name, or `None` to leave the choice to the runtime.
#[must_use]
pub fn profile<'a>(pod: &'a Pod, container: &'a Container) -> Option<&'a str> {
    let own = container.security_context.app_armor_profile.as_ref();
    let profile = own.or(pod.spec.security_context.app_armor_profile.as_ref())?;
    match profile.kind.as_str() {
        "RuntimeDefault" => Some(RUNTIME_DEFAULT),
        "Localhost" => profile.localhost_profile.as_deref(),
        _ => None,
    }
}

/// Returns whether [`PROFILE`] must be loaded for a pod. `loaded` lists the kernel's profiles, or is `None` without
/// AppArmor.
#[must_use]
pub fn lacks_default(pod: &Pod, loaded: Option<&[String]>) -> bool {
    let mut required = pod.all_containers().filter_map(|(_, container)| profile(pod, container));
    required.any(|name| name == RUNTIME_DEFAULT)
        && loaded.is_some_and(|all| !all.iter().any(|one| one == RUNTIME_DEFAULT))
}

/// Checks that all of a pod's profiles can be enforced. `loaded` lists the kernel's profiles, or is `None` without
/// AppArmor. `failure` is the error from loading [`PROFILE`], if any.
///
/// # Errors
/// Returns the `status.reason` and `status.message` of the rejected pod.
pub fn check_profiles(pod: &Pod, loaded: Option<&[String]>, failure: Option<&str>) -> Result<(), PodFailure> {
    let mut required = pod.all_containers().filter_map(|(_, container)| profile(pod, container)).peekable();
    if required.peek().is_none() {
        return Ok(());
    }
    let why = match loaded {
        None => "AppArmor is not enabled on the host".to_owned(),
        Some(loaded) => match (required.find(|name| !loaded.iter().any(|one| one == name)), failure) {
            (None, _) => return Ok(()),
            (Some(RUNTIME_DEFAULT), Some(why)) => format!("profile {} is not loaded: {why}", quote(RUNTIME_DEFAULT)),
            (Some(missing), _) => format!("profile {} is not loaded", quote(missing)),
        },
    };
    Err(PodFailure { reason: "AppArmor".to_owned(), message: format!("{REJECTED}Cannot enforce AppArmor: {why}") })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn check(pod: Value, own: Value, loaded: Option<&[&str]>, expect: Option<&str>) {
        let object = json!({"spec": {"securityContext": pod, "containers": [{"securityContext": own}]}});
        let pod = Pod::read(&object).unwrap();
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
}
