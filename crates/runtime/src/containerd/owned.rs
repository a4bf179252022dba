//! Idmapped mounts of volumes and image layers for pods with user namespaces.
//!
//! The mounts are prepared here, so neither the OCI runtime nor containerd needs to support idmapped mounts. They are
//! removed once the container has started, because it then has its own.

use std::{
    fs,
    os::unix::fs::{MetadataExt, chown},
    path::{Path, PathBuf},
};

use containerd_client::types::Mount;
use nix::{
    mount::{MsFlags, mount},
    sys::{statfs::statfs, statvfs::FsFlags},
};

use super::{Containerd, Record, sandbox::blocking};
use crate::{
    ContainerId, ContainerRuntime, ContainerSpec, Features, RuntimeError, SandboxId, Users,
    labels::{self, Identity},
    users::{UserNamespace, hide},
};

/// The subdirectory and the first ID used for probing whether idmapped mounts work.
const TRIAL: &str = "users";
const TRIAL_FIRST: u32 = 1 << 16;

/// Restrictive filesystem flags and their mount options.
const FORBIDDEN: [(FsFlags, &str); 4] = [
    (FsFlags::ST_RDONLY, "ro"),
    (FsFlags::ST_NOSUID, "nosuid"),
    (FsFlags::ST_NODEV, "nodev"),
    (FsFlags::ST_NOEXEC, "noexec"),
];

impl Containerd {
    /// Returns the container spec with its volumes replaced by idmapped mounts.
    pub(super) async fn with_owned_volumes(
        &self,
        id: &ContainerId,
        spec: &ContainerSpec,
        users: &Users,
    ) -> Result<ContainerSpec, RuntimeError> {
        let (mut spec, users, folder) = (spec.clone(), users.clone(), self.shared.pins.shown(&spec.sandbox, id));
        blocking("prepare the container's volumes", move || {
            hide(&folder)?;
            fs::create_dir_all(&folder)?;
            for (at, mount) in spec.mounts.iter_mut().enumerate() {
                if !mount.owned {
                    let shown = folder.join(at.to_string());
                    users.show(&mount.source, &shown)?;
                    mount.source = shown;
                }
                let forbidden = statfs(&mount.source)?.flags();
                mount
                    .options
                    .extend(FORBIDDEN.iter().filter(|(flag, _)| forbidden.contains(*flag)).map(|(_, name)| name));
            }
            Ok(spec)
        })
        .await
    }

    /// Returns the root filesystem with idmapped layers, if the container has a user namespace.
    pub(super) async fn with_owned_layers(
        &self,
        record: &Record,
        rootfs: Vec<Mount>,
    ) -> Result<Vec<Mount>, RuntimeError> {
        let Some((users, folder)) = self.owned(record) else { return Ok(rootfs) };
        blocking("prepare the container's root filesystem", move || layers(&users, &folder, rootfs)).await
    }

    /// Removes the idmapped mounts once the container has started or failed to start.
    pub(super) async fn hide_owned(&self, record: &Record) -> Result<(), RuntimeError> {
        let Some((_, folder)) = self.owned(record) else { return Ok(()) };
        blocking("unmount a container's idmapped mounts", move || hide(&folder)).await
    }

    fn owned(&self, record: &Record) -> Option<(Users, PathBuf)> {
        let users = serde_json::from_str(record.labels.get(labels::USERS)?).ok()?;
        let (sandbox, _): (SandboxId, _) = Identity::from_labels(&record.labels)?.container?;
        Some((users, self.shared.pins.shown(&sandbox, &ContainerId::from(record.id.clone()))))
    }

    pub(super) async fn find_features(&self) -> Result<Features, RuntimeError> {
        let images = self.images_folder().await?;
        let (pins, folder) = (self.shared.pins.clone(), self.shared.config.state.join(TRIAL));
        // Try to idmap what pods need for an unused ID range: the image directory, and a tmpfs as used for Secrets.
        let tried = blocking("probe for user namespace support", move || {
            hide(&folder)?;
            fs::create_dir_all(&folder)?;
            let users = Users { path: folder.join("namespace"), first: TRIAL_FIRST, count: TRIAL_FIRST };
            let tried = pins.hold(&users).and_then(|_held| {
                let memory = folder.join("memory");
                fs::create_dir(&memory)?;
                mount(Some("tmpfs"), &memory, Some("tmpfs"), MsFlags::empty(), Some("size=4k"))?;
                [Some(memory), images].iter().flatten().try_for_each(|one| users.show(one, &folder.join("shown")))
            });
            Ok(hide(&folder).and(tried).err().map(|error| error.to_string()))
        });
        Ok(Features { no_users: tried.await? })
    }
}

/// Creates idmapped mounts of a root filesystem's layers under `dir`.
pub(super) fn layers(users: &Users, folder: &Path, mut rootfs: Vec<Mount>) -> std::io::Result<Vec<Mount>> {
    fs::create_dir_all(folder)?;
    let mut shown = 0;
    let mut show = |layer: &str| {
        shown += 1;
        let at = folder.join(format!("layer-{shown}"));
        users.show(Path::new(layer), &at).map(|()| at.display().to_string())
    };
    for mount in &mut rootfs {
        if mount.r#type == "bind" {
            mount.source = show(&mount.source)?;
        }
        for option in &mut mount.options {
            if let Some(lower) = option.strip_prefix("lowerdir=") {
                let lower: std::io::Result<Vec<String>> = lower.split(':').map(&mut show).collect();
                *option = format!("lowerdir={}", lower?.join(":"));
            } else if let Some(upper) = option.strip_prefix("upperdir=") {
                // The upper directory uses host IDs, because overlayfs creates its own files there as the host's root,
                // which no mapping covers.
                let found = fs::metadata(upper)?;
                if found.uid() < users.count {
                    chown(upper, Some(users.first + found.uid()), Some(users.first + found.gid()))?;
                }
            }
        }
    }
    Ok(rootfs)
}
