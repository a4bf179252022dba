//! Device nodes for the OCI spec, as read from the host.
//!
//! See <https://github.com/opencontainers/runtime-spec/blob/v1.0.2/config-linux.md#devices>.

use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::{fs, io};

use container_types::container_path;
use nix::sys::stat::{major, minor};
use serde::Serialize;
use serde_json::{Value, json};

use super::ResolvedUser;
use crate::{CdiDevice, ContainerSpec, DeviceKind, HostDevice, Mount, RuntimeError};

/// Entries of `/dev` that belong to one container or to the host's device manager.
const PRIVATE: &[&str] = &["console", "fd", "mqueue", "ptmx", "pts", "shm", ".lxc", ".lxd-mounts", ".udev"];

/// Maximum directory depth. Devices are at most three levels deep (`/dev/bus/usb/001`).
const DEPTH_MAX: usize = 8;

/// Maximum device nodes in a directory tree. Any more are omitted.
const DEVICES_MAX: usize = 8192;

/// The mode of a CDI device that has no node on the host.
const DEFAULT_MODE: u32 = 0o666;

/// An entry of `linux.devices`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Device {
    path: PathBuf,
    #[serde(rename = "type")]
    kind: DeviceKind,
    major: u64,
    minor: u64,
    file_mode: u32,
    uid: u32,
    gid: u32,
    /// The permissions in the device cgroup. Empty means all.
    #[serde(skip)]
    access: String,
}

impl Device {
    /// Returns the cgroup rule that allows the device. A FIFO needs none.
    pub(super) fn rule(&self) -> Option<Value> {
        let Self { kind, major, minor, .. } = self;
        if *kind == DeviceKind::Fifo {
            return None;
        }

        let access = if self.access.is_empty() { "rwm" } else { &self.access };
        Some(json!({ "allow": true, "type": kind, "major": major, "minor": minor, "access": access }))
    }

    /// Describes a file on the host, or returns `None` if it is no device.
    fn from_metadata(path: &Path, metadata: &fs::Metadata) -> Option<Self> {
        let kind = match metadata.file_type() {
            kind if kind.is_char_device() => DeviceKind::Character,
            kind if kind.is_block_device() => DeviceKind::Block,
            kind if kind.is_fifo() => DeviceKind::Fifo,
            _ => return None,
        };

        Some(Self {
            path: path.to_owned(),
            kind,
            major: major(metadata.rdev()),
            minor: minor(metadata.rdev()),
            file_mode: metadata.mode() & 0o7777,
            uid: metadata.uid(),
            gid: metadata.gid(),
            access: String::new(),
        })
    }

    fn read(path: &Path) -> Result<Self, RuntimeError> {
        let metadata = fs::metadata(path).map_err(RuntimeError::host(format!("read the device {}", path.display())))?;
        Self::from_metadata(path, &metadata).ok_or_else(|| invalid(path, "is not a device"))
    }
}

/// Returns a container's devices: those in `host_dir`, which is given for a privileged container, and the requested
/// ones. Blocking.
///
/// # Errors
/// Fails if a requested device does not exist, or if the container would find another disk in its place.
pub(crate) fn of_container(
    spec: &ContainerSpec,
    user: &ResolvedUser,
    host_dir: Option<&Path>,
) -> Result<Vec<Device>, RuntimeError> {
    let mut requested = Vec::new();
    for device in &spec.devices {
        requested.extend(of_request(device)?);
    }
    for device in &spec.cdi_devices {
        requested.push(of_cdi(device, user)?);
    }

    let mut devices = match host_dir {
        Some(dir) => in_directory(dir, Path::new("/dev"))?,
        None => Vec::new(),
    };

    for device in requested {
        check_not_shadowed(&device, &spec.mounts)?;

        // The OCI runtime silently keeps whatever it first created at a path.
        devices.retain(|other| !other.path.starts_with(&device.path) && !device.path.starts_with(&other.path));
        devices.push(device);
    }

    Ok(devices)
}

