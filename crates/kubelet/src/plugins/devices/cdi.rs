//! The Container Device Interface (CDI): applies the edits for devices named `vendor.com/class=name`. Intel RDT and
//! network devices are not supported.
//!
//! See <https://github.com/cncf-tags/container-device-interface/blob/main/SPEC.md>.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use container_runtime::{CdiDevice, CdiMount, ContainerSpec, Hook};
use serde::Deserialize;
use tracing::warn;

use crate::volumes::dirs::readable_entries;

/// The spec directories. Later ones take precedence.
pub(crate) const DIRS: &[&str] = &["/etc/cdi", "/var/run/cdi"];

/// Maximum size of a spec file, in bytes.
const BYTES_MAX: u64 = 1 << 20;

/// Why a device cannot be given to a container.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CdiError {
    #[error("invalid CDI device name {name:?}")]
    InvalidName { name: String },
    #[error("unresolvable CDI devices {name}")]
    Unresolvable { name: String },
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct SpecFile {
    kind: String,
    devices: Vec<Device>,
    container_edits: Edits,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Device {
    name: String,
    container_edits: Edits,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Edits {
    env: Vec<String>,
    device_nodes: Vec<CdiDevice>,
    mounts: Vec<CdiMount>,
    hooks: Vec<HookEdit>,
    #[serde(rename = "additionalGids")]
    groups: Vec<u32>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct HookEdit {
    hook_name: String,
    path: PathBuf,
    args: Vec<String>,
    env: Vec<String>,
    timeout: Option<i64>,
}

/// Applies the edits for the named devices to a container spec.
///
/// # Errors
/// Fails if no CDI spec describes one of the devices.
pub(crate) fn inject_devices(
    names: &BTreeSet<String>,
    dirs: &[&str],
    spec: &mut ContainerSpec,
) -> Result<(), CdiError> {
    if names.is_empty() {
        return Ok(());
    }

    let files: Vec<SpecFile> = dirs.iter().flat_map(|dir| read_dir(Path::new(dir))).collect();
    let mut used_files = BTreeSet::new();
    for name in names {
        let (file_index, device) = find_device(&files, name)?;

        // Apply a file's common edits only once.
        if used_files.insert(file_index) {
            apply(&files[file_index].container_edits, spec);
        }
        apply(&device.container_edits, spec);
    }

    Ok(())
}

/// Returns the index of the last file that describes a device, and its description there.
fn find_device<'a>(files: &'a [SpecFile], name: &str) -> Result<(usize, &'a Device), CdiError> {
    let (kind, short_name) = name.split_once('=').ok_or_else(|| CdiError::InvalidName { name: name.to_owned() })?;

    for (index, file) in files.iter().enumerate().rev() {
        if file.kind == kind
            && let Some(device) = file.devices.iter().find(|device| device.name == short_name)
        {
            return Ok((index, device));
        }
    }

    Err(CdiError::Unresolvable { name: name.to_owned() })
}

fn read_dir(dir: &Path) -> Vec<SpecFile> {
    let mut paths: Vec<PathBuf> = readable_entries(dir).map(|entry| entry.path()).collect();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "json" || extension == "yaml"));
    paths.sort();

    let mut files = Vec::new();
    for path in paths {
        match read_file(&path) {
            Ok(file) => files.push(file),
            Err(error) => warn!(path = %path.display(), why = error.to_string(), "cannot read a CDI spec"),
        }
    }

    files
}

fn read_file(path: &Path) -> io::Result<SpecFile> {
    if fs::metadata(path)?.len() > BYTES_MAX {
        return Err(io::Error::other("the file is too large"));
    }

    serde_saphyr::from_str(&fs::read_to_string(path)?).map_err(io::Error::other)
}

/// Adds a CDI spec's `containerEdits` to a container. The root group is never added.
fn apply(edits: &Edits, spec: &mut ContainerSpec) {
    let env = edits.env.iter().filter_map(|variable| variable.split_once('='));
    spec.env.0.extend(env.map(|(name, value)| (name.to_owned(), value.to_owned())));

    spec.cdi_devices.extend_from_slice(&edits.device_nodes);
    spec.cdi_mounts.extend_from_slice(&edits.mounts);
    spec.hooks.extend(edits.hooks.iter().map(|hook| Hook {
        stage: hook.hook_name.clone(),
        path: hook.path.clone(),
        args: hook.args.clone(),
        env: hook.env.clone(),
        timeout: hook.timeout,
    }));

    let groups = edits.groups.iter().filter(|group| **group != 0);
    spec.security.groups.extend(groups.copied());
}

#[cfg(test)]
mod tests {
    use super::*;

    const GPU: &str = r#"{
        "cdiVersion": "0.6.0", "kind": "example.com/gpu",
        "devices": [
            { "name": "0", "containerEdits": { "deviceNodes": [{ "path": "/dev/gpu0", "hostPath": "/dev/null", "permissions": "rw" }] } },
            { "name": "1", "containerEdits": { "deviceNodes": [{ "path": "/dev/gpu1", "type": "c", "major": 60 }] } }
        ],
        "containerEdits": {
            "env": ["DRIVER=5"],
            "mounts": [{ "hostPath": "/usr/lib/gpu", "containerPath": "/usr/lib/gpu", "options": ["ro", "nosuid", "bind"] }],
            "hooks": [{ "hookName": "createContainer", "path": "/bin/links", "args": ["links", "-a"] }]
        }
    }"#;

    #[test]
    fn applies_common_edits_once() {
        let old = tempfile::tempdir().unwrap();
        let new = tempfile::tempdir().unwrap();
        fs::write(old.path().join("gpu.json"), GPU.replace("DRIVER=5", "DRIVER=4")).unwrap();
        fs::write(new.path().join("gpu.yaml"), GPU).unwrap();
        fs::write(new.path().join("broken.json"), "{").unwrap();
        let dirs = [old.path().to_str().unwrap(), new.path().to_str().unwrap()];
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let mut spec = ContainerSpec::default();
        inject_devices(&names(&["example.com/gpu=0", "example.com/gpu=1"]), &dirs, &mut spec).unwrap();
        assert_eq!(spec.env.0, [("DRIVER".to_owned(), "5".to_owned())]);
        let paths: Vec<_> = spec.cdi_devices.iter().map(|device| device.path.to_str().unwrap()).collect();
        assert_eq!(paths, ["/dev/gpu0", "/dev/gpu1"]);
        assert_eq!(spec.cdi_mounts.len(), 1);
        assert_eq!(spec.cdi_mounts[0].options.as_deref().unwrap(), ["ro", "nosuid", "bind"]);
        assert_eq!((spec.hooks[0].stage.as_str(), spec.hooks[0].args.len()), ("createContainer", 2));
        for unknown in ["example.com/gpu=2", "example.com/nic=0", "nonsense"] {
            assert!(inject_devices(&names(&[unknown]), &dirs, &mut spec).unwrap_err().to_string().contains(unknown));
        }
    }
}
