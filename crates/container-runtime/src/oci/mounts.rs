//! The `mounts` section of an OCI spec.

use std::path::{Path, PathBuf};

use container_types::container_path;
use serde::Serialize;

use super::Input;
use crate::{CdiMount, Mount, Propagation, RuntimeError};

/// An entry of `mounts`.
#[derive(Debug, Serialize)]
pub(super) struct OciMount {
    destination: PathBuf,
    #[serde(rename = "type")]
    kind: String,
    source: PathBuf,
    options: Vec<String>,
}

impl OciMount {
    /// Mounts a filesystem that has no source, such as `proc`.
    fn filesystem(target: &str, kind: &str, options: &[&str]) -> Self {
        Self { kind: kind.to_owned(), ..Self::bind(Path::new(kind), Path::new(target), options) }
    }

    fn bind(source: &Path, target: &Path, options: &[&str]) -> Self {
        Self {
            destination: container_path(target),
            kind: "bind".to_owned(),
            source: source.to_owned(),
            options: options.iter().map(|option| (*option).to_owned()).collect(),
        }
    }
}

/// Returns the innermost mount that contains a [`container_path`], and the corresponding path on the host.
pub(crate) fn enclosing_mount<'a>(mounts: &'a [Mount], path: &Path) -> Option<(&'a Mount, PathBuf)> {
    let below = |mount: &'a Mount| Some((mount, path.strip_prefix(container_path(&mount.target)).ok()?));
    // Of several mounts at one path the last is visible, hence the reversal.
    let (mount, rest) = mounts.iter().rev().filter_map(below).min_by_key(|(_, rest)| rest.components().count())?;

    // Joining an empty path would add a slash, which only a directory accepts.
    Some((mount, mount.source.components().chain(rest.components()).collect()))
}

/// Returns a container's mounts in the order in which they are made.
pub(super) fn build(input: &Input<'_>) -> Result<Vec<OciMount>, RuntimeError> {
    let mut requested = vec![shared_memory(input)];
    for mount in &input.spec.mounts {
        requested.push(volume(mount, input.has_recursive_read_only)?);
    }
    requested.extend(input.spec.cdi_mounts.iter().map(cdi));

    // Parents come before their children.
    requested.sort_by_key(|mount| mount.destination.components().count());

    let mut mounts = defaults(input);
    for mount in requested {
        // A volume at `/dev` brings its own `pts` and `mqueue`.
        if mount.destination == Path::new("/dev") {
            mounts.retain(|earlier| !earlier.destination.starts_with("/dev"));
        }

        mounts.retain(|earlier| earlier.destination != mount.destination);
        mounts.push(mount);
    }

    Ok(mounts)
}

/// Returns the propagation that the root filesystem needs for these mounts, unless the default suffices.
pub(super) fn root_propagation(mounts: &[Mount]) -> Option<&'static str> {
    let is_used = |propagation: &Propagation| mounts.iter().any(|mount| mount.propagation == *propagation);
    [Propagation::Both, Propagation::FromHost].into_iter().find(is_used).map(propagation_option)
}

fn propagation_option(propagation: Propagation) -> &'static str {
    match propagation {
        Propagation::Private => "rprivate",
        Propagation::FromHost => "rslave",
        Propagation::Both => "rshared",
    }
}

/// Returns the kernel filesystems that every container gets.
fn defaults(input: &Input<'_>) -> Vec<OciMount> {
    let access = if input.spec.security.privileged { "rw" } else { "ro" };
    let terminals = ["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5"];
    let cgroups = [&["nosuid", "noexec", "nodev", "relatime", access], input.cgroup_mount_options].concat();

    vec![
        OciMount::filesystem("/proc", "proc", &["nosuid", "noexec", "nodev"]),
        OciMount::filesystem("/dev", "tmpfs", &["nosuid", "strictatime", "mode=755", "size=65536k"]),
        OciMount::filesystem("/dev/pts", "devpts", &terminals),
        OciMount::filesystem("/dev/mqueue", "mqueue", &["nosuid", "noexec", "nodev"]),
        OciMount::filesystem("/sys", "sysfs", &["nosuid", "noexec", "nodev", access]),
        OciMount::filesystem("/sys/fs/cgroup", "cgroup", &cgroups),
    ]
}

fn shared_memory(input: &Input<'_>) -> OciMount {
    let target = Path::new("/dev/shm");
    if input.namespaces.host_ipc {
        return OciMount::bind(target, target, &["rbind", "rprivate", "rw"]);
    }

    OciMount::bind(&input.shm, target, &["rbind", "rprivate", "nosuid", "nodev", "noexec"])
}

/// Converts a volume mount to an OCI bind mount. `has_recursive_read_only` says whether the host supports `rro`.
fn volume(mount: &Mount, has_recursive_read_only: bool) -> Result<OciMount, RuntimeError> {
    // The OCI runtime would resolve a relative source in containerd's directory.
    if !mount.source.is_absolute() {
        let value = mount.source.display().to_string();
        return Err(RuntimeError::Invalid { field: "mount source", value, reason: "is not absolute".to_owned() });
    }

    let mut options = match mount {
        Mount { recursive_read_only: true, .. } if has_recursive_read_only => vec!["rbind", "ro", "rro"],
        // Submounts that cannot be made read-only are left out.
        Mount { recursive_read_only: true, .. } => vec!["bind", "ro"],
        Mount { read_only: true, .. } => vec!["rbind", "ro"],
        _ => vec!["rbind", "rw"],
    };
    options.push(propagation_option(mount.propagation));
    options.extend(&mount.options);

    Ok(OciMount::bind(&mount.source, &mount.target, &options))
}

/// Converts a mount from a CDI spec. Without a type, it is a recursive bind mount.
fn cdi(mount: &CdiMount) -> OciMount {
    let kind = mount.kind.as_deref().filter(|kind| !kind.is_empty()).unwrap_or("bind");

    let mut options = mount.options.clone().unwrap_or_default();
    if kind == "bind" && !options.iter().any(|option| option == "bind" || option == "rbind") {
        options.push("rbind".to_owned());
    }

    let destination = container_path(&mount.container_path);
    OciMount { destination, kind: kind.to_owned(), source: mount.host_path.clone(), options }
}
