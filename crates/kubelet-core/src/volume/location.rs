//! Locates a volume on the host: in the pod's directory, at a host path, or wherever its claim is bound.
//!
//! In-tree network volumes other than NFS, such as iSCSI, are not supported. Block volumes must be CSI or `local`
//! volumes.
//!
//! See <https://kubernetes.io/docs/concepts/storage/persistent-volumes/>.

use std::path::{Path, PathBuf};

use api::gotext::quote;
use api::kinds::persistent_volume_claim::BIND_COMPLETED;
use api::kinds::read::{is_true, items, text};
use api::kinds::storage_class::{HOLD_RESTORING, LOCAL, LOCAL_HOLD, LOCAL_INITIALIZED, LOCAL_LIMITED, LOCAL_NODE};
use api::meta;
use api::quantity::Quantity;
use api_json::Value;
use serde::Deserialize;

use super::content::found;
use super::{CsiVolume, HostCheck, Source, VolumeError};
use crate::env::Sources;
use crate::model::{HostPath, NfsSource, Volume};

/// The error for an unsupported volume type.
pub(super) const NO_DRIVER: &str = "no volume plugin matched: this node has no driver for this kind of volume";

/// The directory for image volumes inside a pod's directory.
pub const IMAGES: &str = "images";

/// The location of a volume on the host.
#[derive(Debug, PartialEq)]
pub(super) struct Location {
    /// The path on the host.
    pub(super) path: PathBuf,
    /// The source, unless it follows directly from the pod spec.
    pub(super) source: Option<Source>,
    /// Whether all containers must mount it read-only.
    pub(super) read_only: bool,
}

/// Locates one of a pod's volumes.
pub(super) fn locate(sources: &Sources<'_>, spec: &Volume) -> Result<Location, VolumeError> {
    let pod = sources.pod;
    let Some((claim, ephemeral)) = spec.claim(&pod.metadata.name) else { return Ok(inline(sources, spec)) };
    let read_only = spec.persistent_volume_claim.as_ref().is_some_and(|one| one.read_only);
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
    let volume = volume.ok_or_else(|| failed("the bound PV does not exist"))?;
    if text(volume, "/spec/claimRef/uid") != meta::uid(object) {
        return Err(failed(&format!("PV {name} is bound to another claim")));
    }
    let location = bound(sources, spec, (volume, object), read_only)?;
    Ok(Location { read_only: read_only || location.read_only, ..location })
}

/// Returns a volume's path on the host, or `None` if it is not known yet.
#[must_use]
pub fn path(sources: &Sources<'_>, spec: &Volume) -> Option<PathBuf> {
    locate(sources, spec).ok().map(|location| location.path)
}

fn inline(sources: &Sources<'_>, spec: &Volume) -> Location {
    if let Some(source) = &spec.csi {
        return csi(sources, CsiVolume::inline(&spec.name, source, &sources.pod.metadata.namespace));
    }
    if let Some(source) = &spec.nfs {
        return nfs(sources, spec, source, Vec::new());
    }
    // Image volumes have their own directory, so that they can be found without the pod spec.
    let dir = if spec.image.is_some() { IMAGES } else { "volumes" };
    let inline = || sources.node.pods_dir.join(&sources.pod.metadata.uid).join(dir).join(&spec.name);
    let writable = spec.empty_dir.is_some() || spec.host_path.is_some();
    let path = spec.host_path.as_ref().map_or_else(inline, |host| sources.node.root.host_path(Path::new(&host.path)));
    // Volumes with generated files are read-only, because the next refresh would undo any write.
    Location { path, source: None, read_only: !writable }
}

/// Locates an NFS volume.
fn nfs(sources: &Sources<'_>, spec: &Volume, source: &NfsSource, mut options: Vec<String>) -> Location {
    if source.read_only {
        options.push("ro".to_owned());
    }
    // An IPv6 address needs brackets because it contains colons.
    let server = if source.server.contains(':') { format!("[{}]", source.server) } else { source.server.clone() };
    Location {
        path: sources.node.pods_dir.join(&sources.pod.metadata.uid).join("volumes").join(&spec.name),
        source: Some(Source::Nfs { from: format!("{server}:{}", source.path), options }),
        read_only: source.read_only,
    }
}

