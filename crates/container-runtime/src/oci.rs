//! Builds the OCI runtime spec of a container. These functions do no I/O. SELinux is not supported.
//!
//! See <https://github.com/opencontainers/runtime-spec/blob/v1.0.2/config.md>.

pub(crate) mod devices;
pub(crate) mod sandbox;
mod seccomp;
mod user;

use std::path::{Path, PathBuf};

use serde_json::{Value, json};
pub(crate) use user::{ResolvedUser, resolve};

use crate::cgroup::huge_pages;
use crate::host::Host;
use crate::{AppArmor, ContainerSpec, ExecSpec, ImageConfig, Mount, Namespaces, Propagation, Resources, RuntimeError};

/// The default capabilities, without `CAP_`. The same as in containerd and Docker.
const CAPABILITIES: &[&str] = &[
    "CHOWN",
    "DAC_OVERRIDE",
    "FSETID",
    "FOWNER",
    "MKNOD",
    "NET_RAW",
    "SETGID",
    "SETUID",
    "SETFCAP",
    "SETPCAP",
    "NET_BIND_SERVICE",
    "SYS_CHROOT",
    "KILL",
    "AUDIT_WRITE",
];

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

/// The default CFS period, in microseconds.
const CPU_PERIOD: u64 = 100_000;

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
    /// The device nodes: all of the host's for a privileged container, otherwise the requested ones.
    pub(crate) devices: Vec<Value>,
}

/// Builds a container's OCI spec.
pub(crate) fn container(input: &Input<'_>) -> Result<Value, RuntimeError> {
    let (spec, security) = (input.spec, &input.spec.security);
    let mut linux = json!({
        "cgroupsPath": input.cgroup,
        "namespaces": namespaces(input),
        "resources": resources(input),
    });
    let capabilities = capabilities(input)?;
    if let Some(filter) = seccomp::filter(&security.seccomp, &capabilities, input.host)? {
        linux["seccomp"] = filter;
    }
    linux["devices"] = json!(input.devices);
    if let Some(users) = &input.namespaces.users {
        let ids = json!([{ "containerID": 0, "hostID": users.first, "size": users.count }]);
        (linux["uidMappings"], linux["gidMappings"]) = (ids.clone(), ids);
    }
    if !security.privileged && !security.unmasked_proc {
        linux["maskedPaths"] = MASKED.iter().copied().chain(input.host.masked_paths()).collect();
        linux["readonlyPaths"] = json!(READ_ONLY);
    }
    if spec.mounts.iter().any(|mount| mount.propagation != Propagation::Private) {
        linux["rootfsPropagation"] = json!("rslave");
    }
    if spec.mounts.iter().any(|mount| mount.propagation == Propagation::Both) {
        linux["rootfsPropagation"] = json!("rshared");
    }
    let mut hooks = json!({});
    for hook in &spec.hooks {
        let hook_spec = json!({ "path": hook.path, "args": hook.args, "env": hook.env });
        let hook_spec = with_timeout(hook_spec, hook.timeout);
        match hooks.get_mut(&hook.stage).and_then(Value::as_array_mut) {
            Some(all) => all.push(hook_spec),
            None => hooks[&hook.stage] = json!([hook_spec]),
        }
    }
    Ok(json!({
        "ociVersion": "1.0.2",
        "hooks": hooks,
        "root": { "path": "rootfs", "readonly": security.read_only_root },
        "process": process(input, &capabilities)?,
        "mounts": mounts(input)?,
        "linux": linux,
    }))
}

fn with_timeout(mut hook_spec: Value, timeout: Option<i64>) -> Value {
    timeout.into_iter().for_each(|seconds| hook_spec["timeout"] = seconds.into());
    hook_spec
}

/// Builds the process spec for an exec from the container's spec.
pub(crate) fn exec(container: &Value, spec: &ExecSpec) -> Result<Value, RuntimeError> {
    if spec.command.is_empty() {
        return Err(RuntimeError::Invalid { field: "command", value: String::new(), reason: "nothing to run".into() });
    }
    let mut process = container["process"].clone();
    process["args"] = json!(spec.command);
    process["terminal"] = json!(spec.tty);
    if spec.tty {
        set_term(&mut process);
    }
    Ok(process)
}

