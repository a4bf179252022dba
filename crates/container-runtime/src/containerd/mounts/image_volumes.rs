//! Mounts an image's contents on the host, for image volumes.

use std::collections::HashMap;
use std::path::Path;

use containerd_client::services::v1::snapshots::snapshots_client::SnapshotsClient;
use containerd_client::services::v1::snapshots::{MountsRequest, RemoveSnapshotRequest, ViewSnapshotRequest};
use containerd_client::types::Mount;
use nix::mount::{MsFlags, mount};
use tonic::Code;

use super::idmapped_mounts::idmap_layers;
use crate::containerd::Containerd;
use crate::containerd::sandbox::blocking;
use crate::linux::user_namespace::unmount_idmapped;
use crate::{RuntimeError, UserNamespaceSpec};

/// The label that protects a snapshot without a container from garbage collection.
const ROOT: &str = "containerd.io/gc.root";

/// Mount flags for untrusted image contents.
const FLAGS: MsFlags = MsFlags::MS_RDONLY.union(MsFlags::MS_NOSUID).union(MsFlags::MS_NODEV);

impl Containerd {
    pub(crate) async fn view_image(
        &self,
        reference: &str,
        key: &str,
        dir: &Path,
        users: Option<&UserNamespaceSpec>,
    ) -> Result<(), RuntimeError> {
        let found = self.find_image(reference).await?;
        let parent = found.ok_or_else(|| RuntimeError::ImageMissing(reference.to_owned()))?.chain;

        // The caller finds the views to release by their directories, so the directory must exist first.
        tokio::fs::create_dir_all(dir).await.map_err(RuntimeError::host("create an image's mount point"))?;

        let snapshotter = self.snapshotter();
        let key = name(key);
        let dir = dir.to_owned();
        let labels = HashMap::from([(ROOT.to_owned(), clock::now().to_string())]);
        let view = ViewSnapshotRequest { snapshotter: snapshotter.clone(), key: key.clone(), parent, labels };
        let mut snapshots = SnapshotsClient::new(self.channel());
        let mounts = match snapshots.view(self.request(view)).await {
            Ok(made) => made.into_inner().mounts,
            Err(status) if status.code() == Code::AlreadyExists => {
                let there = snapshots.mounts(self.request(MountsRequest { snapshotter, key })).await;
                there.map_err(self.call_error("find an image's snapshot view"))?.into_inner().mounts
            }
            Err(status) => return Err(self.call_error("create an image's snapshot view")(status)),
        };
        let Some(users) = users.cloned() else {
            return blocking("mount an image", move || mount_all(&mounts, &dir)).await;
        };
        let (pins, shown) = (self.shared.pins.clone(), dir.with_extension("layers"));
        blocking("mount an image", move || {
            pins.hold(&users)?;
            let mounted = idmap_layers(&users, &shown, mounts).and_then(|mounts| mount_all(&mounts, &dir));
            unmount_idmapped(&shown).and(mounted)
        })
        .await
    }

    pub(crate) async fn remove_view(&self, key: &str) -> Result<(), RuntimeError> {
        let remove = RemoveSnapshotRequest { snapshotter: self.snapshotter(), key: name(key) };
        match SnapshotsClient::new(self.channel()).remove(self.request(remove)).await {
            Err(status) if status.code() != Code::NotFound => {
                Err(self.call_error("remove an image's snapshot view")(status))
            }
            _ => Ok(()),
        }
    }
}

/// Returns the snapshot key. The prefix avoids collisions with containers' snapshots.
fn name(key: &str) -> String {
    format!("view/{key}")
}

fn mount_all(mounts: &[Mount], dir: &Path) -> std::io::Result<()> {
    for one in mounts {
        if one.r#type == "bind" {
            mount(Some(one.source.as_str()), dir, None::<&str>, MsFlags::MS_BIND | MsFlags::MS_REC, None::<&str>)?;
            // The kernel ignores other flags on the initial bind mount.
            mount(None::<&str>, dir, None::<&str>, MsFlags::MS_BIND | MsFlags::MS_REMOUNT | FLAGS, None::<&str>)?;
            continue;
        }
        let options: Vec<&str> = one.options.iter().map(String::as_str).filter(|option| *option != "ro").collect();
        mount(Some(one.source.as_str()), dir, Some(one.r#type.as_str()), FLAGS, Some(options.join(",").as_str()))?;
    }
    Ok(())
}
