//! Shows pods and their volumes under `/var/lib/kubelet/pods`, where node agents such as Velero's look for them. The
//! data stays in the data directory, and is bind-mounted (ADR 120).
//!
//! Another kubelet may use the same directory. A symlink `<dataDir>/exported-pods/<uid>` therefore records each export
//! before it is created, and only recorded exports are removed.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use api::kinds::storage_class::LOCAL;
use kubelet_core::observed::NodeInfo;
use kubelet_core::root_dir::CSI;
use kubelet_core::volume::{CONTAINERS, Export, HOSTS_FILE, VOLUMES};
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::dirs::{self, if_exists};
use super::{beneath, mounts};
use crate::Uid;
use crate::pods::{checkpoint, orphans};

/// Keeps the host's other users away from the pods' secrets and world-writable volumes.
const DIR_MODE: u32 = 0o750;

/// The plugins whose directories have [`DIR_MODE`] upstream. Those of the others are world-readable.
const PRIVATE_PLUGINS: [&str; 2] = ["kubernetes.io~local-volume", "kubernetes.io~nfs"];

/// The entries of a CSI volume's directory.
const CSI_DATA: &str = "vol_data.json";
const CSI_MOUNT: &str = "mount";

/// Upstream's description of a CSI volume. It has no `meshState`, so no driver is called for the volume.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
struct CsiData {
    #[serde(rename = "specVolID")]
    name: String,
    volume_handle: String,
    driver_name: String,
    node_name: String,
    volume_lifecycle_mode: String,
}

fn records_dir(pods_dir: &Path) -> PathBuf {
    pods_dir.with_file_name("exported-pods")
}

/// Returns the UIDs of the pods that have an export.
pub(crate) fn pods(pods_dir: &Path) -> impl Iterator<Item = Uid> + use<> {
    let records = dirs::readable_entries(&records_dir(pods_dir));
    records.filter_map(|record| record.file_name().into_string().ok())
}

/// Exports the pods that an earlier release started. Their volumes follow with each pod's first sync.
pub(crate) fn adopt_pods(node: &NodeInfo) {
    for uid in orphans::pod_dirs(&node.pods_dir) {
        if node.pods_dir.join(&uid).join(CONTAINERS).is_dir() {
            add_pod(node, &uid, None);
        }
    }
}

/// Exports a pod's directory, with the text of its `/etc/hosts` if given. A failure does not keep the pod from running.
pub(super) fn add_pod(node: &NodeInfo, uid: &str, hosts: Option<&str>) {
    let added = create_pod_dir(node, uid).and_then(|dir| match hosts {
        Some(text) => fs::write(dir.join(HOSTS_FILE), text),
        None => Ok(()),
    });

    if let Err(error) = added {
        warn!(%error, pod = uid, "cannot add the pod to the kubelet directory; node agents will not find it");
    }
}

/// Exports the volume at `source`.
pub(crate) fn add_volume(node: &NodeInfo, uid: &str, source: &Path, export: &Export) -> io::Result<()> {
    let pod_dir = create_pod_dir(node, uid)?;

    match export {
        Export::Directory(path) => {
            let target = pod_dir.join(path);
            let plugin_dir = target.parent().unwrap_or(&pod_dir);
            let is_private = PRIVATE_PLUGINS.iter().any(|name| plugin_dir.ends_with(name));
            dirs::create_all(plugin_dir, if is_private { DIR_MODE } else { dirs::WORLD_READABLE })?;

            bind(node, source, &target)
        }
        Export::Device(path) => ensure_symlink(&node.root.container_path(source), &pod_dir.join(path)),
        Export::LocalCsi { name, handle } => {
            let data = CsiData {
                name: name.clone(),
                volume_handle: handle.clone(),
                driver_name: LOCAL.to_owned(),
                node_name: node.name.clone(),
                volume_lifecycle_mode: "Persistent".to_owned(),
            };

            // The description comes first, because removal recognizes the mount by it.
            let dir = pod_dir.join(CSI).join(name);
            if !is_local_csi(&dir) {
                dirs::create_all(&dir, DIR_MODE)?;
                checkpoint::write(&dir.join(CSI_DATA), &serde_json::to_vec(&data)?)?;
            }

            bind(node, source, &dir.join(CSI_MOUNT))
        }
    }
}