/// Rejects sysctls that would affect the host.
pub(crate) fn check_sysctls<'a>(
    names: impl Iterator<Item = &'a String>,
    namespaces: &Namespaces,
) -> Result<(), RuntimeError> {
    for name in names {
        let network = name.starts_with(NETWORK_SYSCTLS) && namespaces.network.is_some();
        let ipc = IPC_SYSCTLS.iter().any(|prefix| name.starts_with(prefix)) && !namespaces.host_ipc;
        // A slash maps to a dot in the path, so two adjacent separators could form `..`.
        let plain = name.split(['.', '/']).all(|part| !part.is_empty());
        if !plain || !(network || ipc) {
            return Err(RuntimeError::Invalid {
                field: "sysctl",
                value: name.clone(),
                reason: "does not belong to the pod's namespaces; set it on the host".into(),
            });
        }
    }
    Ok(())
}

fn process(input: &Input<'_>, capabilities: &[String]) -> Result<Value, RuntimeError> {
    let (spec, security, image) = (input.spec, &input.spec.security, input.image);
    // The primary group is also a supplemental group, so that a setgid binary cannot shed it (CVE-2023-25173).
    let mut groups = vec![input.user.gid];
    let of_image: &[u32] = if security.strict_groups { &[] } else { &input.user.groups };
    for group in of_image.iter().chain(&security.groups) {
        if !groups.contains(group) {
            groups.push(*group);
        }
    }
    let cwd = spec.working_dir.clone().unwrap_or_else(|| image.working_dir.clone().into());
    let cwd = if cwd.as_os_str().is_empty() { PathBuf::from("/") } else { cwd };
    // A non-root process loses these capabilities at `execve`, except for its binary's file capabilities. With
    // `noNewPrivileges`, the kernel grants file capabilities only if they were permitted before.
    let mut process = json!({
        "args": arguments(spec, image)?,
        "env": environment(spec, image),
        "cwd": cwd,
        "terminal": spec.tty,
        "user": { "uid": input.user.uid, "gid": input.user.gid, "additionalGids": groups },
        "capabilities": { "bounding": capabilities, "effective": capabilities, "permitted": capabilities },
        "noNewPrivileges": security.no_new_privileges,
        "rlimits": rlimits(input)?,
    });
    match &security.app_armor {
        AppArmor::Unconfined => {}
        AppArmor::Profile(name) => process["apparmorProfile"] = json!(name),
        AppArmor::HostDefault => {
            let reason = "the default profile was not resolved".to_owned();
            return Err(RuntimeError::Invalid { field: "AppArmor profile", value: String::new(), reason });
        }
    }
    if let Some(adjustment) = spec.resources.oom_score_adj {
        process["oomScoreAdj"] = json!(input.host.clamp_oom_score_adj(adjustment));
    }
    if spec.tty {
        set_term(&mut process);
    }
    Ok(process)
}

fn set_term(process: &mut Value) {
    if let Some(env) = process["env"].as_array_mut()
        && !env.iter().any(|one| one.as_str().is_some_and(|one| one.starts_with("TERM=")))
    {
        env.push(json!("TERM=xterm"));
    }
}

/// Returns the command line. The pod's settings override the image's.
pub(crate) fn arguments(spec: &ContainerSpec, image: &ImageConfig) -> Result<Vec<String>, RuntimeError> {
    let entrypoint = if spec.command.is_empty() { &image.entrypoint } else { &spec.command };
    let image_command: &[String] = if spec.command.is_empty() { &image.command } else { &[] };
    let arguments = if spec.args.is_empty() { image_command } else { &spec.args };
    let all: Vec<String> = entrypoint.iter().chain(arguments).cloned().collect();
    if all.is_empty() {
        let reason = "neither the image nor the pod specifies a command; set command".to_owned();
        return Err(RuntimeError::Invalid { field: "image", value: spec.image.clone(), reason });
    }
    Ok(all)
}

