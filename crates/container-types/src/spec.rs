//! Specifications of sandboxes, containers and exec commands. These are plain data, and their defaults match a pod's.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::{CdiDevice, CdiMount, ContainerId, SandboxId};

/// Identifies a pod. It is stored with each record, so that a restarted caller can find its pods by listing.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PodRef {
    /// `metadata.uid`.
    pub uid: String,
    /// `metadata.namespace`.
    pub namespace: String,
    /// `metadata.name`.
    pub name: String,
}

/// The namespaces of a pod. The pod shares all other namespaces with the host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Namespaces {
    /// The pod's network namespace, created elsewhere, for example under `/run/netns`. `None` uses the host's network
    /// and hostname.
    pub network: Option<PathBuf>,
    /// Share the host's IPC namespace and `/dev/shm`.
    pub host_ipc: bool,
    /// Share the host's PID namespace.
    pub host_pid: bool,
    /// Share one PID namespace between all containers, instead of one each.
    #[serde(default)]
    pub shared_pid: bool,
    /// The pod's user namespace, which also owns its network namespace. `None` uses the host's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub users: Option<UserNamespaceSpec>,
}

/// A pod's user namespace and its range of host IDs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserNamespaceSpec {
    /// The file at which the namespace is pinned. It is created on demand, and its directory must exist.
    pub path: PathBuf,
    /// The host ID of the namespace's root user.
    pub first: u32,
    /// The number of IDs.
    pub count: u32,
}

/// The specification of a pod sandbox: its namespaces, hostname and `/dev/shm`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SandboxSpec {
    /// The pod that owns the sandbox.
    pub pod: PodRef,
    /// The number of earlier sandboxes of this pod.
    pub attempt: u32,
    /// The hostname. Unused with host networking.
    pub hostname: String,
    /// The pod's namespaces.
    pub namespaces: Namespaces,
    /// Namespaced sysctls such as `net.core.somaxconn`. A slash stands for a dot inside a component.
    pub sysctls: BTreeMap<String, String>,
    /// The SELinux level of the pod. Empty means one that no other pod on the node has.
    pub selinux_level: String,
    /// The RuntimeClass handler. Empty means the default.
    pub handler: String,
    /// The parent of the containers' cgroups, as an absolute path within each hierarchy.
    pub cgroup_parent: PathBuf,
    /// Limits for the whole pod, which also size a sandbox kernel or VM.
    pub resources: Resources,
    /// The pod's annotations, some of which are passed to the shim.
    pub annotations: BTreeMap<String, String>,
    /// Labels that are returned in listings. Keys and values together must stay under 4 KiB.
    pub labels: BTreeMap<String, String>,
}

/// The specification of one container attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ContainerSpec {
    /// The sandbox to run in.
    pub sandbox: SandboxId,
    /// The container's name in the pod.
    pub name: String,
    /// The number of earlier attempts of this container.
    pub attempt: u32,
    /// The image, which must be present on the node.
    pub image: String,
    /// Replaces the image's entrypoint and command.
    pub command: Vec<String>,
    /// Replaces the image's command.
    pub args: Vec<String>,
    /// Added to the image's environment. A later variable overrides an earlier one.
    pub env: Environment,
    /// The value of `HOSTNAME` unless the image or [`Self::env`] sets it.
    pub hostname: String,
    /// Replaces the image's working directory.
    pub working_dir: Option<PathBuf>,
    /// Bind mounts from the host.
    pub mounts: Vec<Mount>,
    /// Host devices to expose.
    pub devices: Vec<HostDevice>,
    /// Devices from CDI specs. They replace other devices at the same path.
    pub cdi_devices: Vec<CdiDevice>,
    /// Mounts from CDI specs. They replace other mounts at the same path.
    pub cdi_mounts: Vec<CdiMount>,
    /// The directory for the volumes that the image declares. The runtime creates it, and deletes it with the
    /// container. `None` ignores those volumes.
    pub anonymous_volumes_dir: Option<PathBuf>,
    /// OCI hooks.
    pub hooks: Vec<Hook>,
    /// Resource limits.
    pub resources: Resources,
    /// The identity and privileges.
    pub security: Security,
    /// A running container whose PID namespace this one joins.
    pub pid_target: Option<ContainerId>,
    /// Allocate a terminal.
    pub tty: bool,
    /// Keep stdin open for attached clients.
    pub stdin: bool,
    /// Close stdin when the first client closes its input.
    pub stdin_once: bool,
    /// The log file; see [`crate::log::log_path`]. `None` discards the output.
    pub log_path: Option<PathBuf>,
    /// The rotation size in bytes and the number of files to keep. `None` uses the defaults.
    pub log_limits: Option<(u64, usize)>,
    /// Labels that are returned in listings. Keys and values together must stay under 4 KiB.
    pub labels: BTreeMap<String, String>,
}

/// Environment variables. `Debug` prints only the names, because values may be secret.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Environment(pub Vec<(String, String)>);

impl std::fmt::Debug for Environment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.0.iter().map(|(name, _)| name)).finish()
    }
}

