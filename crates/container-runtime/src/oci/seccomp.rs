//! Builds a container's seccomp filter. These functions do no I/O.
//!
//! `RuntimeDefault` allows what ordinary programs need. It denies with `EPERM` the syscalls that reach beyond the
//! container's namespaces, those that its capabilities do not cover, and obsolete ones.
//!
//! See <https://github.com/opencontainers/runtime-spec/blob/v1.0.2/config-linux.md#seccomp> and `seccomp(2)`.

use oci_spec::runtime::LinuxSeccomp;
use serde_json::{Value, json};

use crate::linux::host::Host;
use crate::{RuntimeError, Seccomp};

/// Syscalls that every container may use.
const SYSCALLS: &str = include_str!("syscalls.txt");

/// Syscalls that are allowed only with the capability that the kernel also requires for them.
const GATED: &[(&str, &str)] = &[
    ("CAP_BPF", "bpf"),
    ("CAP_DAC_READ_SEARCH", "open_by_handle_at"),
    ("CAP_PERFMON", "perf_event_open"),
    (
        "CAP_SYS_ADMIN",
        "bpf clone clone3 fanotify_init fsconfig fsmount fsopen fspick lookup_dcookie mount mount_setattr move_mount \
         open_tree open_tree_attr perf_event_open quotactl quotactl_fd setdomainname sethostname setns syslog umount \
         umount2 unshare",
    ),
    ("CAP_SYS_BOOT", "reboot"),
    ("CAP_SYS_CHROOT", "chroot"),
    ("CAP_SYSLOG", "syslog"),
    ("CAP_SYS_MODULE", "delete_module finit_module init_module"),
    ("CAP_SYS_NICE", "get_mempolicy mbind set_mempolicy set_mempolicy_home_node"),
    ("CAP_SYS_PACCT", "acct"),
    ("CAP_SYS_PTRACE", "kcmp pidfd_getfd process_madvise"),
    ("CAP_SYS_RAWIO", "ioperm iopl"),
    ("CAP_SYS_TIME", "clock_settime clock_settime64 settimeofday stime"),
    ("CAP_SYS_TTY_CONFIG", "vhangup"),
];

/// The allowed personalities: standard Linux, with 32-bit addresses or legacy `uname` output. The last value only
/// queries.
const PERSONALITIES: [u32; 5] = [0x0, 0x8, 0x2_0000, 0x2_0008, 0xffff_ffff];

/// All `clone` flags that create a namespace.
const CLONE_NAMESPACES: u64 = 0x7e02_0000;

/// The denied socket families. `AF_ALG` exposes the kernel's crypto code, and vsock sockets are not namespaced.
const AF_ALG: u64 = 38;
const AF_VSOCK: u64 = 40;

const EPERM: u32 = 1;
const ENOSYS: u32 = 38;

/// Returns the filter for a container with these capabilities (`CAP_...`), or `None` for no filter.
///
/// # Errors
/// Fails if a custom profile is malformed or the host does not support seccomp.
pub(crate) fn filter(profile: &Seccomp, capabilities: &[String], host: &Host) -> Result<Option<Value>, RuntimeError> {
    match profile {
        Seccomp::Unconfined => Ok(None),
        Seccomp::RuntimeDefault => Ok(host.has_seccomp().then(|| default(capabilities))),
        Seccomp::Localhost(file) => Err(invalid(&file.to_string_lossy(), "the profile file was not loaded")),
        Seccomp::Profile { name, .. } if !host.has_seccomp() => Err(invalid(name, "seccomp is not supported")),
        Seccomp::Profile { name, text } => parse(text).map(Some).map_err(|error| invalid(name, error)),
    }
}

fn invalid(name: &str, reason: impl ToString) -> RuntimeError {
    RuntimeError::Invalid { field: "seccomp profile", value: name.to_owned(), reason: reason.to_string() }
}

/// Parses a profile through its type, so that unknown fields never reach the OCI runtime.
fn parse(text: &[u8]) -> Result<Value, serde_json::Error> {
    serde_json::to_value(serde_json::from_slice::<LinuxSeccomp>(text)?)
}

/// Returns the `RuntimeDefault` seccomp filter for a container with these capabilities.
fn default(capabilities: &[String]) -> Value {
    let has = |capability: &str| capabilities.iter().any(|granted| granted == capability);

    let mut names: Vec<&str> = SYSCALLS.split_whitespace().collect();
    for (_, syscalls) in GATED.iter().filter(|(capability, _)| has(capability)) {
        names.extend(syscalls.split_whitespace());
    }
    names.sort_unstable();
    names.dedup();

    let mut rules = vec![json!({ "names": names, "action": "SCMP_ACT_ALLOW" })];
    rules.extend(PERSONALITIES.map(|domain| allow_if("personality", domain.into(), "SCMP_CMP_EQ", None)));

    // These are the socket families below, between and above the two denied ones.
    let families = [(AF_ALG, "SCMP_CMP_LT"), (AF_ALG + 1, "SCMP_CMP_EQ"), (AF_VSOCK, "SCMP_CMP_GT")];
    rules.extend(families.map(|(family, op)| allow_if("socket", family, op, None)));

    if !has("CAP_SYS_ADMIN") {
        rules.push(allow_if("clone", CLONE_NAMESPACES, "SCMP_CMP_MASKED_EQ", Some(0)));
        // A filter cannot inspect the flags of `clone3`, which are behind a pointer. `ENOSYS` makes C libraries fall
        // back to `clone`.
        rules.push(json!({ "names": ["clone3"], "action": "SCMP_ACT_ERRNO", "errnoRet": ENOSYS }));
    }

    json!({
        "defaultAction": "SCMP_ACT_ERRNO",
        "defaultErrnoRet": EPERM,
        "architectures": architectures(),
        "syscalls": rules,
    })
}