fn environment(spec: &ContainerSpec, image: &ImageConfig) -> Vec<String> {
    let own = spec.env.0.iter().map(|(name, value)| format!("{name}={value}"));
    let mut all: Vec<String> = Vec::new();
    for one in std::iter::once(PATH.to_owned()).chain(image.env.iter().cloned()).chain(own) {
        let name = one.split('=').next().unwrap_or_default();
        match all.iter_mut().find(|known| known.split('=').next() == Some(name)) {
            Some(known) => *known = one,
            None => all.push(one),
        }
    }
    all
}

/// Returns the capability set. As in containerd, `ALL` applies first, then the named additions, then the named drops.
fn capabilities(input: &Input<'_>) -> Result<Vec<String>, RuntimeError> {
    let security = &input.spec.security;
    let named = |names: &[String]| -> Result<Vec<String>, RuntimeError> {
        let mut found = Vec::new();
        for name in names {
            let plain = name.to_uppercase();
            let plain = plain.strip_prefix("CAP_").unwrap_or(&plain);
            match plain {
                "ALL" => {}
                known if Host::is_capability(known) => found.push(known.to_owned()),
                _ => {
                    let reason = "is not a known capability".to_owned();
                    return Err(RuntimeError::Invalid { field: "capability", value: name.clone(), reason });
                }
            }
        }
        Ok(found)
    };
    let (add, drop) = (named(&security.add_capabilities)?, named(&security.drop_capabilities)?);
    let has_all = |names: &[String]| names.iter().any(|name| name.eq_ignore_ascii_case("ALL"));
    let base: &[&str] = match (has_all(&security.add_capabilities), has_all(&security.drop_capabilities)) {
        _ if security.privileged => input.host.capabilities(),
        (_, true) => &[],
        (true, false) => input.host.capabilities(),
        (false, false) => CAPABILITIES,
    };
    let mut all: Vec<String> = base.iter().map(|name| (*name).to_owned()).chain(add).collect();
    all.retain(|name| security.privileged || !drop.contains(name));
    all.sort();
    all.dedup();
    all.retain(|name| input.host.capabilities().contains(&name.as_str()));
    Ok(all.into_iter().map(|name| format!("CAP_{name}")).collect())
}

fn rlimits(input: &Input<'_>) -> Result<Vec<Value>, RuntimeError> {
    let limit = |requested: &crate::Rlimit| {
        if !Host::is_limit(&requested.name) {
            let reason = "is not a known rlimit".to_owned();
            return Err(RuntimeError::Invalid { field: "rlimit", value: requested.name.clone(), reason });
        }
        let limit = input.host.clamp(requested);
        Ok(json!({ "type": limit.name, "soft": limit.soft, "hard": limit.hard }))
    };
    input.spec.security.rlimits.iter().map(limit).collect()
}

fn namespaces(input: &Input<'_>) -> Vec<Value> {
    let mut all = vec![json!({ "type": "mount" })];
    if let Some(users) = &input.namespaces.users {
        all.push(json!({ "type": "user", "path": users.path }));
    }
    if let Some(network) = &input.namespaces.network {
        all.push(json!({ "type": "network", "path": network }));
        all.push(json!({ "type": "uts", "path": input.uts }));
    }
    if !input.namespaces.host_ipc {
        all.push(json!({ "type": "ipc", "path": input.ipc }));
    }
    match &input.pid {
        _ if input.namespaces.host_pid => {}
        Some(path) => all.push(json!({ "type": "pid", "path": path })),
        None => all.push(json!({ "type": "pid" })),
    }
    if input.cgroup_unified && !input.spec.security.privileged {
        all.push(json!({ "type": "cgroup" }));
    }
    all
}

