//! Follows a claim to its PersistentVolume, and locates that on the host.
//!
//! In-tree network volumes other than NFS, such as iSCSI, are not supported. Block volumes must be CSI or `local`
//! volumes.
//!
//! See <https://kubernetes.io/docs/concepts/storage/persistent-volumes/>.

use std::path::Path;

use api::kinds::persistent_volume_claim::BIND_COMPLETED;
use api::kinds::storage_class::{HOLD_RESTORING, LOCAL, LOCAL_HOLD, LOCAL_INITIALIZED, LOCAL_LIMITED, LOCAL_NODE};
use api::meta;
use api_views::{PersistentVolume, PersistentVolumeClaim, Pod, Volume};

use super::content::require;
use super::csi::storage_bytes;
use super::location::{self, Location, is_on_root_mismatch};
use super::{ClaimError, CsiVolume, Export, HostCheck, Source, VolumeError};
use crate::env::Sources;
use crate::pod_spec::{PodContainers, strings};

/// The annotation with which a volume of the built-in driver keeps its owners and modes, as a host path does.
pub const IGNORE_FS_GROUP: &str = "local.mesh.dev/ignore-fs-group";

/// Locates the volume behind a PersistentVolumeClaim, according to the driver of its PersistentVolume.
pub(super) fn locate(sources: &Sources<'_>, spec: &Volume, claim_name: &str) -> Result<Location, VolumeError> {
    let claim = require(sources.references.claim(claim_name), "persistentvolumeclaim", claim_name)?;
    let claim = PersistentVolumeClaim::of(claim);
    let volume = bound_volume(sources, spec, claim)?;
    check_mode(sources.pod, spec.name(), is_block(volume))?;

    let read_only = spec.persistent_volume_claim().read_only();
    let mut location = match volume.spec().csi().driver() {
        "" | LOCAL if is_block(volume) => block_device(volume)?,
        "" => in_tree(sources, spec, volume, read_only)?,
        LOCAL => built_in(sources, volume)?,
        _ => location::csi(sources, CsiVolume::of(volume, claim, read_only)),
    };

    location.read_only |= read_only;
    Ok(location)
}

/// Returns the PersistentVolume that a claim is bound to. The claim of an ephemeral volume must belong to the pod.
fn bound_volume<'a>(
    sources: &Sources<'a>,
    spec: &Volume,
    claim: &PersistentVolumeClaim,
) -> Result<&'a PersistentVolume, VolumeError> {
    let pod = sources.pod.metadata();
    let key = format!("{}/{}", pod.namespace(), claim.metadata().name());
    let failed = |cause| Err(VolumeError::Claim { claim: key.clone(), cause });

    let controller = claim.metadata().owner_references().iter().find(|owner| owner.controller());
    let is_owned = controller.is_some_and(|owner| owner.uid() == pod.uid());
    if spec.ephemeral_opt().is_some() && !is_owned {
        return failed(ClaimError::NotOwned { claim: key.clone(), pod: format!("{}/{}", pod.namespace(), pod.name()) });
    }

    let name = claim.spec().volume_name();
    if name.is_empty() || meta::annotation(claim.as_value(), BIND_COMPLETED).is_none() {
        return failed(ClaimError::Unbound);
    }

    let volume = PersistentVolume::of(require(sources.references.volume(name), "persistentvolume", name)?);
    if volume.spec().claim_ref().uid() != claim.metadata().uid() {
        return failed(ClaimError::BoundElsewhere(name.to_owned()));
    }

    Ok(volume)
}

fn is_block(volume: &PersistentVolume) -> bool {
    volume.spec().volume_mode() == "Block"
}

/// Rejects a block volume that is mounted, and a file system that is used as a device.
fn check_mode(pod: &Pod, name: &str, is_block: bool) -> Result<(), VolumeError> {
    for (_, container) in pod.all_containers() {
        if is_block && container.volume_mounts().iter().any(|mount| mount.name() == name) {
            return Err(VolumeError::BlockAsMount(name.to_owned()));
        }
        if !is_block && container.volume_devices().iter().any(|device| device.name() == name) {
            return Err(VolumeError::FilesystemAsDevice(name.to_owned()));
        }
    }

    Ok(())
}

fn block_device(volume: &PersistentVolume) -> Result<Location, VolumeError> {
    let name = volume.metadata().name();
    let local = volume.spec().local_opt().ok_or_else(|| VolumeError::BlockUnsupported(name.to_owned()))?;

    Ok(Location {
        path: local.path().into(),
        source: Some(Source::Host { check: HostCheck::BlockDevice }),
        export: Some(Export::device("local-volume", name)),
        ..Location::default()
    })
}

/// Locates a PersistentVolume that has no CSI driver: `nfs`, `hostPath` or `local`.
fn in_tree(
    sources: &Sources<'_>,
    spec: &Volume,
    volume: &PersistentVolume,
    read_only: bool,
) -> Result<Location, VolumeError> {
    let name = volume.metadata().name();

    if let Some(nfs) = volume.spec().nfs_opt() {
        let location = location::nfs(sources, spec, nfs, read_only, strings(volume.spec().mount_options()));
        return Ok(Location { export: Some(Export::directory("nfs", name)), ..location });
    }

    if let Some(host_path) = volume.spec().host_path_opt() {
        return Ok(location::host_path(sources, host_path.path(), host_path.type_()));
    }

    let local = volume.spec().local_opt().ok_or(VolumeError::NoDriver)?;
    let on_root_mismatch = is_on_root_mismatch(sources);
    Ok(Location {
        path: local.path().into(),
        source: Some(Source::Persistent { create: false, size_limit: None, on_root_mismatch }),
        export: Some(Export::directory("local-volume", name)),
        ..Location::default()
    })
}

/// Locates a volume of the built-in driver.
fn built_in(sources: &Sources<'_>, volume: &PersistentVolume) -> Result<Location, VolumeError> {
    let name = volume.metadata().name();
    let handle = volume.spec().csi().volume_handle();
    let annotation = |key| meta::annotation(volume.as_value(), key);

    if !is_plain(handle) {
        return Err(VolumeError::NoDriver);
    }
    if let Some(node) = annotation(LOCAL_NODE).filter(|node| *node != sources.node.name) {
        return Err(VolumeError::Moved { volume: name.to_owned(), node: node.to_owned() });
    }
    if annotation(LOCAL_HOLD) == Some(HOLD_RESTORING) {
        return Err(VolumeError::Restoring(name.to_owned()));
    }

    let is_limited = annotation(LOCAL_LIMITED) == Some("true");
    let capacity = storage_bytes(volume.spec().capacity()).and_then(|bytes| u64::try_from(bytes).ok());
    let source = Source::Persistent {
        create: annotation(LOCAL_INITIALIZED).is_none(),
        size_limit: if is_limited { capacity } else { None },
        on_root_mismatch: is_on_root_mismatch(sources),
    };

    Ok(Location {
        path: sources.node.volumes_dir.join(handle),
        source: Some(source),
        read_only: volume.spec().csi().read_only(),
        ignores_fs_group: annotation(IGNORE_FS_GROUP) == Some("true"),
        export: Some(Export::LocalCsi { name: name.to_owned(), handle: handle.to_owned() }),
    })
}

/// Returns whether a handle is a single directory name that is neither hidden nor a path traversal.
fn is_plain(handle: &str) -> bool {
    !handle.starts_with('.') && Path::new(handle).file_name().is_some_and(|name| name == handle)
}
