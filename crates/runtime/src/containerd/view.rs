//! Mounts an image's contents on the host, for image volumes.

use std::{collections::HashMap, path::Path};

use containerd_client::{
    services::v1::snapshots::{
        MountsRequest, RemoveSnapshotRequest, ViewSnapshotRequest, snapshots_client::SnapshotsClient,
    },
    types::Mount,
};
use nix::mount::{MsFlags, mount};
use tonic::Code;

use super::{Containerd, owned::layers, sandbox::blocking};
use crate::{RuntimeError, Users, users::hide};

/// The label that protects a snapshot without a container from garbage collection.
const ROOT: &str = "containerd.io/gc.root";

/// Mount flags for untrusted image contents.
const FLAGS: MsFlags = MsFlags::MS_RDONLY.union(MsFlags::MS_NOSUID).union(MsFlags::MS_NODEV).union(MsFlags::MS_NOEXEC);

impl Containerd {
    pub(super) async fn view_image(
        &self,
        reference: &str,
        key: &str,
        folder: &Path,
        users: Option<&Users>,
    ) -> Result<(), RuntimeError> {
        let found = self.find_image(reference).await?;
        let parent = found.ok_or_else(|| RuntimeError::ImageMissing(reference.to_owned()))?.chain;
        let (snapshotter, key, folder) = (self.snapshotter(), name(key), folder.to_owned());
        let labels = HashMap::from([(ROOT.to_owned(), clock::now().to_string())]);
        let view = ViewSnapshotRequest { snapshotter: snapshotter.clone(), key: key.clone(), parent, labels };
        let mut snapshots = SnapshotsClient::new(self.channel());
        let mounts = match snapshots.view(self.request(view)).await {
            Ok(made) => made.into_inner().mounts,
            Err(status) if status.code() == Code::AlreadyExists => {
                let there = snapshots.mounts(self.request(MountsRequest { snapshotter, key })).await;
                there.map_err(self.refused("find an image's snapshot view"))?.into_inner().mounts
            }
            Err(status) => return Err(self.refused("create an image's snapshot view")(status)),
        };
        let Some(users) = users.cloned() else {
            return blocking("mount an image", move || mount_all(&mounts, &folder)).await;
        };
        let (pins, shown) = (self.shared.pins.clone(), folder.with_extension("layers"));
        blocking("mount an image", move || {
            pins.hold(&users)?;
            let mounted = layers(&users, &shown, mounts).and_then(|mounts| mount_all(&mounts, &folder));
            hide(&shown).and(mounted)
        })
        .await
    }

    pub(super) async fn forget_view(&self, key: &str) -> Result<(), RuntimeError> {
        let remove = RemoveSnapshotRequest { snapshotter: self.snapshotter(), key: name(key) };
        match SnapshotsClient::new(self.channel()).remove(self.request(remove)).await {
            Err(status) if status.code() != Code::NotFound => Err(self.refused("remove an image's snapshot view")(status)),
            _ => Ok(()),
        }
    }
}

/// Returns the snapshot key. The prefix avoids collisions with containers' snapshots.
fn name(key: &str) -> String {
    format!("view/{key}")
}

fn mount_all(mounts: &[Mount], folder: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(folder)?;
    for one in mounts {
        if one.r#type == "bind" {
            mount(Some(one.source.as_str()), folder, None::<&str>, MsFlags::MS_BIND | MsFlags::MS_REC, None::<&str>)?;
            // The kernel ignores other flags on the initial bind mount.
            mount(None::<&str>, folder, None::<&str>, MsFlags::MS_BIND | MsFlags::MS_REMOUNT | FLAGS, None::<&str>)?;
            continue;
        }
        let options: Vec<&str> = one.options.iter().map(String::as_str).filter(|option| *option != "ro").collect();
        mount(Some(one.source.as_str()), folder, Some(one.r#type.as_str()), FLAGS, Some(options.join(",").as_str()))?;
    }
    Ok(())
}