/// Creates a pod's directory under the kubelet's root directory, and a symlink that records it for the later removal.
fn create_pod_dir(node: &NodeInfo, uid: &str) -> io::Result<PathBuf> {
    let dir = node.root.join("pods").join(uid);
    ensure_symlink(&dir, &records_dir(&node.pods_dir).join(uid))?;

    for name in [VOLUMES, "plugins"] {
        dirs::create_all(&dir.join(name), DIR_MODE)?;
    }

    // The directory may have been created for a CSI volume, with a wider mode.
    fs::set_permissions(&dir, Permissions::from_mode(DIR_MODE))?;
    Ok(dir)
}

fn ensure_symlink(target: &Path, link: &Path) -> io::Result<()> {
    link.parent().map_or(Ok(()), |parent| dirs::create_all(parent, DIR_MODE))?;

    match symlink(target, link) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        created => created,
    }
}

/// Bind-mounts a volume at `target`, under a shared mount so that node agents see it.
fn bind(node: &NodeInfo, source: &Path, target: &Path) -> io::Result<()> {
    let source = beneath::open_path(source)?;

    // Sharing may mount the root onto itself, which would hide earlier mounts where they cannot be unmounted.
    match mounts::share(&node.root.join("")).and_then(|()| mounts::bind(&source, target)) {
        // A kubelet with a simulated runtime lacks the capability, and retrying would not help.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            warn!(%error, path = %target.display(), "mounting is not permitted; node agents will not find the volume");
            Ok(())
        }
        mounted => mounted,
    }
}

fn is_local_csi(dir: &Path) -> bool {
    let data = fs::read(dir.join(CSI_DATA)).unwrap_or_default();
    serde_json::from_slice(&data).is_ok_and(|data: CsiData| data.driver_name == LOCAL)
}

/// Removes a pod's export. The volumes of CSI drivers stay, and the last one's removal deletes the pod's directory.
pub(super) fn remove(pods_dir: &Path, uid: &str) -> io::Result<()> {
    let record = records_dir(pods_dir).join(uid);
    let Some(pod_dir) = if_exists(fs::read_link(&record))? else { return Ok(()) };

    // The directory is missing if it could never be created.
    if pod_dir.is_dir() {
        for path in dirs::list(&pod_dir)? {
            if path.ends_with(VOLUMES) {
                remove_volumes(&path)?;
            } else {
                dirs::remove_tree(&path)?;
            }
        }
        remove_if_empty(&pod_dir)?;
    }

    if_exists(fs::remove_file(record)).map(drop)
}

/// Removes the exported volumes in a pod's `volumes` directory. The volumes of external CSI drivers are left alone.
fn remove_volumes(volumes_dir: &Path) -> io::Result<()> {
    for plugin_dir in dirs::list(volumes_dir)? {
        for volume in dirs::list(&plugin_dir)? {
            if !plugin_dir.ends_with(CSI) {
                mounts::unbind(&volume)?;
            } else if is_local_csi(&volume) {
                mounts::unbind(&volume.join(CSI_MOUNT))?;
                dirs::remove_tree(&volume)?;
            }
        }
        remove_if_empty(&plugin_dir)?;
    }

    remove_if_empty(volumes_dir)
}

fn remove_if_empty(dir: &Path) -> io::Result<()> {
    match fs::remove_dir(dir) {
        Err(error) if matches!(error.kind(), ErrorKind::DirectoryNotEmpty | ErrorKind::NotFound) => Ok(()),
        removed => removed,
    }
}
