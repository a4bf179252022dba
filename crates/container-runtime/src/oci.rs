//! Builds the OCI runtime spec of a container. It follows containerd's CRI plugin. Only [`devices`] does I/O.
//!
//! See <https://github.com/opencontainers/runtime-spec/blob/v1.0.2/config.md>.

mod capabilities;
pub(crate) mod devices;
mod mounts;
mod process;
mod resources;
pub(crate) mod sandbox;
mod seccomp;
mod user;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

pub(crate) use mounts::enclosing_mount;
pub(crate) use process::{arguments, exec};
pub(crate) use resources::{forbid_swap, linux_resources};
use serde_json::{Value, json};
pub(crate) use user::{ResolvedUser, UserDatabase};

use crate::linux::host::Host;
use crate::linux::selinux::SeLinuxLabels;
use crate::{ContainerSpec, Hook, ImageConfig, Namespaces, RuntimeError};

/// Paths that are masked in unprivileged containers, because they expose the host.
const MASKED: &[&str] = &[
    "/proc/acpi",
    "/proc/asound",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/sys/firmware",
    "/sys/devices/virtual/powercap",
];

/// Paths that are read-only in unprivileged containers.
const READ_ONLY: &[&str] = &["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];

/// The default `PATH` if the image sets none.
const PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Prefixes of sysctls that belong to a pod's namespaces. All others belong to the host.
const NETWORK_SYSCTLS: &str = "net.";
const IPC_SYSCTLS: &[&str] = &["kernel.shm", "kernel.msg", "kernel.sem", "fs.mqueue."];

/// The inputs for a container's OCI spec.
#[derive(Debug)]
pub(crate) struct Input<'a> {
    pub(crate) spec: &'a ContainerSpec,
    pub(crate) image: &'a ImageConfig,
    pub(crate) user: ResolvedUser,
    pub(crate) namespaces: &'a Namespaces,
    /// The sandbox's pinned namespaces and its `/dev/shm`.
    pub(crate) ipc: PathBuf,
    pub(crate) uts: PathBuf,
    pub(crate) shm: PathBuf,
    /// The PID namespace to join, if any.
    pub(crate) pid: Option<PathBuf>,
    pub(crate) cgroup: &'a Path,
    /// Whether the host uses cgroup v2.
    pub(crate) cgroup_unified: bool,
    /// Whether the OCI runtime can limit huge pages.
    pub(crate) has_huge_pages: bool,
    /// Whether swap can be limited.
    pub(crate) has_swap: bool,
    pub(crate) host: &'a Host,
    /// Additional options for mounting `/sys/fs/cgroup`.
    pub(crate) cgroup_mount_options: &'a [&'a str],
    /// Whether the OCI runtime can make submounts read-only.
    pub(crate) has_recursive_read_only: bool,
    /// The hard limit on open files.
    pub(crate) open_files_max: u64,
    pub(crate) devices: Vec<devices::Device>,
    pub(crate) selinux: Option<&'a SeLinuxLabels>,
}

/// Builds a container's OCI spec.
pub(crate) fn container(input: &Input<'_>) -> Result<Value, RuntimeError> {
    let spec = input.spec;
    let capabilities = capabilities::resolve(&spec.security, input.host);

    Ok(json!({
        "ociVersion": "1.0.2",
        "hooks": hooks_by_stage(&spec.hooks),
        "root": { "path": "rootfs", "readonly": spec.security.read_only_root },
        "process": process::build(input, &capabilities)?,
        "mounts": mounts::build(input)?,
        "linux": linux(input, &capabilities)?,
    }))
}

/// Builds the `linux` section of a container's OCI spec.
fn linux(input: &Input<'_>, capabilities: &[String]) -> Result<Value, RuntimeError> {
    let security = &input.spec.security;
    let mut linux = json!({
        "cgroupsPath": input.cgroup,
        "devices": input.devices,
        "namespaces": namespaces(input),
        "resources": resources::build(input),
    });

    if let Some(filter) = seccomp::filter(&security.seccomp, capabilities, input.host)? {
        linux["seccomp"] = filter;
    }

    if let Some(labels) = input.selinux {
        linux["mountLabel"] = json!(labels.file.to_string());
    }

    if let Some(users) = &input.namespaces.users {
        let ids = json!([{ "containerID": 0, "hostID": users.first, "size": users.count }]);
        linux["uidMappings"] = ids.clone();
        linux["gidMappings"] = ids;
    }

    if !security.privileged && !security.unmasked_proc {
        linux["maskedPaths"] = MASKED.iter().copied().chain(input.host.masked_paths()).collect();
        linux["readonlyPaths"] = json!(READ_ONLY);
    }

    if let Some(propagation) = mounts::root_propagation(&input.spec.mounts) {
        linux["rootfsPropagation"] = json!(propagation);
    }

    Ok(linux)
}

fn hooks_by_stage(hooks: &[Hook]) -> BTreeMap<&str, Vec<Value>> {
    let mut stages: BTreeMap<&str, Vec<Value>> = BTreeMap::new();

    for hook in hooks {
        let mut entry = json!({ "path": hook.path, "args": hook.args, "env": hook.env });
        if let Some(seconds) = hook.timeout {
            entry["timeout"] = seconds.into();
        }
        stages.entry(&hook.stage).or_default().push(entry);
    }

    stages
}

/// Rejects sysctls that would affect the host.
pub(crate) fn check_sysctls<'a>(
    names: impl Iterator<Item = &'a String>,
    namespaces: &Namespaces,
) -> Result<(), RuntimeError> {
    for name in names {
        let is_pod_network = name.starts_with(NETWORK_SYSCTLS) && namespaces.network.is_some();
        let is_pod_ipc = IPC_SYSCTLS.iter().any(|prefix| name.starts_with(prefix)) && !namespaces.host_ipc;
        // A slash maps to a dot in the path, so two adjacent separators could form `..`.
        let is_well_formed = name.split(['.', '/']).all(|part| !part.is_empty());
        if !is_well_formed || !(is_pod_network || is_pod_ipc) {
            return Err(RuntimeError::Invalid {
                field: "sysctl",
                value: name.clone(),
                reason: "does not belong to the pod's namespaces; set it on the host".into(),
            });
        }
    }

    Ok(())
}

/// Returns the container's namespaces for its OCI spec. An entry with a `path` joins an existing namespace, and one
/// without creates a new one. A type without an entry is shared with the host.
fn namespaces(input: &Input<'_>) -> Vec<Value> {
    let mut namespaces = vec![json!({ "type": "mount" })];
    if let Some(users) = &input.namespaces.users {
        namespaces.push(json!({ "type": "user", "path": users.path }));
    }
    if let Some(network) = &input.namespaces.network {
        namespaces.push(json!({ "type": "network", "path": network }));
        namespaces.push(json!({ "type": "uts", "path": input.uts }));
    }
    if !input.namespaces.host_ipc {
        namespaces.push(json!({ "type": "ipc", "path": input.ipc }));
    }

    match &input.pid {
        _ if input.namespaces.host_pid => {}
        Some(path) => namespaces.push(json!({ "type": "pid", "path": path })),
        None => namespaces.push(json!({ "type": "pid" })),
    }

    // As in containerd, a privileged container stays in the host's cgroup namespace.
    if input.cgroup_unified && !input.spec.security.privileged {
        namespaces.push(json!({ "type": "cgroup" }));
    }

    namespaces
}

#[cfg(test)]
mod tests;
