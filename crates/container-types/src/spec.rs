//! What a caller wants: sandboxes, containers, commands in them. Plain data; the defaults are a pod's defaults.

use std::{collections::BTreeMap, path::PathBuf};

use serde::{Deserialize, Serialize};

use crate::{ContainerId, SandboxId};

/// Which pod something belongs to. Kept with it, so that a restarted caller finds its pods by listing.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PodRef {
    /// `metadata.uid`.
    pub uid: String,
    /// `metadata.namespace`.
    pub namespace: String,
    /// `metadata.name`.
    pub name: String,
}

/// Which namespaces a pod has of its own; the others are the host's.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Namespaces {
    /// The pod's network namespace, made by others, as under `/run/netns`. `None`: the host's, and its host name.
    pub network: Option<PathBuf>,
    /// Share the host's IPC namespace and `/dev/shm`.
    pub host_ipc: bool,
    /// Share the host's process namespace.
    pub host_pid: bool,
    /// One process namespace for all containers; else each has its own.
    #[serde(default)]
    pub shared_pid: bool,
    /// Users of its own, to whom its network namespace belongs, too. `None`: the host's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub users: Option<Users>,
}

/// Ids of the host that are a pod's own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Users {
    /// Where their namespace is mounted, and is made if it is not; a file, whose folder is there.
    pub path: PathBuf,
    /// Who is root there.
    pub first: u32,
    /// How many there are.
    pub count: u32,
}

/// The ground a pod's containers stand on: namespaces, host name, `/dev/shm`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SandboxSpec {
    /// Whose it is.
    pub pod: PodRef,
    /// How many there were before, for this pod.
    pub attempt: u32,
    /// The host name within; unused with the host's network.
    pub hostname: String,
    /// Namespaces of its own.
    pub namespaces: Namespaces,
    /// Kernel settings of those namespaces, such as `net.core.somaxconn`; a slash is a dot within a part.
    pub sysctls: BTreeMap<String, String>,
    /// Which program runs its containers, as RuntimeClasses name it; empty: the usual one.
    pub handler: String,
    /// The cgroup that holds the containers' cgroups, absolute, below the root of every hierarchy.
    pub cgroup_parent: PathBuf,
    /// Bounds of all containers together: kernels and machines of a pod's own are made as large.
    pub resources: Resources,
    /// The pod's annotations, of which such a machine is told some.
    pub annotations: BTreeMap<String, String>,
    /// Further facts the caller wants back when listing. Keys and values together stay under 4 KiB.
    pub labels: BTreeMap<String, String>,
}

/// One attempt of one container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ContainerSpec {
    /// Where it runs.
    pub sandbox: SandboxId,
    /// The container's name in the pod.
    pub name: String,
    /// How many there were before, of this name in this pod.
    pub attempt: u32,
    /// An image that is present.
    pub image: String,
    /// Replaces the image's entrypoint, and its command.
    pub command: Vec<String>,
    /// Replaces the image's command.
    pub args: Vec<String>,
    /// Added to the image's environment; a later one of the same name wins.
    pub env: Environment,
    /// Replaces the image's working directory.
    pub working_dir: Option<PathBuf>,
    /// What of the host is seen inside.
    pub mounts: Vec<Mount>,
    /// Devices of the host that it has.
    pub devices: Vec<HostDevice>,
    /// Programs of the host that ready it.
    pub hooks: Vec<Hook>,
    /// What it may use.
    pub resources: Resources,
    /// Who it is and what it may do.
    pub security: Security,
    /// It is in the process namespace of this container, which runs.
    pub beside: Option<ContainerId>,
    /// It gets a terminal.
    pub tty: bool,
    /// It reads what those write who are attached to it.
    pub stdin: bool,
    /// Its input ends when the first of them ends it.
    pub stdin_once: bool,
    /// The file its output goes to; see [`crate::log::log_path`]. `None`: nowhere.
    pub log_path: Option<PathBuf>,
    /// Bytes at which that is put aside, and how many such files are kept; `None`: the usual ones.
    pub log_limits: Option<(u64, usize)>,
    /// Further facts the caller wants back when listing. Keys and values together stay under 4 KiB.
    pub labels: BTreeMap<String, String>,
}

/// Names and values; `Debug` shows the names only, for values may be secret.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Environment(pub Vec<(String, String)>);

impl std::fmt::Debug for Environment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.0.iter().map(|(name, _)| name)).finish()
    }
}

