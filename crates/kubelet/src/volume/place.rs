//! Where a volume is on the host: the pod's own folder, a path of the node, or what a claim is bound to. Main function:
//! [`place`]. Spec: <https://kubernetes.io/docs/concepts/storage/persistent-volumes/>.
//!
//! Leaves out: volumes that are mounted from elsewhere without a driver (iSCSI and others), and those of the mode `Block`, but for
//! drivers' own.

use std::path::{Path, PathBuf};

use api::{
    gotext::quote,
    kinds::{
        persistent_volume_claim::BIND_COMPLETED,
        read::{is_true, items, text},
        storage_class::{LOCAL, LOCAL_INITIALIZED},
    },
    meta,
};
use serde::Deserialize;
use serde_json::Value;

use super::{Driven, HostCheck, Source, VolumeError, content::found};
use crate::{
    env::Sources,
    model::{HostPath, NfsSource, Volume},
};

/// No driver for it here.
pub(super) const NO_DRIVER: &str = "no volume plugin matched: this node has no driver for this kind of volume";

/// Folder within a pod's that holds its volumes that are images.
pub const IMAGES: &str = "images";

/// See the file's head.
#[derive(Debug, PartialEq)]
pub(super) struct Place {
    /// Where.
    pub(super) path: PathBuf,
    /// What is there, where the pod's own spec does not say.
    pub(super) source: Option<Source>,
    /// No container may write to it.
    pub(super) read_only: bool,
}

/// Where a volume of a pod is.
pub(super) fn place(sources: &Sources<'_>, wanted: &Volume) -> Result<Place, VolumeError> {
    let pod = sources.pod;
    let Some((claim, ephemeral)) = wanted.claim(&pod.metadata.name) else { return Ok(own(sources, wanted)) };
    let read_only = wanted.persistent_volume_claim.as_ref().is_some_and(|one| one.read_only);
    let object = found(sources.references.claim(&claim), "persistentvolumeclaim", &claim, false)?;
    let key = format!("{}/{claim}", pod.metadata.namespace);
    let failed = |why: &str| VolumeError::Failed(format!("error processing PVC {key}: {why}"));
    let object = object.ok_or_else(|| failed("not found"))?;
    let owned = || meta::controller_of(object).is_some_and(|owner| text(owner, "/uid") == pod.metadata.uid);
    if ephemeral && !owned() {
        let (pod, namespace) = (&pod.metadata.name, &pod.metadata.namespace);
        return Err(failed(&format!("PVC {key} was not created for pod {namespace}/{pod} (pod is not owner)")));
    }
    let name = text(object, "/spec/volumeName");
    if name.is_empty() || meta::annotation(object, BIND_COMPLETED).is_none() {
        return Err(failed("PVC is not bound"));
    }
    let volume = found(sources.references.volume(name), "persistentvolume", name, false)?;
    let volume = volume.ok_or_else(|| failed("its volume is not there"))?;
    if text(volume, "/spec/claimRef/uid") != meta::uid(object) {
        return Err(failed(&format!("PV {name} is bound to another claim")));
    }
    let place = bound(sources, wanted, (volume, object), read_only)?;
    Ok(Place { read_only: read_only || place.read_only, ..place })
}

/// The folder of a volume of a pod; `None` while that is not known.
#[must_use]
pub fn path(sources: &Sources<'_>, wanted: &Volume) -> Option<PathBuf> {
    place(sources, wanted).ok().map(|place| place.path)
}

fn own(sources: &Sources<'_>, wanted: &Volume) -> Place {
    if let Some(source) = &wanted.csi {
        return driven(sources, Driven::own(&wanted.name, source, &sources.pod.metadata.namespace));
    }
    if let Some(source) = &wanted.nfs {
        return nfs(sources, wanted, source, Vec::new());
    }
    // Images are told apart by their place, so that they are found when the pod's spec is gone.
    let folder = if wanted.image.is_some() { IMAGES } else { "volumes" };
    let own = || sources.node.pods_dir.join(&sources.pod.metadata.uid).join(folder).join(&wanted.name);
    let writable = wanted.empty_dir.is_some() || wanted.host_path.is_some();
    let path = wanted.host_path.as_ref().map_or_else(own, |host| sources.node.root.here(Path::new(&host.path)));
    // Content volumes are read-only to containers: the next refresh would undo their writes.
    Place { path, source: None, read_only: !writable }
}