/// A bind mount of a host directory or file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mount {
    /// The absolute path on the host.
    pub source: PathBuf,
    /// The path in the container. A relative path starts at its root.
    pub target: PathBuf,
    /// Mount read-only.
    pub read_only: bool,
    /// Make the mounts below the source read-only too.
    pub recursive_read_only: bool,
    /// Give the source's files the container's SELinux label. Never set this for files that the host uses.
    pub relabel: bool,
    /// Whether the files can outlive the pod. A volume that the image declares never diverts writes from such a mount.
    pub persistent: bool,
    /// Whether ownership is already mapped for the pod's user namespace. Otherwise an idmapped mount is created.
    pub idmapped: bool,
    /// Additional mount(8) options. A pod with a user namespace cannot lift restrictions that the host has set.
    pub options: Vec<&'static str>,
    /// The mount propagation mode.
    pub propagation: Propagation,
}

/// A host device, or a directory of devices, exposed in a container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostDevice {
    /// The path on the host.
    pub source: PathBuf,
    /// The path in the container.
    pub target: PathBuf,
    /// The permissions: `r` (read), `w` (write) and `m` (mknod). Empty means all.
    pub access: String,
}

/// An OCI hook: a host binary that the OCI runtime runs for a container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hook {
    /// The stage as named in the OCI runtime spec, such as `createContainer`.
    pub stage: String,
    /// The binary's path.
    pub path: PathBuf,
    /// The arguments, starting with the binary's name.
    pub args: Vec<String>,
    /// The environment, as `NAME=value`.
    pub env: Vec<String>,
    /// The timeout in seconds.
    pub timeout: Option<i64>,
}

/// `mountPropagation`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Propagation {
    /// `None`: mounts do not propagate in either direction.
    #[default]
    Private,
    /// `HostToContainer`.
    FromHost,
    /// `Bidirectional`.
    Both,
}

/// Cgroup settings. `None` means unlimited.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resources {
    /// The relative CPU weight, from 2 to 262,144. One CPU is 1,024.
    pub cpu_shares: Option<u64>,
    /// CPU time per period in microseconds, at least 1,000.
    pub cpu_quota: Option<i64>,
    /// The CFS period, in microseconds.
    pub cpu_period: Option<u64>,
    /// The memory limit in bytes.
    pub memory_bytes_max: Option<i64>,
    /// The limit on processes and threads.
    pub pids_max: Option<i64>,
    /// Huge page limits in bytes, by page size. Unlisted sizes get none. `None` means unlimited.
    pub huge_pages: Option<BTreeMap<u64, u64>>,
    /// The OOM score adjustment, from -1,000 to 1,000. It is raised to the minimum that the host permits.
    pub oom_score_adj: Option<i32>,
}

/// `securityContext`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Security {
    /// Overrides the image's user.
    pub user: Option<u32>,
    /// The primary group. `None` uses the user's group from the image's `/etc/passwd`, or 0.
    pub group: Option<u32>,
    /// Supplemental groups.
    pub groups: Vec<u32>,
    /// Capabilities to add to the default set. `ALL` adds all that the host has.
    pub add_capabilities: Vec<String>,
    /// Capabilities to drop.
    pub drop_capabilities: Vec<String>,
    /// Run with nearly all privileges of the host's root user.
    pub privileged: bool,
    /// Leave `/proc` unmasked and writable as far as the kernel allows (`procMount: Unmasked`).
    pub unmasked_proc: bool,
    /// Mount the root filesystem read-only.
    pub read_only_root: bool,
    /// Prevent setuid binaries from gaining privileges (`allowPrivilegeEscalation: false`).
    pub no_new_privileges: bool,
    /// Use only [`Self::groups`], without those from the image's `/etc/group` (`supplementalGroupsPolicy: Strict`).
    pub strict_groups: bool,
    /// The seccomp profile.
    pub seccomp: Seccomp,
    /// The AppArmor profile.
    pub app_armor: AppArmor,
    /// Changes to the pod's SELinux label.
    pub selinux: SeLinuxOptions,
}

/// `appArmorProfile`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum AppArmor {
    /// No profile.
    #[default]
    Unconfined,
    /// The default profile if the host can enforce it, and otherwise none.
    ///
    /// The kubelet replaces this variant with one of the others before it creates the container.
    HostDefault,
    /// The profile with this name, which must be loaded.
    Profile(String),
}

/// `seccompProfile`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Seccomp {
    /// No syscall filtering.
    #[default]
    Unconfined,
    /// The default profile, which allows what ordinary programs need.
    RuntimeDefault,
    /// A profile file, given by its path relative to the node's seccomp profile directory.
    ///
    /// The kubelet reads the file and replaces this variant with [`Self::Profile`] before it creates the container.
    Localhost(PathBuf),
    /// A custom profile from a file on the host.
    Profile {
        /// The name used in errors.
        name: String,
        /// The JSON, in the format of `linux.seccomp` in the OCI runtime spec.
        text: Box<[u8]>,
    },
}

/// `seLinuxOptions`. An empty field keeps that part of the default label.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct SeLinuxOptions {
    /// The user of processes and files, such as `system_u`.
    pub user: String,
    /// The role of processes, such as `system_r`.
    pub role: String,
    /// The type of processes, such as `spc_t`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The level of processes and files, such as `s0:c1,c2`.
    pub level: String,
}

/// A command to execute in a running container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExecSpec {
    /// The executable and its arguments.
    pub command: Vec<String>,
    /// Allocate a terminal, which merges stderr into stdout.
    pub tty: bool,
    /// Whether the caller writes to stdin.
    pub stdin: bool,
    /// Whether the command keeps running if the caller leaves, as for `kubectl exec`. Otherwise it is killed.
    pub outlives_caller: bool,
}
