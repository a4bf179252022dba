//! Checks the fields of a pod that apply to only one operating system.

use api_json::Value;

use super::primitives;
use crate::field::{Errors, Path};
use crate::kinds::read::{items, text};

/// The fields of a pod spec that list containers.
pub(super) const CONTAINERS: [&str; 3] = ["initContainers", "containers", "ephemeralContainers"];

/// Fields of a pod spec that Windows does not support.
const LINUX_SPEC: &[&str] = &["hostUsers", "hostPID", "hostIPC", "shareProcessNamespace"];

/// Fields of a pod's or a container's security context that Windows does not support.
const LINUX_CONTEXT: &[&str] = &[
    "allowPrivilegeEscalation",
    "appArmorProfile",
    "capabilities",
    "fsGroup",
    "fsGroupChangePolicy",
    "privileged",
    "procMount",
    "readOnlyRootFilesystem",
    "runAsGroup",
    "runAsUser",
    "seLinuxChangePolicy",
    "seLinuxOptions",
    "seccompProfile",
    "supplementalGroups",
    "supplementalGroupsPolicy",
    "sysctls",
];

/// Checks a pod spec.
pub(super) fn check(spec: &Value, path: &Path<'_>, errors: &mut Errors) {
    let os = text(spec, "/os/name");
    if os == "windows" {
        forbid_on_windows(spec, LINUX_SPEC, path, errors);
    }

    let of_pod = security_context(spec, os, path, errors);
    let mut container_count = 0;
    let mut host_processes = 0;
    for field in CONTAINERS {
        let list = path.child(field);
        for (index, container) in items(&spec[field], "").iter().enumerate() {
            let of_container = security_context(container, os, &list.index(index), errors);
            if let Some((of_container, of_pod)) =
                of_container.zip(of_pod).filter(|(of_container, of_pod)| of_container != of_pod)
            {
                let why = format!("pod hostProcess value must be identical if both are specified, was {of_pod}");
                errors.invalid(
                    &list.index(index).child("securityContext.windowsOptions.hostProcess"),
                    of_container,
                    why,
                );
            }
            container_count += 1;
            host_processes += usize::from(of_container.or(of_pod) == Some(true));
        }
    }

    if host_processes > 0 && host_processes != container_count {
        let why = "If pod contains any hostProcess containers then all containers must be HostProcess containers";
        errors.invalid(path, "", why);
    }
    if host_processes > 0 && spec["hostNetwork"] != true {
        let why = "hostNetwork must be true if pod contains any hostProcess containers";
        errors.invalid(&path.child("hostNetwork"), false, why);
    }
}

fn forbid_on_windows(owner: &Value, fields: &[&str], path: &Path<'_>, errors: &mut Errors) {
    for field in fields.iter().filter(|field| owner.get(field).is_some()) {
        errors.forbidden(&path.child(field), "cannot be set for a windows pod");
    }
}

/// Checks the security context of a pod or container, and returns its `hostProcess`.
fn security_context(owner: &Value, os: &str, path: &Path<'_>, errors: &mut Errors) -> Option<bool> {
    let context = owner.get("securityContext")?;
    let path = path.child("securityContext");
    if os == "windows" {
        forbid_on_windows(context, LINUX_CONTEXT, &path, errors);
    }

    let options = context.get("windowsOptions")?;
    let path = path.child("windowsOptions");
    if os == "linux" {
        errors.forbidden(&path, "windows options cannot be set for a linux pod");
    }

    if let Some(name) = options["gmsaCredentialSpecName"].as_str() {
        primitives::subdomain(name, &path.child("gmsaCredentialSpecName"), errors);
    }
    for field in ["gmsaCredentialSpec", "runAsUserName"].into_iter().filter(|field| options[field] == "") {
        errors.invalid(&path.child(field), "", format!("{field} cannot be an empty string"));
    }
    if let Some(name) = options["runAsUserName"].as_str().filter(|name| !name.is_empty())
        && let Some(why) = user_name_error(name)
    {
        errors.invalid(&path.child("runAsUserName"), name, why);
    }

    options["hostProcess"].as_bool()
}

/// Returns why a Windows user name, `USER` or `DOMAIN\USER`, is invalid.
fn user_name_error(name: &str) -> Option<&'static str> {
    const USER_MAX: usize = 104;
    const NETBIOS_MAX: usize = 15;
    let (domain, user) = name.split_once('\\').map_or((None, name), |(domain, user)| (Some(domain), user));
    let is_domain = |domain: &str| {
        let is_netbios = (1..=NETBIOS_MAX).contains(&domain.chars().count())
            && !domain.starts_with('.')
            && !domain.contains(|c| r#"/:*?"<>|"#.contains(c));
        is_netbios || crate::names::dns1123_subdomain(&domain.to_ascii_lowercase()).is_empty()
    };

    let rules = [
        (name.contains(|c: char| c.is_ascii_control()), "runAsUserName cannot contain control characters"),
        (user.contains('\\'), "runAsUserName cannot contain more than one backslash"),
        (!domain.is_none_or(is_domain), "runAsUserName's Domain doesn't match the NetBios nor the DNS format"),
        (user.is_empty(), "runAsUserName's User cannot be empty"),
        (user.len() > USER_MAX, "runAsUserName's User length must not be longer than 104 characters"),
        (user.trim_matches(['.', ' ']).is_empty(), "runAsUserName's User cannot contain only periods or spaces"),
        (
            user.contains(|c| r#""/:;|=,+*?<>@[]"#.contains(c)),
            r#"runAsUserName's User cannot contain the following characters: "/\:;|=,+*?<>@[]"#,
        ),
    ];
    rules.into_iter().find_map(|(is_broken, why)| is_broken.then_some(why))
}