/// Where a server's folder is mounted.
fn nfs(sources: &Sources<'_>, wanted: &Volume, source: &NfsSource, mut options: Vec<String>) -> Place {
    if source.read_only {
        options.push("ro".to_owned());
    }
    // An address of version 6 has colons of its own.
    let server = if source.server.contains(':') { format!("[{}]", source.server) } else { source.server.clone() };
    Place {
        path: sources.node.pods_dir.join(&sources.pod.metadata.uid).join("volumes").join(&wanted.name),
        source: Some(Source::Nfs { from: format!("{server}:{}", source.path), options }),
        read_only: source.read_only,
    }
}

/// Where a driver mounts a volume.
fn driven(sources: &Sources<'_>, mut volume: Driven) -> Place {
    volume.root_only = gives_root_only(sources);
    let path = sources.node.root.target(&sources.pod.metadata.uid, &volume.name, volume.is_device);
    Place { path, read_only: volume.read_only, source: Some(Source::Driven(Box::new(volume))) }
}

fn gives_root_only(sources: &Sources<'_>) -> bool {
    sources.pod.spec.security_context.fs_group_change_policy.as_deref() == Some("OnRootMismatch")
}

/// Where the PersistentVolume of a claim is.
fn bound(
    sources: &Sources<'_>,
    wanted: &Volume,
    (volume, claim): (&Value, &Value),
    read_only: bool,
) -> Result<Place, VolumeError> {
    let driver = text(volume, "/spec/csi/driver");
    if !driver.is_empty() && driver != LOCAL {
        return Ok(driven(sources, Driven::of(volume, claim, read_only)));
    }
    if text(volume, "/spec/volumeMode") == "Block" {
        if let Some(path) = volume.pointer("/spec/local/path").and_then(Value::as_str) {
            let source = Some(Source::Host { check: HostCheck::BlockDevice });
            return Ok(Place { path: path.into(), source, read_only: false });
        }
        return Err(VolumeError::Failed(format!(
            "volume {} has volumeMode Block: this node mounts file systems only",
            quote(meta::name(volume))
        )));
    }
    if let Some(from) = volume.pointer("/spec/nfs").filter(|from| from.is_object()) {
        let mut source = NfsSource::deserialize(from).unwrap_or_default();
        source.read_only |= read_only;
        let options = items(volume, "/spec/mountOptions").iter().filter_map(Value::as_str);
        return Ok(nfs(sources, wanted, &source, options.map(str::to_owned).collect()));
    }
    let kept = |make| Some(Source::Kept { make, root_only: gives_root_only(sources) });
    let at = |path: &Path, source| Place { path: path.into(), source, read_only: false };
    if let Some(host) = volume.pointer("/spec/hostPath").filter(|one| one.is_object()) {
        let host = HostPath { path: text(host, "/path").to_owned(), kind: text(host, "/type").to_owned() };
        let path = sources.node.root.here(Path::new(&host.path));
        return Ok(at(&path, Some(Source::Host { check: check(&host.kind) })));
    }
    if let Some(path) = volume.pointer("/spec/local/path").and_then(Value::as_str) {
        return Ok(at(Path::new(path), kept(false)));
    }
    let handle = text(volume, "/spec/csi/volumeHandle");
    if driver != LOCAL || !is_plain(handle) {
        return Err(VolumeError::Failed(NO_DRIVER.to_owned()));
    }
    let read_only = is_true(volume, "/spec/csi/readOnly");
    let is_new = meta::annotation(volume, LOCAL_INITIALIZED).is_none();
    Ok(Place { path: sources.node.volumes_dir.join(handle), source: kept(is_new), read_only })
}

/// Whether a handle is the name of one folder, none that could be hidden or lead elsewhere.
#[must_use]
pub fn is_plain(handle: &str) -> bool {
    !handle.is_empty()
        && !handle.starts_with('.')
        && Path::new(handle).file_name().is_some_and(|name| name.to_str() == Some(handle))
}

pub(super) fn check(kind: &str) -> HostCheck {
    match kind {
        "Directory" => HostCheck::Directory,
        "DirectoryOrCreate" => HostCheck::DirectoryOrCreate,
        "File" => HostCheck::File,
        "FileOrCreate" => HostCheck::FileOrCreate,
        "Socket" => HostCheck::Socket,
        "CharDevice" => HostCheck::CharDevice,
        "BlockDevice" => HostCheck::BlockDevice,
        _ => HostCheck::Unset,
    }
}
