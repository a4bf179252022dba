//! Idmapped mounts of volumes and image layers for pods with user namespaces.
//!
//! The mounts are prepared here, so neither the OCI runtime nor containerd needs to support idmapped mounts. They are
//! removed once the container has started, because it then has its own.

use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};

use containerd_client::types::Mount;
use nix::mount::{MsFlags, mount};
use nix::sys::statfs::statfs;
use nix::sys::statvfs::FsFlags;

use crate::containerd::sandbox::blocking;
use crate::containerd::{Containerd, Record};
use crate::labels::{self, Identity};
use crate::linux::pinned_namespaces::PinnedNamespaces;
use crate::linux::user_namespace::{UserNamespace, unmount_idmapped};
use crate::{ContainerId, ContainerRuntime, ContainerSpec, Features, RuntimeError, UserNamespaceSpec};

/// The subdirectory and the first ID used for probing whether idmapped mounts work.
const PROBE_DIR: &str = "users";
const PROBE_FIRST_ID: u32 = 1 << 16;

/// Restrictive filesystem flags and their mount options.
const FORBIDDEN: [(FsFlags, &str); 4] = [
    (FsFlags::ST_RDONLY, "ro"),
    (FsFlags::ST_NOSUID, "nosuid"),
    (FsFlags::ST_NODEV, "nodev"),
    (FsFlags::ST_NOEXEC, "noexec"),
];

impl Containerd {
    /// Replaces a container's volumes with idmapped mounts. Blocking.
    pub(crate) fn idmap_volumes(
        &self,
        id: &ContainerId,
        spec: &mut ContainerSpec,
        users: &UserNamespaceSpec,
    ) -> std::io::Result<()> {
        let dir = self.shared.pins.idmapped_dir(&spec.sandbox, id);
        // An interrupted attempt may have left mounts.
        unmount_idmapped(&dir)?;
        fs::create_dir_all(&dir)?;

        for (index, mount) in spec.mounts.iter_mut().enumerate() {
            if !mount.idmapped {
                let idmapped = dir.join(index.to_string());
                users.idmap_mount(&mount.source, &idmapped)?;
                mount.source = idmapped;
            }

            // The kernel locks these flags in a user namespace, and rejects a remount that omits one.
            let flags = statfs(&mount.source)?.flags();
            mount.options.extend(FORBIDDEN.iter().filter(|(flag, _)| flags.contains(*flag)).map(|(_, name)| name));
        }

        Ok(())
    }

    /// Returns the root filesystem with idmapped layers, if the container has a user namespace.
    pub(crate) async fn with_idmapped_layers(
        &self,
        record: &Record,
        rootfs: Vec<Mount>,
    ) -> Result<Vec<Mount>, RuntimeError> {
        let Some((users, dir)) = self.idmap_context(record) else { return Ok(rootfs) };
        blocking("prepare the container's root filesystem", move || idmap_layers(&users, &dir, rootfs)).await
    }

    /// Removes the idmapped mounts once the container has started or failed to start.
    pub(crate) async fn remove_idmapped(&self, record: &Record) -> Result<(), RuntimeError> {
        let Some((_, dir)) = self.idmap_context(record) else { return Ok(()) };
        blocking("unmount a container's idmapped mounts", move || unmount_idmapped(&dir)).await
    }

    /// Returns a container's user namespace and the directory of its idmapped mounts, or `None` if it has no user
    /// namespace.
    fn idmap_context(&self, record: &Record) -> Option<(UserNamespaceSpec, PathBuf)> {
        let users = serde_json::from_str(record.labels.get(labels::USERS)?).ok()?;
        let sandbox = Identity::from_labels(&record.labels)?.container?.sandbox;

        Some((users, self.shared.pins.idmapped_dir(&sandbox, &ContainerId::from(record.id.clone()))))
    }

    /// Tests whether pods can have user namespaces on this host, by trying an idmapped mount.
    pub(crate) async fn find_features(&self) -> Result<Features, RuntimeError> {
        let images = self.images_dir().await?;
        let pins = self.shared.pins.clone();
        let dir = self.shared.config.state.join(PROBE_DIR);

        let probe = blocking("probe for user namespace support", move || {
            unmount_idmapped(&dir)?;
            fs::create_dir_all(&dir)?;

            let result = try_idmapping(&pins, &dir, images.as_deref());
            // The inner result is the answer. The outer one fails only if the test could not be set up.
            Ok(unmount_idmapped(&dir).and(result))
        });

        Ok(Features { userns_error: probe.await?.err().map(|error| error.to_string()) })
    }
}

/// Tries to idmap what pods need for an unused ID range: the image directory, and a tmpfs as used for Secrets.
fn try_idmapping(pins: &PinnedNamespaces, dir: &Path, images: Option<&Path>) -> std::io::Result<()> {
    let users = UserNamespaceSpec { path: dir.join("namespace"), first: PROBE_FIRST_ID, count: PROBE_FIRST_ID };
    let _holder = pins.hold(&users)?;

    let memory = dir.join("memory");
    fs::create_dir(&memory)?;
    mount(Some("tmpfs"), &memory, Some("tmpfs"), MsFlags::empty(), Some("size=4k"))?;

    let target = dir.join("shown");
    users.idmap_mount(&memory, &target)?;
    if let Some(images) = images {
        users.idmap_mount(images, &target)?;
    }

    Ok(())
}

/// Creates idmapped mounts of a root filesystem's layers under `dir`.
pub(crate) fn idmap_layers(
    users: &UserNamespaceSpec,
    dir: &Path,
    mut rootfs: Vec<Mount>,
) -> std::io::Result<Vec<Mount>> {
    fs::create_dir_all(dir)?;

    let mut count = 0;
    let mut idmap = |layer: &str| {
        count += 1;
        let target = dir.join(format!("layer-{count}"));
        users.idmap_mount(Path::new(layer), &target).map(|()| target.display().to_string())
    };

    for mount in &mut rootfs {
        if mount.r#type == "bind" {
            mount.source = idmap(&mount.source)?;
        }

        for option in &mut mount.options {
            if let Some(lower) = option.strip_prefix("lowerdir=") {
                let lower: std::io::Result<Vec<String>> = lower.split(':').map(&mut idmap).collect();
                *option = format!("lowerdir={}", lower?.join(":"));
            } else if let Some(upper) = option.strip_prefix("upperdir=") {
                // The upper directory uses host IDs, because overlayfs creates its own files there as the host's root,
                // which no mapping covers.
                let metadata = fs::metadata(upper)?;
                // An owner outside the pod's own IDs was already shifted by an earlier start.
                if metadata.uid() < users.count {
                    chown(upper, Some(users.first + metadata.uid()), Some(users.first + metadata.gid()))?;
                }
            }
        }
    }

    Ok(rootfs)
}