fn resources(input: &Input<'_>) -> Value {
    let mut all = linux_resources(&input.spec.resources, input.cgroup_unified);
    let privileged = input.spec.security.privileged;
    let mut rules = vec![json!({ "allow": privileged, "access": "rwm" })];
    rules.extend(input.devices.iter().filter(|_| !privileged).map(devices::rule));
    all["devices"] = rules.into();
    if let Some(pages) = input.spec.resources.huge_pages.as_ref().filter(|_| input.has_huge_pages) {
        all["hugepageLimits"] = huge_pages::limits(pages);
    }
    if input.cgroup_unified {
        // An OOM kill takes down all processes of the container, and swap is disabled.
        let mut unified = json!({ "memory.oom.group": "1" });
        if input.has_swap {
            unified["memory.swap.max"] = "0".into();
        }
        all["unified"] = unified;
    }
    all
}

/// Converts resources to the OCI format. A missing CPU quota is set explicitly to unlimited, in case it was limited
/// before.
pub(crate) fn linux_resources(requested: &Resources, unified: bool) -> Value {
    let mut cpu = serde_json::Map::new();
    cpu.extend(requested.cpu_shares.map(|shares| ("shares".to_owned(), json!(shares))));
    cpu.insert("quota".to_owned(), json!(requested.cpu_quota.unwrap_or(-1)));
    // Cgroup v2 rejects a period without a quota.
    let period = requested.cpu_period.or((!unified).then_some(CPU_PERIOD));
    cpu.extend(period.map(|period| ("period".to_owned(), json!(period))));
    let mut all = json!({ "cpu": cpu });
    if let Some(bytes) = requested.memory_bytes_max {
        all["memory"] = json!({ "limit": bytes });
    }
    if let Some(pids) = requested.pids_max {
        all["pids"] = json!({ "limit": pids });
    }
    all
}

fn mounts(input: &Input<'_>) -> Result<Vec<Value>, RuntimeError> {
    let access = if input.spec.security.privileged { "rw" } else { "ro" };
    let system = |target: &str, kind: &str, options: &[&str]| json!({ "destination": target, "type": kind, "source": kind, "options": options });
    let shm = if input.namespaces.host_ipc { Path::new("/dev/shm") } else { &input.shm };
    let mut all = vec![
        system("/proc", "proc", &["nosuid", "noexec", "nodev"]),
        system("/dev", "tmpfs", &["nosuid", "strictatime", "mode=755", "size=65536k"]),
        system("/dev/pts", "devpts", &["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5"]),
        system("/dev/mqueue", "mqueue", &["nosuid", "noexec", "nodev"]),
        system("/sys", "sysfs", &["nosuid", "noexec", "nodev", access]),
        system("/sys/fs/cgroup", "cgroup", &["nosuid", "noexec", "nodev", "relatime", access]),
        json!({ "destination": "/dev/shm", "type": "bind", "source": shm, "options": ["rbind", "nosuid", "nodev", "noexec"] }),
    ];
    let mut own: Vec<&Mount> = input.spec.mounts.iter().collect();
    // Mount parents before their children.
    own.sort_by_key(|mount| mount.target.components().count());
    for mount in own {
        for (field, path) in [("mount source", &mount.source), ("mount target", &mount.target)] {
            if !path.is_absolute() {
                let (value, reason) = (path.display().to_string(), "is not absolute".to_owned());
                return Err(RuntimeError::Invalid { field, value, reason });
            }
        }
        // A caller's mount replaces a default mount at the same path.
        all.retain(|known| known["destination"].as_str() != mount.target.to_str());
        let propagation = match mount.propagation {
            Propagation::Private => "rprivate",
            Propagation::FromHost => "rslave",
            Propagation::Both => "rshared",
        };
        let mut options = vec!["rbind", propagation, if mount.read_only { "ro" } else { "rw" }];
        options.extend(mount.no_exec.then_some("noexec"));
        options.extend(&mount.options);
        all.push(json!({ "destination": mount.target, "type": "bind", "source": mount.source, "options": options }));
    }
    Ok(all)
}

#[cfg(test)]
mod tests;
