//! The Container Device Interface (CDI): applies the edits for devices named `vendor.com/class=name`. Intel RDT and
//! network devices are not supported.
//!
//! See <https://github.com/cncf-tags/container-device-interface/blob/main/SPEC.md>.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use container_runtime::{CdiDevice, CdiMount, ContainerSpec, Hook};
use serde::Deserialize;
use tracing::warn;

/// The spec directories. Later ones take precedence.
pub(crate) const DIRS: &[&str] = &["/etc/cdi", "/var/run/cdi"];

/// Maximum size of a spec file, in bytes.
const BYTES_MAX: u64 = 1 << 20;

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
pub(crate) fn inject_devices(names: &BTreeSet<String>, dirs: &[&str], spec: &mut ContainerSpec) -> Result<(), String> {
    if names.is_empty() {
        return Ok(());
    }
    let files: Vec<SpecFile> = dirs.iter().flat_map(|dir| read(Path::new(dir))).collect();
    let mut used = BTreeSet::new();
    for name in names {
        let (kind, device) = name.split_once('=').ok_or_else(|| format!("invalid CDI device name {name:?}"))?;
        let of_kind = files.iter().enumerate().rev().filter(|(_, file)| file.kind == kind);
        let found = of_kind.flat_map(|(at, file)| file.devices.iter().map(move |one| (at, one)));
        let found = found.into_iter().find(|(_, one)| one.name == device);
        let (at, found) = found.ok_or_else(|| format!("unresolvable CDI devices {name}"))?;
        // Apply a file's common edits only once.
        if used.insert(at) {
            apply(&files[at].container_edits, spec);
        }
        apply(&found.container_edits, spec);
    }
    Ok(())
}

fn read(dir: &Path) -> Vec<SpecFile> {
    let mut paths: Vec<PathBuf> = fs::read_dir(dir).into_iter().flatten().flatten().map(|one| one.path()).collect();
    paths.retain(|path| path.extension().is_some_and(|end| end == "json" || end == "yaml"));
    paths.sort();
    let read = |path: &PathBuf| {
        let length = fs::metadata(path).map_err(|error| error.to_string())?.len();
        if length > BYTES_MAX {
            return Err("the file is too large".to_owned());
        }
        let text = fs::read_to_string(path).map_err(|error| error.to_string())?;
        serde_saphyr::from_str(&text).map_err(|error| error.to_string())
    };
    let read_or_warn = |path: &PathBuf| {
        read(path).inspect_err(|why| warn!(path = %path.display(), why, "cannot read a CDI spec")).ok()
    };
    paths.iter().filter_map(read_or_warn).collect()
}

fn apply(edits: &Edits, spec: &mut ContainerSpec) {
    let env = edits.env.iter().filter_map(|one| one.split_once('='));
    spec.env.0.extend(env.map(|(name, value)| (name.to_owned(), value.to_owned())));

    spec.cdi_devices.extend_from_slice(&edits.device_nodes);
    spec.cdi_mounts.extend_from_slice(&edits.mounts);
    spec.hooks.extend(edits.hooks.iter().map(|one| Hook {
        stage: one.hook_name.clone(),
        path: one.path.clone(),
        args: one.args.clone(),
        env: one.env.clone(),
        timeout: one.timeout,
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
        let (old, new) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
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
            assert!(inject_devices(&names(&[unknown]), &dirs, &mut spec).unwrap_err().contains(unknown));
        }
    }
}