/// Locates a CSI volume.
fn csi(sources: &Sources<'_>, mut volume: CsiVolume) -> Location {
    volume.on_root_mismatch = is_on_root_mismatch(sources);
    let path = sources.node.root.target(&sources.pod.metadata.uid, &volume.name, volume.is_device);
    Location { path, read_only: volume.read_only, source: Some(Source::Csi(Box::new(volume))) }
}

fn is_on_root_mismatch(sources: &Sources<'_>) -> bool {
    sources.pod.spec.security_context.fs_group_change_policy.as_deref() == Some("OnRootMismatch")
}

/// Locates the PersistentVolume of a claim.
fn bound(
    sources: &Sources<'_>,
    spec: &Volume,
    (volume, claim): (&Value, &Value),
    read_only: bool,
) -> Result<Location, VolumeError> {
    let driver = text(volume, "/spec/csi/driver");
    if !driver.is_empty() && driver != LOCAL {
        return Ok(csi(sources, CsiVolume::of(volume, claim, read_only)));
    }
    if text(volume, "/spec/volumeMode") == "Block" {
        if let Some(path) = volume.pointer("/spec/local/path").and_then(Value::as_str) {
            let source = Some(Source::Host { check: HostCheck::BlockDevice });
            return Ok(Location { path: path.into(), source, read_only: false });
        }
        return Err(VolumeError::Failed(format!(
            "volume {} has volumeMode Block, which is supported only for local volumes and external CSI \
             drivers",
            quote(meta::name(volume))
        )));
    }
    if let Some(from) = volume.pointer("/spec/nfs").filter(|from| from.is_object()) {
        let mut source = NfsSource::deserialize(from).unwrap_or_default();
        source.read_only |= read_only;
        let options = items(volume, "/spec/mountOptions").iter().filter_map(Value::as_str);
        return Ok(nfs(sources, spec, &source, options.map(str::to_owned).collect()));
    }
    let persistent = |create, size_limit| {
        Some(Source::Persistent { create, size_limit, on_root_mismatch: is_on_root_mismatch(sources) })
    };
    let at = |path: &Path, source| Location { path: path.into(), source, read_only: false };
    if let Some(host) = volume.pointer("/spec/hostPath").filter(|one| one.is_object()) {
        let host = HostPath { path: text(host, "/path").to_owned(), kind: text(host, "/type").to_owned() };
        let path = sources.node.root.host_path(Path::new(&host.path));
        return Ok(at(&path, Some(Source::Host { check: check(&host.kind) })));
    }
    if let Some(path) = volume.pointer("/spec/local/path").and_then(Value::as_str) {
        return Ok(at(Path::new(path), persistent(false, None)));
    }
    let handle = text(volume, "/spec/csi/volumeHandle");
    if driver != LOCAL || !is_plain(handle) {
        return Err(VolumeError::Failed(NO_DRIVER.to_owned()));
    }
    let name = quote(meta::name(volume));
    if let Some(node) = meta::annotation(volume, LOCAL_NODE).filter(|node| *node != sources.node.name) {
        return Err(VolumeError::Failed(format!("volume {name} is now on node {node}")));
    }
    if meta::annotation(volume, LOCAL_HOLD) == Some(HOLD_RESTORING) {
        return Err(VolumeError::Failed(format!("volume {name} is being restored; see the events of its claim")));
    }
    let capacity = volume.pointer("/spec/capacity/storage").and_then(|size| Quantity::from_json(size).ok());
    let size_limit = capacity.filter(|_| meta::annotation(volume, LOCAL_LIMITED) == Some("true"));
    let size_limit = size_limit.and_then(|size| u64::try_from(size.value()).ok());
    let read_only = is_true(volume, "/spec/csi/readOnly");
    let is_new = meta::annotation(volume, LOCAL_INITIALIZED).is_none();
    Ok(Location { path: sources.node.volumes_dir.join(handle), source: persistent(is_new, size_limit), read_only })
}

/// Returns whether a handle is a single directory name that is neither hidden nor a path traversal.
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
