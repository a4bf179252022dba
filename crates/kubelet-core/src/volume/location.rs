//! Locates a volume on the host: in the pod's directory, at a host path, or wherever its claim is bound.

use std::path::{Path, PathBuf};

use api_views::{NFSVolumeSource, Volume};

use super::{CsiVolume, Export, HostCheck, Source, VolumeError, claim};
use crate::env::Sources;
use crate::pod_spec::claim_name;

/// The directory for image volumes inside a pod's directory. It is separate so that they can be released without the
/// pod spec.
pub const IMAGES: &str = "images";

/// The directory for the other volumes inside a pod's directory.
pub const VOLUMES: &str = "volumes";

/// The location of a volume on the host.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Location {
    pub(super) path: PathBuf,
    /// `None` for an `emptyDir`, an image or generated files, whose source does not affect where they are.
    pub(super) source: Option<Source>,
    /// Whether all containers must mount it read-only.
    pub(super) read_only: bool,
    pub(super) ignores_fs_group: bool,
    pub(super) export: Option<Export>,
}

/// Returns a volume's path on the host, or `None` if it is not known yet.
#[must_use]
pub fn path(sources: &Sources<'_>, spec: &Volume) -> Option<PathBuf> {
    locate(sources, spec).ok().map(|location| location.path)
}

/// Returns where one of the pod's volumes is on the host, and how it may be mounted.
pub(super) fn locate(sources: &Sources<'_>, spec: &Volume) -> Result<Location, VolumeError> {
    let metadata = sources.pod.metadata();

    if let Some(claim_name) = claim_name(spec, metadata.name()) {
        return claim::locate(sources, spec, &claim_name);
    }
    if let Some(source) = spec.csi_opt() {
        return Ok(csi(sources, CsiVolume::inline(spec.name(), source, metadata.namespace())));
    }
    if let Some(source) = spec.nfs_opt() {
        return Ok(nfs(sources, spec, source, false, Vec::new()));
    }
    if let Some(source) = spec.host_path_opt() {
        return Ok(host_path(sources, source.path(), source.type_()));
    }

    let parent = if spec.image_opt().is_some() { IMAGES } else { VOLUMES };
    Ok(Location {
        path: pod_dir(sources).join(parent).join(spec.name()),
        // Generated files are read-only, because the next refresh would undo any write.
        read_only: spec.empty_dir_opt().is_none(),
        export: Export::inline(spec),
        ..Location::default()
    })
}

pub(super) fn pod_dir(sources: &Sources<'_>) -> PathBuf {
    sources.node.pods_dir.join(sources.pod.metadata().uid())
}

/// Locates a `hostPath` volume. `kind` is its `type` field.
pub(super) fn host_path(sources: &Sources<'_>, path: &str, kind: &str) -> Location {
    let check = match kind {
        "Directory" => HostCheck::Directory,
        "DirectoryOrCreate" => HostCheck::DirectoryOrCreate,
        "File" => HostCheck::File,
        "FileOrCreate" => HostCheck::FileOrCreate,
        "Socket" => HostCheck::Socket,
        "CharDevice" => HostCheck::CharDevice,
        "BlockDevice" => HostCheck::BlockDevice,
        _ => HostCheck::Unset,
    };

    // The API accepts a relative path. It must not depend on this process's working directory.
    let path = sources.node.root.host_path(&Path::new("/").join(path));
    Location { path, source: Some(Source::Host { check }), ..Location::default() }
}

/// Locates an NFS export. `read_only` is set if the pod's reference to the claim asks for it.
pub(super) fn nfs(
    sources: &Sources<'_>,
    spec: &Volume,
    source: &NFSVolumeSource,
    read_only: bool,
    mut options: Vec<String>,
) -> Location {
    let read_only = read_only || source.read_only();
    if read_only {
        options.push("ro".to_owned());
    }

    let server = source.server();
    let path = source.path();
    let needs_brackets = server.contains(':') && !server.starts_with('[');
    let from = if needs_brackets { format!("[{server}]:{path}") } else { format!("{server}:{path}") };

    Location {
        path: pod_dir(sources).join(VOLUMES).join(spec.name()),
        source: Some(Source::Nfs { from, options }),
        read_only,
        export: Some(Export::directory("nfs", spec.name())),
        ..Location::default()
    }
}

pub(super) fn csi(sources: &Sources<'_>, mut volume: CsiVolume) -> Location {
    volume.on_root_mismatch = is_on_root_mismatch(sources);

    Location {
        path: sources.node.root.target(sources.pod.metadata().uid(), &volume.name, volume.is_device),
        read_only: volume.read_only,
        // The driver mounts a file system where agents expect it.
        export: volume.is_device.then(|| Export::device("csi", &volume.name)),
        source: Some(Source::Csi(Box::new(volume))),
        ..Location::default()
    }
}

pub(super) fn is_on_root_mismatch(sources: &Sources<'_>) -> bool {
    sources.pod.spec().security_context().fs_group_change_policy() == "OnRootMismatch"
}