/// Resolves a request. A directory stands for all devices in it.
fn of_request(request: &HostDevice) -> Result<Vec<Device>, RuntimeError> {
    let path = container_path(&request.target);
    let devices = if request.source.is_dir() {
        in_directory(&request.source, &path)?
    } else {
        vec![Device { path, ..Device::read(&request.source)? }]
    };

    Ok(devices.into_iter().map(|device| Device { access: request.access.clone(), ..device }).collect())
}

/// Completes a CDI device from its node on the host. By default the container's user owns it.
fn of_cdi(device: &CdiDevice, user: &ResolvedUser) -> Result<Device, RuntimeError> {
    let source = device.host_path.as_ref().filter(|path| !path.as_os_str().is_empty()).unwrap_or(&device.path);
    let on_host = Device::read(source);
    let host_mode = on_host.as_ref().map_or(DEFAULT_MODE, |node| node.file_mode);

    // A spec that gives the type and the numbers needs no node on the host, so the read may have failed.
    let (kind, major, minor) = match device.kind {
        Some(kind) if device.major != 0 || kind == DeviceKind::Fifo => (kind, device.major, device.minor),
        _ => on_host.map(|node| (node.kind, node.major, node.minor))?,
    };
    if device.kind.is_some_and(|declared| declared != kind) {
        return Err(invalid(source, "does not have the type that its CDI spec declares"));
    }

    Ok(Device {
        path: container_path(&device.path),
        kind,
        major,
        minor,
        file_mode: device.file_mode.unwrap_or(host_mode) & 0o7777,
        uid: device.uid.unwrap_or(user.uid),
        gid: device.gid.unwrap_or(user.gid),
        access: device.permissions.clone(),
    })
}

/// Rejects a block device if a volume, such as the host's `/dev`, has another disk at its path. The container would
/// write to that disk.
fn check_not_shadowed(device: &Device, mounts: &[Mount]) -> Result<(), RuntimeError> {
    let Some((_, host_path)) = super::enclosing_mount(mounts, &device.path) else { return Ok(()) };
    let Ok(other) = Device::read(&host_path) else { return Ok(()) };

    let are_disks = device.kind == DeviceKind::Block && other.kind == DeviceKind::Block;
    if are_disks && (other.major != device.major || other.minor != device.minor) {
        return Err(invalid(&device.path, "a mounted volume has another disk at this path; use another devicePath"));
    }

    Ok(())
}

fn invalid(path: &Path, reason: &str) -> RuntimeError {
    RuntimeError::Invalid { field: "device", value: path.display().to_string(), reason: reason.to_owned() }
}

/// Lists the devices under `dir`, at the same places under `target`. Symlinks and FIFOs are skipped.
fn in_directory(dir: &Path, target: &Path) -> Result<Vec<Device>, RuntimeError> {
    let mut devices = Vec::new();
    walk(dir, target, DEPTH_MAX, &mut devices).map_err(RuntimeError::host(format!("read {}", dir.display())))?;

    devices.retain(|device| device.kind != DeviceKind::Fifo);
    Ok(devices)
}