/// Allows a syscall depending on its first argument.
fn allow_if(name: &str, value: u64, op: &str, value_two: Option<u64>) -> Value {
    let mut argument = json!({ "index": 0, "value": value, "op": op });
    if let Some(two) = value_two {
        argument["valueTwo"] = json!(two);
    }

    json!({ "names": [name], "action": "SCMP_ACT_ALLOW", "args": [argument] })
}

/// Returns the architectures that this host's kernel can run.
fn architectures() -> &'static [&'static str] {
    match std::env::consts::ARCH {
        "x86_64" => &["SCMP_ARCH_X86_64", "SCMP_ARCH_X86", "SCMP_ARCH_X32"],
        "aarch64" => &["SCMP_ARCH_AARCH64", "SCMP_ARCH_ARM"],
        _ => &[],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(capabilities: &[&str]) -> Vec<Value> {
        let capabilities: Vec<String> = capabilities.iter().map(|capability| (*capability).to_owned()).collect();
        let typed: LinuxSeccomp =
            serde_json::from_value(default(&capabilities)).expect("the filter matches the OCI type");
        serde_json::to_value(typed).expect("JSON")["syscalls"].as_array().expect("a list").clone()
    }

    /// Checks whether a syscall is allowed regardless of its arguments.
    fn check(capabilities: &[&str], call: &str, expected: bool) {
        let all = rules(capabilities);
        let names = all[0]["names"].as_array().expect("names");
        assert_eq!(names.iter().any(|name| name == call), expected, "{call} with {capabilities:?}");
    }

    #[test]
    fn capability_allows_its_syscalls() {
        check(&[], "openat", true);
        check(&[], "mount", false);
        check(&["CAP_SYS_ADMIN"], "mount", true);
        check(&["CAP_SYS_ADMIN"], "clone3", true);
        check(&["CAP_SYS_TIME"], "clock_settime", true);
        check(&[], "ptrace", true);
        check(&[], "process_vm_readv", true);
        check(&[], "pidfd_getfd", false);
        check(&["CAP_SYS_PTRACE"], "pidfd_getfd", true);
        check(&["CAP_SYS_TIME"], "mount", false);
    }

    #[test]
    fn host_level_syscalls_are_never_allowed() {
        for call in ["kexec_load", "add_key", "keyctl", "userfaultfd", "io_uring_setup", "pivot_root", "swapon"] {
            check(&["CAP_SYS_ADMIN", "CAP_SYS_BOOT", "CAP_SYS_MODULE"], call, false);
        }
    }

    #[test]
    fn denies_only_crypto_and_vsock_sockets() {
        let all = rules(&[]);
        let allows = |family: u64| {
            all.iter().filter(|rule| rule["names"][0] == "socket").any(|rule| {
                let value = rule["args"][0]["value"].as_u64().expect("a number");
                match rule["args"][0]["op"].as_str() {
                    Some("SCMP_CMP_LT") => family < value,
                    Some("SCMP_CMP_EQ") => family == value,
                    Some("SCMP_CMP_GT") => family > value,
                    other => panic!("unexpected operator {other:?}"),
                }
            })
        };

        assert_eq!((0..64).filter(|family| !allows(*family)).collect::<Vec<_>>(), [AF_ALG, AF_VSOCK]);
    }

    #[test]
    fn creating_namespaces_needs_sys_admin() {
        let of_clone = |all: Vec<Value>| all.into_iter().filter(|rule| rule["names"][0] == "clone").collect::<Vec<_>>();
        let masked = json!([{ "index": 0, "value": CLONE_NAMESPACES, "valueTwo": 0, "op": "SCMP_CMP_MASKED_EQ" }]);
        assert_eq!(of_clone(rules(&[]))[0]["args"], masked);
        assert!(of_clone(rules(&["CAP_SYS_ADMIN"])).is_empty());
    }

    #[test]
    fn custom_profile_is_used_or_rejected_by_name() {
        let host = Host::read().expect("reads the host's capabilities and limits");
        let load = |text: &str| {
            filter(&Seccomp::Profile { name: "p.json".into(), text: text.as_bytes().into() }, &[], &host)
                .map_err(|error| error.to_string())
        };

        assert_eq!(
            load(r#"{"defaultAction":"SCMP_ACT_LOG","more":1}"#),
            Ok(Some(json!({ "defaultAction": "SCMP_ACT_LOG" })))
        );

        let error = load(r#"{"defaultAction":"SCMP_ACT_NONE"}"#).expect_err("no such action");
        assert!(error.starts_with(r#"seccomp profile "p.json": unknown variant"#), "{error}");
        assert!(load("{").is_err());
    }
}
