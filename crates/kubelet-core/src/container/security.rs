//! Merges the pod's and the container's `securityContext`.
//!
//! See <https://kubernetes.io/docs/tasks/configure-pod-container/security-context/>.

use api::gotext::quote;
use api_json::Value;
use api_views::{Container, PersistentVolume, Pod, SELinuxOptions, SeccompProfile};
use container_types::{SeLinuxOptions, Seccomp, Security};

use crate::node::app_armor;
use crate::observed::{Reference, References};
use crate::pod_spec::strings;
use crate::text::pod_name;

/// The annotation with which a PersistentVolume adds a group to the pods that use it.
const VOLUME_GROUP: &str = "pv.beta.kubernetes.io/gid";

/// A `runAsNonRoot` violation. It persists until the spec or the image changes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SecurityError {
    /// `runAsUser` is 0.
    #[error("container's runAsUser breaks non-root policy (pod: {pod}, container: {container})")]
    RunAsRoot {
        /// The quoted pod name.
        pod: String,
        /// The container's name.
        container: String,
    },
    /// The image runs as root.
    #[error("container has runAsNonRoot and image will run as root (pod: {pod}, container: {container})")]
    ImageIsRoot {
        /// The quoted pod name.
        pod: String,
        /// The container's name.
        container: String,
    },
    /// The image's user is not numeric.
    #[error(
        "container has runAsNonRoot and image has non-numeric user ({user}), cannot verify user is non-root (pod: {pod}, container: {container})"
    )]
    ImageUserIsName {
        /// The user name.
        user: String,
        /// The quoted pod name.
        pod: String,
        /// The container's name.
        container: String,
    },
}

/// Returns a container's effective security settings. `image_user` is the image's `User`. `default` is the seccomp
/// profile to use if the spec sets none.
///
/// # Errors
/// Fails if the container would violate `runAsNonRoot`.
pub fn resolve(
    pod: &Pod,
    container: &Container,
    image_user: &str,
    default: Seccomp,
) -> Result<Security, SecurityError> {
    let context = container.security_context();
    let pod_context = pod.spec().security_context();

    let mut user = context.run_as_user_opt().or(pod_context.run_as_user_opt());
    let group = context.run_as_group_opt().or(pod_context.run_as_group_opt());
    if context.run_as_non_root_opt().or(pod_context.run_as_non_root_opt()) == Some(true) {
        // Pin the verified user, because the image's tag may name another image when the container is created.
        user = Some(verify_non_root(pod, container, user, image_user)?);
    }

    let seccomp = if context.privileged() {
        Seccomp::Unconfined
    } else {
        context.seccomp_profile_opt().or(pod_context.seccomp_profile_opt()).map_or(default, seccomp)
    };

    let id = |id: i64| u32::try_from(id).ok();
    let supplemental_groups = pod_context.supplemental_groups().iter().filter_map(Value::as_i64);
    Ok(Security {
        user: user.and_then(id),
        group: group.and_then(id),
        groups: supplemental_groups.chain(pod_context.fs_group_opt()).filter_map(id).collect(),
        add_capabilities: strings(context.capabilities().add()),
        drop_capabilities: strings(context.capabilities().drop()),
        privileged: context.privileged(),
        unmasked_proc: context.proc_mount() == "Unmasked",
        read_only_root: context.read_only_root_filesystem(),
        no_new_privileges: context.allow_privilege_escalation_opt() == Some(false),
        selinux: selinux(context.se_linux_options_opt().unwrap_or(pod_context.se_linux_options())),
        strict_groups: pod_context.supplemental_groups_policy() == "Strict",
        seccomp,
        app_armor: app_armor::profile(pod, container),
    })
}

fn selinux(options: &SELinuxOptions) -> SeLinuxOptions {
    SeLinuxOptions {
        user: options.user().to_owned(),
        role: options.role().to_owned(),
        kind: options.type_().to_owned(),
        level: options.level().to_owned(),
    }
}

