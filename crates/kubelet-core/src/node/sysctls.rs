//! The allowlist for pod sysctls.
//!
//! See <https://kubernetes.io/docs/tasks/administer-cluster/sysctl-cluster/>.

use api::gotext::quote;
use api::safe_sysctls::is_safe;
use api_views::Pod;

use super::admission::REJECTED;
use crate::pod_history::PodFailure;

/// Prefixes of namespaced sysctls, with their namespace.
const NAMESPACED: [(&str, &str); 5] =
    [("kernel.shm", "ipc"), ("kernel.msg", "ipc"), ("kernel.sem", "ipc"), ("fs.mqueue.", "ipc"), ("net.", "net")];

/// Maximum length of a sysctl name.
const NAME_MAX: usize = 253;

/// The reason why an entry of `allowedUnsafeSysctls` is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    /// The entry is too long or has invalid characters.
    #[error("{} is not a valid sysctl name: use a name, or a prefix followed by *", quote(.0))]
    Malformed(String),
    /// A pod that set these sysctls could affect the whole node.
    #[error("the sysctls {} are not known to be namespaced: set them on the nodes", quote(.0))]
    NotNamespaced(String),
}

/// The reason why a pod may not set a sysctl.
#[derive(Debug, thiserror::Error)]
enum Forbidden {
    #[error("{} not allowlisted", quote(.0))]
    NotAllowlisted(String),
    #[error("{} not allowed with host {namespace} enabled", quote(.name))]
    HostNamespace { name: String, namespace: &'static str },
}

/// Normalizes a name to use dots as separators. A dot inside a component becomes a slash, as in
/// `net.ipv4.conf.eth0/100.forwarding`.
#[must_use]
pub fn dotted(name: &str) -> String {
    let swap = |letter| match letter {
        '.' => '/',
        '/' => '.',
        other => other,
    };

    // The first separator determines the form.
    let uses_slashes = name.chars().find(|letter| matches!(letter, '.' | '/')) == Some('/');
    if uses_slashes { name.chars().map(swap).collect() } else { name.to_owned() }
}

/// Checks that all of a pod's sysctls are allowed. `allowed` lists the permitted unsafe sysctls, in the form that
/// [`check`] accepts.
///
/// # Errors
/// Returns the `status.reason` and `status.message` of the rejected pod.
pub fn permit(pod: &Pod, allowed: &[String]) -> Result<(), PodFailure> {
    for sysctl in pod.spec().security_context().sysctls() {
        permit_one(pod, sysctl.name(), allowed).map_err(|error| PodFailure {
            reason: "SysctlForbidden".to_owned(),
            message: format!("{REJECTED}forbidden sysctl: {error}"),
        })?;
    }

    Ok(())
}

/// Checks that a sysctl is safe or matches a pattern in `allowed`, and that it would not change a host namespace.
fn permit_one(pod: &Pod, name: &str, allowed: &[String]) -> Result<(), Forbidden> {
    let name = dotted(name);
    let matches = |pattern: &str| pattern.strip_suffix('*').map_or(pattern == name, |prefix| name.starts_with(prefix));
    if !is_safe(&name) && !allowed.iter().map(String::as_str).any(matches) {
        return Err(Forbidden::NotAllowlisted(name));
    }

    match namespace(&name) {
        Some(namespace @ "net") if pod.spec().host_network() => Err(Forbidden::HostNamespace { name, namespace }),
        Some(namespace @ "ipc") if pod.spec().host_ipc() => Err(Forbidden::HostNamespace { name, namespace }),
        _ => Ok(()),
    }
}

fn namespace(name: &str) -> Option<&'static str> {
    NAMESPACED.iter().find(|(prefix, _)| name.starts_with(prefix)).map(|(_, namespace)| *namespace)
}

/// Validates an allowlist entry: a name, or a prefix followed by `*`.
///
/// # Errors
/// Fails if the entry is malformed or not namespaced.
pub fn check(pattern: &str) -> Result<(), PatternError> {
    let prefix = pattern.strip_suffix('*').unwrap_or(pattern);
    let is_allowed = |letter: char| letter.is_ascii_lowercase() || letter.is_ascii_digit() || "-_./".contains(letter);
    if pattern.len() > NAME_MAX || !prefix.chars().all(is_allowed) {
        return Err(PatternError::Malformed(pattern.to_owned()));
    }
    if namespace(prefix).is_none() {
        return Err(PatternError::NotNamespaced(pattern.to_owned()));
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn accepts_dots_and_slashes() {
        let check = |name: &str, expect: &str| assert_eq!(dotted(name), expect);
        check("net.ipv4.tcp_syncookies", "net.ipv4.tcp_syncookies");
        check("net/ipv4/tcp_syncookies", "net.ipv4.tcp_syncookies");
        check("net/ipv4/conf/eth0.100/forwarding", "net.ipv4.conf.eth0/100.forwarding");
        check("net.ipv4.conf.eth0/100.forwarding", "net.ipv4.conf.eth0/100.forwarding");
    }

    #[test]
    fn permits_only_safe_or_allowed_sysctls() {
        let check = |name: &str, host: &str, expect: Option<&str>| {
            let mut spec = json!({"securityContext": {"sysctls": [{"name": name, "value": "1"}]}});
            spec[host] = true.into();
            let pod = Pod::from(json!({"spec": spec}));
            let allowed = ["kernel.msg*".to_owned(), "net.core.somaxconn".to_owned()];
            let found = permit(&pod, &allowed).err().map(|failure| (failure.reason, failure.message));
            let message = |why| format!("Pod was rejected: forbidden sysctl: {why}");
            assert_eq!(found, expect.map(|why| ("SysctlForbidden".to_owned(), message(why))), "{name}");
        };
        check("net.ipv4.tcp_syncookies", "hostIPC", None);
        check("net/ipv4/tcp_syncookies", "hostIPC", None);
        check("net.ipv4.tcp_slow_start_after_idle", "hostIPC", None);
        check("net.ipv4.tcp_notsent_lowat", "hostIPC", None);
        check("kernel.msgmax", "hostNetwork", None);
        check("net.core.somaxconn", "hostIPC", None);
        check("kernel.sem", "hostNetwork", Some("\"kernel.sem\" not allowlisted"));
        check("net/core/rmem_max", "hostIPC", Some("\"net.core.rmem_max\" not allowlisted"));
        check("kernel/msgmax", "hostIPC", Some("\"kernel.msgmax\" not allowed with host ipc enabled"));
        let net = "\"net.ipv4.tcp_syncookies\" not allowed with host net enabled";
        check("net.ipv4.tcp_syncookies", "hostNetwork", Some(net));
    }

    #[test]
    fn host_sysctls_cannot_be_allowed() {
        for good in ["kernel.sem", "kernel.msg*", "net.*", "fs.mqueue.msg_max"] {
            assert_eq!(check(good), Ok(()));
        }
        for bad in ["vm.*", "*", "kernel.*", "", "net.Core", "net.*.x"] {
            assert!(check(bad).is_err(), "{bad}");
        }
    }
}