/// Adds the device nodes in the host directory `dir` to `devices`, placed under `target` in the container. Descends at
/// most `depth` levels.
fn walk(dir: &Path, target: &Path, depth: usize, devices: &mut Vec<Device>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        if devices.len() >= DEVICES_MAX || name.to_str().is_none_or(|name| PRIVATE.contains(&name)) {
            continue;
        }

        let target = target.join(name);
        let visited = match entry.metadata() {
            Ok(metadata) if metadata.is_dir() && depth > 0 => walk(&entry.path(), &target, depth - 1, devices),
            metadata => metadata.map(|metadata| devices.extend(Device::from_metadata(&target, &metadata))),
        };

        match visited {
            // A device was unplugged meanwhile. Its directory disappears too if that leaves it empty.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            result => result?,
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use nix::sys::stat::{Mode, SFlag, makedev, mknod};

    use super::*;

    /// Creates nodes with the minor numbers 0, 1 and so on. Their major number is reserved for local use.
    fn disks(names: &[&str]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        for (minor, name) in (0..).zip(names) {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            mknod(&path, SFlag::S_IFBLK, Mode::S_IRUSR, makedev(60, minor)).expect("this test needs root");
        }

        dir
    }

    fn requesting(source: PathBuf, target: &str) -> ContainerSpec {
        let device = HostDevice { source, target: target.into(), access: "r".into() };
        ContainerSpec { devices: vec![device], ..ContainerSpec::default() }
    }

    /// Returns `path=minor` for each device.
    fn list(spec: &ContainerSpec, host_dir: Option<&Path>) -> Result<String, RuntimeError> {
        let devices = of_container(spec, &ResolvedUser::default(), host_dir)?;
        let mut entries: Vec<_> =
            devices.iter().map(|node| format!("{}={}", node.path.display(), node.minor)).collect();
        entries.sort();
        Ok(entries.join(" "))
    }

    #[test]
    fn requested_device_replaces_the_hosts_as_root() {
        let host = disks(&["a", "b", "vg/c", "pts/0"]);
        std::os::unix::fs::symlink("a", host.path().join("link")).unwrap();

        let cases = [
            ("/dev/b", "/dev/a=0 /dev/b=0 /dev/vg/c=2"),
            ("dev//x/../b/", "/dev/a=0 /dev/b=0 /dev/vg/c=2"),
            ("/dev/vg", "/dev/a=0 /dev/b=1 /dev/vg=0"),
            ("/new", "/dev/a=0 /dev/b=1 /dev/vg/c=2 /new=0"),
        ];
        for (target, expected) in cases {
            let spec = requesting(host.path().join("link"), target);
            assert_eq!(list(&spec, Some(host.path())).unwrap(), expected, "{target}");
        }
    }

    #[test]
    fn request_names_a_device_or_a_directory_as_root() {
        let host = disks(&["a", "vg/c"]);
        fs::write(host.path().join("file"), "").unwrap();
        let request = |name: &str| list(&requesting(host.path().join(name), "/x"), None).ok();

        assert_eq!(request("a").as_deref(), Some("/x=0"));
        assert_eq!(request("vg").as_deref(), Some("/x/c=1"));
        assert_eq!(request("file"), None);
        assert_eq!(request("missing"), None);
    }

    #[test]
    fn volume_must_not_substitute_another_disk_as_root() {
        let host = disks(&["a", "b"]);

        for (target, is_allowed) in [("/dev/a", true), ("/dev/b", false), ("/dev/c", true)] {
            let mut spec = requesting(host.path().join("a"), target);
            spec.mounts.push(Mount { source: host.path().into(), target: "/dev".into(), ..Mount::default() });
            assert_eq!(list(&spec, None).is_ok(), is_allowed, "{target}");
        }
    }

    #[test]
    fn cdi_device_is_completed_from_the_host_and_the_user() {
        let user = ResolvedUser { uid: 5, gid: 6, groups: Vec::new() };
        let resolve = |node: Value| of_cdi(&serde_json::from_value(node).unwrap(), &user).ok();

        let device = resolve(json!({ "path": "/dev/gpu", "hostPath": "/dev/null", "permissions": "r" })).unwrap();
        assert_eq!([device.uid, device.gid], [5, 6]);
        assert_eq!(device.rule(), Some(json!({ "allow": true, "type": "c", "major": 1, "minor": 3, "access": "r" })));

        let complete =
            json!({ "path": "/x", "type": "b", "major": 60, "minor": 2, "fileMode": 256, "uid": 0, "gid": 9 });
        assert_eq!(json!(resolve(complete.clone())), complete);

        assert_eq!(resolve(json!({ "path": "/dev/null", "type": "b" })), None);
        assert_eq!(resolve(json!({ "path": "/dev/missing" })), None);
    }

    #[test]
    fn skips_subdirectories_that_disappear() {
        let dir = tempfile::tempdir().unwrap();
        let bus = dir.path().join("bus");

        std::thread::scope(|scope| {
            let replug = |_| fs::create_dir(&bus).and_then(|()| fs::remove_dir(&bus));
            let churn = scope.spawn(move || (0..2000).try_for_each(replug).unwrap());
            while !churn.is_finished() {
                assert_eq!(in_directory(dir.path(), dir.path()).unwrap(), []);
            }
        });

        assert!(in_directory(&bus, &bus).is_err(), "a missing top directory is an error");
    }
}