/// A folder or file of the host, seen in a container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mount {
    /// On the host; absolute.
    pub source: PathBuf,
    /// In the container; absolute.
    pub target: PathBuf,
    /// No writes through it.
    pub read_only: bool,
    /// No programs in it.
    pub no_exec: bool,
    /// Its files have the owners that users of the pod's own are to see; else they are given them.
    pub owned: bool,
    /// Further options of mount(8). A pod with users of its own cannot take away what its host has forbidden.
    pub options: Vec<&'static str>,
    /// What happens to mounts made later below it.
    pub propagation: Propagation,
}

/// A device of the host, or a folder of them, in a container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostDevice {
    /// On the host.
    pub source: PathBuf,
    /// In the container.
    pub target: PathBuf,
    /// Whether it may be read, written and made there: `r`, `w`, `m`. Empty: all of it.
    pub access: String,
}

/// A program of the host that the low-level runtime runs for a container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hook {
    /// When, as the runtime specification calls it: `createContainer`, say.
    pub stage: String,
    /// Where it is.
    pub path: PathBuf,
    /// Its arguments, its own name first.
    pub args: Vec<String>,
    /// Its variables, `NAME=value`.
    pub env: Vec<String>,
    /// Seconds that it may take.
    pub timeout: Option<i64>,
}

/// `mountPropagation`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Propagation {
    /// `None`: neither side sees the other's.
    #[default]
    Private,
    /// `HostToContainer`.
    FromHost,
    /// `Bidirectional`.
    Both,
}

/// Bounds of a container; `None` is no bound.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Resources {
    /// Share of a busy CPU, in 1,024ths; 2 to 262,144.
    pub cpu_shares: Option<u64>,
    /// CPU time per period, in microseconds; 1,000 at least.
    pub cpu_quota: Option<i64>,
    /// The period, in microseconds.
    pub cpu_period: Option<u64>,
    /// Memory, in bytes.
    pub memory_bytes_max: Option<i64>,
    /// Processes and threads.
    pub pids_max: Option<i64>,
    /// Bytes of huge pages, by the size of a page; those of other sizes are none. `None`: as many as there are.
    pub huge_pages: Option<BTreeMap<u64, u64>>,
    /// Which is killed first when the host is out of memory, -1,000 to 1,000. Raised to what this host permits.
    pub oom_score_adj: Option<i32>,
}

/// `securityContext`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Security {
    /// Instead of the image's user.
    pub user: Option<User>,
    /// Further groups.
    pub groups: Vec<u32>,
    /// Added to the default set, without `CAP_`; `ALL` for all that this host has.
    pub add_capabilities: Vec<String>,
    /// Taken from it.
    pub drop_capabilities: Vec<String>,
    /// Nearly as the host's root.
    pub privileged: bool,
    /// All of `/proc` is there, and can be written as far as the kernel lets it (`procMount: Unmasked`).
    pub whole_proc: bool,
    /// The root filesystem cannot be written.
    pub read_only_root: bool,
    /// Set-user-id programs have no effect (`allowPrivilegeEscalation: false`).
    pub no_new_privileges: bool,
    /// Bounds of processes, lowered to what this host permits.
    pub rlimits: Vec<Rlimit>,
    /// Only [`Self::groups`], not those that the image's `/etc/group` names (`supplementalGroupsPolicy: Strict`).
    pub strict_groups: bool,
    /// Which system calls it may make.
    pub seccomp: Seccomp,
    /// The AppArmor profile that confines it; it is loaded.
    pub app_armor: Option<String>,
}

/// `seccompProfile`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Seccomp {
    /// All that the kernel grants.
    #[default]
    Unconfined,
    /// What ordinary programs need.
    RuntimeDefault,
    /// As this file says; relative to the node's folder of profiles.
    ///
    /// The kubelet reads the file and replaces this variant with [`Self::Profile`] before it creates the container.
    Localhost(PathBuf),
    /// As a file of the host says.
    Profile {
        /// What errors call it.
        name: String,
        /// JSON, as in the runtime specification's `linux.seccomp`.
        text: Box<[u8]>,
    },
}

/// Who a process runs as.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct User {
    /// User.
    pub uid: u32,
    /// Group; `None`: the one the image's `/etc/passwd` names, else 0.
    pub gid: Option<u32>,
}

/// A bound of a process, see `getrlimit(2)`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rlimit {
    /// As `RLIMIT_NOFILE`.
    pub name: String,
    /// What it starts with.
    pub soft: u64,
    /// How far it may raise it.
    pub hard: u64,
}

/// A command to run in a container that runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExecSpec {
    /// Program and arguments.
    pub command: Vec<String>,
    /// It gets a terminal; then there is no separate standard error.
    pub tty: bool,
    /// The caller writes its standard input.
    pub stdin: bool,
}