fn seccomp(profile: &SeccompProfile) -> Seccomp {
    match (profile.type_(), profile.localhost_profile_opt()) {
        ("RuntimeDefault", _) => Seccomp::RuntimeDefault,
        ("Localhost", Some(file)) => Seccomp::Localhost(file.into()),
        _ => Seccomp::Unconfined,
    }
}

/// Returns the supplemental groups that a pod gets from its PersistentVolumes.
pub(crate) fn volume_groups(references: &References) -> impl Iterator<Item = u32> {
    references.volumes.values().filter_map(|reference| {
        let Reference::Found(volume) = reference else { return None };
        PersistentVolume::of(volume).metadata().annotations().get(VOLUME_GROUP)?.as_str()?.parse().ok()
    })
}

/// Returns the user part of `user:group`.
fn user_name(image_user: &str) -> &str {
    image_user.split(':').next().unwrap_or_default()
}

/// Returns the UID in an image's `User`, which is root if unset. Returns `None` if it is a name.
fn image_uid(image_user: &str) -> Option<u32> {
    let name = user_name(image_user);
    if name.is_empty() { Some(0) } else { name.parse().ok() }
}

/// Enforces `runAsNonRoot`. `user` is the effective `runAsUser`. Without it, the image must name a non-zero numeric
/// user. Returns the user's ID.
fn verify_non_root(
    pod: &Pod,
    container: &Container,
    user: Option<i64>,
    image_user: &str,
) -> Result<i64, SecurityError> {
    let pod = quote(&pod_name(pod));
    let container = container.name().to_owned();

    match (user, image_uid(image_user)) {
        (Some(0), _) => Err(SecurityError::RunAsRoot { pod, container }),
        (None, Some(0)) => Err(SecurityError::ImageIsRoot { pod, container }),
        (None, None) => Err(SecurityError::ImageUserIsName { user: user_name(image_user).to_owned(), pod, container }),
        (Some(user), _) => Ok(user),
        (None, Some(user)) => Ok(user.into()),
    }
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    fn check(pod: Value, own: Value, image_user: &str, expect: Result<(Option<u32>, Option<u32>), &str>) {
        let object = json!({
            "metadata": {"name": "p", "namespace": "n", "uid": "u"},
            "spec": {"securityContext": pod, "containers": [{"name": "c", "securityContext": own}]},
        });
        let pod = Pod::from(object);
        let found = resolve(&pod, &pod.spec().containers()[0], image_user, Seccomp::Unconfined);
        let found = found.map(|found| (found.user, found.group));
        assert_eq!(found.map_err(|error| error.to_string()), expect.map_err(str::to_owned));
    }

    #[test]
    fn container_settings_override_pod() {
        check(json!({}), json!({}), "", Ok((None, None)));
        check(json!({"runAsUser": 5, "runAsGroup": 6}), json!({}), "", Ok((Some(5), Some(6))));
        check(json!({"runAsUser": 5}), json!({"runAsUser": 7, "runAsGroup": 8}), "", Ok((Some(7), Some(8))));
        check(json!({"runAsGroup": 6}), json!({}), "www", Ok((None, Some(6))));
    }

    #[test]
    fn container_selinux_options_replace_the_pods() {
        let context = |options: Value| json!({"seLinuxOptions": options});
        let containers = json!([{}, {"securityContext": context(json!({"user": "u"}))}]);
        let spec = json!({"securityContext": context(json!({"type": "spc_t"})), "containers": containers});
        let pod = Pod::from(json!({"spec": spec}));

        let kind = |index: usize| {
            resolve(&pod, &pod.spec().containers()[index], "", Seccomp::Unconfined).unwrap().selinux.kind
        };
        assert_eq!([kind(0), kind(1)], ["spc_t", ""]);
    }

    #[test]
    fn persistent_volume_adds_its_group() {
        let volume = |gid: &str| {
            let object = json!({"metadata": {"annotations": {"pv.beta.kubernetes.io/gid": gid}}});
            (gid.to_owned(), Reference::Found(object.into()))
        };

        let references = References { volumes: ["1234", "staff"].map(volume).into(), ..References::default() };
        assert_eq!(volume_groups(&references).collect::<Vec<_>>(), [1234]);
    }

    #[test]
    fn non_root_check_matches_upstream() {
        let must = json!({"runAsNonRoot": true});
        check(must.clone(), json!({"runAsUser": 1}), "", Ok((Some(1), None)));
        check(must.clone(), json!({"runAsNonRoot": false}), "", Ok((None, None)));
        let suffix = "(pod: \"p_n(u)\", container: c)";
        let root = format!("container's runAsUser breaks non-root policy {suffix}");
        check(must.clone(), json!({"runAsUser": 0}), "", Err(&root));
        let image = format!("container has runAsNonRoot and image will run as root {suffix}");
        check(must.clone(), json!({}), "", Err(&image));
        check(must.clone(), json!({}), "0:5", Err(&image));
        let name = "container has runAsNonRoot and image has non-numeric user (www), cannot verify user is non-root";
        check(must, json!({}), "www:www", Err(&format!("{name} {suffix}")));
    }

    /// The runtime looks the image up again, and its tag may name a root image by then.
    #[test]
    fn non_root_container_runs_as_the_user_that_was_verified() {
        check(json!({"runAsNonRoot": true}), json!({}), "1000:0", Ok((Some(1000), None)));
    }

    /// CVE-2024-40635: such an ID passed the check, and then overflowed to root.
    #[test]
    fn non_root_check_rejects_user_id_that_overflows() {
        let message = "container has runAsNonRoot and image has non-numeric user (4294967296), cannot verify user is \
                       non-root (pod: \"p_n(u)\", container: c)";
        check(json!({"runAsNonRoot": true}), json!({}), "4294967296", Err(message));
    }

    #[test]
    fn container_profile_overrides_pod() {
        let check = |pod: Value, own: Value, expect: Seccomp| {
            let object = json!({"spec": {"securityContext": pod, "containers": [{"securityContext": own}]}});
            let pod = Pod::from(object);
            let found = |default| resolve(&pod, &pod.spec().containers()[0], "", default).unwrap().seccomp;
            assert_eq!(found(Seccomp::Unconfined), expect);
            let names_none = pod.spec().security_context().seccomp_profile_opt().is_none()
                && pod.spec().containers()[0].security_context().seccomp_profile_opt().is_none();
            assert_eq!(found(Seccomp::RuntimeDefault), if names_none { Seccomp::RuntimeDefault } else { expect });
        };
        let profile = |kind: &str| json!({"seccompProfile": {"type": kind}});
        let local = json!({"seccompProfile": {"type": "Localhost", "localhostProfile": "profiles/a.json"}});
        check(json!({}), json!({}), Seccomp::Unconfined);
        check(profile("RuntimeDefault"), json!({}), Seccomp::RuntimeDefault);
        check(profile("RuntimeDefault"), profile("Unconfined"), Seccomp::Unconfined);
        check(profile("RuntimeDefault"), json!({"privileged": true}), Seccomp::Unconfined);
        check(profile("Unconfined"), local, Seccomp::Localhost("profiles/a.json".into()));
    }

    #[test]
    fn copies_capabilities_and_groups() {
        let object = json!({"spec": {
            "securityContext": {"supplementalGroups": [1, 2], "fsGroup": 3, "supplementalGroupsPolicy": "Strict"},
            "containers": [{"securityContext": {
                "capabilities": {"add": ["NET_ADMIN", "CAP_SYS_TIME"], "drop": ["all"]}, "allowPrivilegeEscalation": false,
                "readOnlyRootFilesystem": true,
            }}],
        }});
        let pod = Pod::from(object);
        let found = resolve(&pod, &pod.spec().containers()[0], "", Seccomp::Unconfined).unwrap();
        assert_eq!(found.groups, [1, 2, 3]);
        assert_eq!(
            (found.add_capabilities, found.drop_capabilities),
            (vec!["NET_ADMIN".into(), "CAP_SYS_TIME".into()], vec!["all".into()])
        );
        assert!(found.no_new_privileges && found.read_only_root && !found.privileged && found.strict_groups);
    }
}
