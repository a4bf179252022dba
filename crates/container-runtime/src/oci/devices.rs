//! Device nodes for the OCI spec.
//!
//! See <https://github.com/opencontainers/runtime-spec/blob/v1.0.2/config-linux.md#devices>.

use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;
use std::{fs, io};

use nix::sys::stat::{major, minor};
use serde_json::{Value, json};

use crate::{HostDevice, RuntimeError};

/// Entries of `/dev` that each container has its own copy of.
const OWN: &[&str] = &["console", "fd", "mqueue", "ptmx", "pts", "shm"];

/// An extra field that carries a device's permissions. The OCI runtime ignores it.
const ACCESS: &str = "access";

/// Maximum directory depth. Devices are at most three levels deep (`/dev/bus/usb/001`).
const DEPTH_MAX: usize = 8;

/// Maximum device nodes. Any more are omitted.
const DEVICES_MAX: usize = 8192;

/// Lists every device node under a directory, at its host path. Symlinks are skipped.
///
/// # Errors
/// Fails if the directory cannot be read.
pub(crate) fn of_host(dir: &Path) -> Result<Vec<Value>, RuntimeError> {
    let mut all = Vec::new();
    walk(dir, DEPTH_MAX, &mut all).map_err(RuntimeError::host(format!("read {}", dir.display())))?;
    Ok(all)
}

/// Lists the requested devices at their target paths. A directory stands for all devices in it.
///
/// # Errors
/// Fails if a device does not exist.
pub(crate) fn of_caller(requested: &[HostDevice]) -> Result<Vec<Value>, RuntimeError> {
    let mut all: Vec<Value> = Vec::new();
    for HostDevice { source, target, access } in requested {
        let host_error = RuntimeError::host(format!("read the device {}", source.display()));
        let found = fs::metadata(source).map_err(host_error)?;
        let mut nodes = if found.is_dir() { of_host(source)? } else { describe(source, &found).into_iter().collect() };
        if nodes.is_empty() && !found.is_dir() {
            let (value, reason) = (source.display().to_string(), "is not a device".to_owned());
            return Err(RuntimeError::Invalid { field: "device", value, reason });
        }
        for node in &mut nodes {
            let path = node["path"].as_str().map(Path::new).and_then(|path| path.strip_prefix(source).ok());
            let path = path.filter(|below| !below.as_os_str().is_empty()).map(|below| target.join(below));
            node["path"] = json!(path.as_ref().unwrap_or(target));
            node[ACCESS] = json!(if access.is_empty() { "rwm" } else { access });
        }
        all.retain(|known| !nodes.iter().any(|node| node["path"] == known["path"]));
        all.append(&mut nodes);
    }
    Ok(all)
}

/// Returns the device cgroup rule for a device.
pub(crate) fn rule(device: &Value) -> Value {
    let access = device.get(ACCESS).cloned().unwrap_or_else(|| json!("rwm"));
    json!({ "allow": true, "type": device["type"], "major": device["major"], "minor": device["minor"], "access": access })
}

fn walk(dir: &Path, depth: usize, all: &mut Vec<Value>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        if all.len() >= DEVICES_MAX || OWN.iter().any(|own| name == *own) {
            continue;
        }
        let visited = match entry.metadata() {
            Ok(found) if found.is_dir() && depth > 0 => walk(&entry.path(), depth - 1, all),
            found => found.map(|found| all.extend(describe(&entry.path(), &found))),
        };
        match visited {
            // A device was unplugged meanwhile. Its directory disappears too if that leaves it empty.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            result => result?,
        }
    }
    Ok(())
}

fn describe(path: &Path, found: &fs::Metadata) -> Option<Value> {
    let kind = match found.file_type() {
        kind if kind.is_char_device() => "c",
        kind if kind.is_block_device() => "b",
        _ => return None,
    };
    Some(json!({
        "path": path,
        "type": kind,
        "major": major(found.rdev()),
        "minor": minor(found.rdev()),
        "fileMode": found.mode() & 0o7777,
        "uid": found.uid(),
        "gid": found.gid(),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requested_devices_appear_at_target_paths() {
        let requested = |source: &str, target: &str, access: &str| HostDevice {
            source: source.into(),
            target: target.into(),
            access: access.into(),
        };
        let found = of_caller(&[requested("/dev/null", "/dev/gpu", "r"), requested("/dev/zero", "/dev/gpu", "")])
            .expect("there");
        assert_eq!((found.len(), &found[0]["path"], &found[0]["minor"]), (1, &json!("/dev/gpu"), &json!(5)));
        assert_eq!(rule(&found[0]), json!({ "allow": true, "type": "c", "major": 1, "minor": 5, "access": "rwm" }));
        let dir = of_caller(&[requested("/dev", "/host", "rw")]).expect("there");
        assert!(dir.iter().any(|one| one["path"] == "/host/null" && one[ACCESS] == "rw"));
        assert!(of_caller(&[requested("/dev/none", "/dev/none", "")]).is_err());
        assert!(of_caller(&[requested("/etc/hostname", "/dev/none", "")]).is_err());
    }

    #[test]
    fn lists_only_device_nodes() {
        let all = of_host(Path::new("/dev")).expect("every host has /dev");
        let null = all.iter().find(|one| one["path"] == "/dev/null").expect("every host has /dev/null");
        assert_eq!((&null["type"], &null["major"], &null["minor"]), (&json!("c"), &json!(1), &json!(3)));
        for own in OWN {
            assert!(!all.iter().any(|one| one["path"] == format!("/dev/{own}")), "{own}");
        }
        let dir = tempfile::tempdir().expect("a directory");
        fs::write(dir.path().join("file"), "").expect("a file");
        std::os::unix::fs::symlink("/dev/null", dir.path().join("link")).expect("a link");
        assert_eq!(of_host(dir.path()).expect("the directory exists"), Vec::<Value>::new());
    }

    #[test]
    fn skips_subdirectories_that_disappear() {
        let dir = tempfile::tempdir().expect("a directory");
        let bus = dir.path().join("bus");
        std::thread::scope(|scope| {
            let replug = |_| fs::create_dir(&bus).and_then(|()| fs::remove_dir(&bus));
            let churn = scope.spawn(move || (0..2000).try_for_each(replug).expect("a writable directory"));
            while !churn.is_finished() {
                assert_eq!(of_host(dir.path()).expect("the top directory exists"), Vec::<Value>::new());
            }
        });
        assert!(of_host(&bus).is_err(), "a missing top directory is an error");
    }
}
