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
    /// Mounts an image at `dir` through a snapshot view named `key`. With `users`, the files' owners are mapped into
    /// that user namespace.
    pub(crate) async fn view_image(
        &self,
        reference: &str,
        key: &str,
        dir: &Path,
        users: Option<&UserNamespaceSpec>,
    ) -> Result<(), RuntimeError> {
        let image = self.find_image(reference).await?;
        let parent = image.ok_or_else(|| RuntimeError::ImageMissing(reference.to_owned()))?.chain;

        // The caller finds the views to release by their directories, so the directory must exist first.
        tokio::fs::create_dir_all(dir).await.map_err(RuntimeError::host("create an image's mount point"))?;

        let mounts = self.create_view(key, parent).await?;
        let dir = dir.to_owned();
        let Some(users) = users.cloned() else {
            return blocking("mount an image", move || mount_all(&mounts, &dir)).await;
        };

        let pins = self.shared.pins.clone();
        blocking("mount an image", move || {
            // This creates the user namespace if the pod has no sandbox yet. It is pinned, so the holder can be
            // dropped.
            pins.hold(&users)?;

            let layers_dir = dir.with_extension("layers");
            let mounted = idmap_layers(&users, &layers_dir, mounts).and_then(|mounts| mount_all(&mounts, &dir));
            // The image's mount has its own references to the layers.
            unmount_idmapped(&layers_dir).and(mounted)
        })
        .await
    }

    /// Creates a read-only snapshot of `parent` unless it exists, and returns its mounts.
    async fn create_view(&self, key: &str, parent: String) -> Result<Vec<Mount>, RuntimeError> {
        let snapshotter = self.snapshotter();
        let key = snapshot_key(key);
        let labels = HashMap::from([(ROOT.to_owned(), clock::now().to_string())]);
        let view = ViewSnapshotRequest { snapshotter: snapshotter.clone(), key: key.clone(), parent, labels };

        let mut snapshots = SnapshotsClient::new(self.channel());
        match snapshots.view(self.request(view)).await {
            Ok(response) => Ok(response.into_inner().mounts),
            Err(status) if status.code() == Code::AlreadyExists => {
                let response = snapshots.mounts(self.request(MountsRequest { snapshotter, key })).await;
                Ok(response.map_err(self.call_error("find an image's snapshot view"))?.into_inner().mounts)
            }
            Err(status) => Err(self.call_error("create an image's snapshot view")(status)),
        }
    }

    pub(crate) async fn remove_view(&self, key: &str) -> Result<(), RuntimeError> {
        let remove = RemoveSnapshotRequest { snapshotter: self.snapshotter(), key: snapshot_key(key) };
        match SnapshotsClient::new(self.channel()).remove(self.request(remove)).await {
            Err(status) if status.code() != Code::NotFound => {
                Err(self.call_error("remove an image's snapshot view")(status))
            }
            _ => Ok(()),
        }
    }
}

/// Returns the snapshot key. The prefix avoids collisions with containers' snapshots.
fn snapshot_key(key: &str) -> String {
    format!("view/{key}")
}

/// Mounts a snapshot view's `mounts` read-only at `dir`.
fn mount_all(mounts: &[Mount], dir: &Path) -> std::io::Result<()> {
    for spec in mounts {
        if spec.r#type == "bind" {
            mount(Some(spec.source.as_str()), dir, None::<&str>, MsFlags::MS_BIND | MsFlags::MS_REC, None::<&str>)?;
            // The kernel ignores other flags on the initial bind mount.
            mount(None::<&str>, dir, None::<&str>, MsFlags::MS_BIND | MsFlags::MS_REMOUNT | FLAGS, None::<&str>)?;
            continue;
        }

        let options: Vec<&str> = spec.options.iter().map(String::as_str).filter(|option| *option != "ro").collect();
        mount(Some(spec.source.as_str()), dir, Some(spec.r#type.as_str()), FLAGS, Some(options.join(",").as_str()))?;
    }

    Ok(())
}
