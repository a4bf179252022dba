//! A marker file outside the data directory that records that the directory belongs to a node. Without it, an unmounted
//! or accidentally emptied disk looks like a new machine.
//!
//! The marker is next to the data directory (`/var/lib/mesh.node`) if the directory is on the machine's own disk or is
//! itself a mount point. Otherwise that location would vanish with the disk, so the marker goes into `MACHINE`. Lookups
//! accept either location. Writing is best effort: the node runs even if both fail.

use std::fs::File;
use std::io::{ErrorKind, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use host_fs::atomic;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::Membership;

/// Directory for the markers of data directories below other mount points.
const MACHINE: &str = "/var/lib/mesh-nodes";

/// Extension appended to the data directory's name.
const EXTENSION: &str = "node";

/// Maximum marker size, in bytes.
const LIMIT: u64 = 64 << 10;

/// Identifies the node that owns a data directory. Fields may be added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct NodeMarker {
    /// Absolute path of the data directory.
    pub data_dir: PathBuf,
    /// The node's name.
    pub node: String,
    /// The cluster ID.
    pub cluster: String,
    /// Whether the node has left the cluster.
    pub left: bool,
}

impl NodeMarker {
    /// Returns the path and content of a data directory's marker, if there is one.
    pub fn find(data_dir: &Path) -> Option<(PathBuf, Self)> {
        MarkerPaths::of(data_dir)?.find()
    }

    /// Records which node owns this data directory.
    pub fn write(data_dir: &Path, membership: &Membership) {
        if let Some(paths) = MarkerPaths::of(data_dir) {
            paths.write(&membership.name, &membership.cluster, false);
        }
    }

    /// Records that the node has left, so that a service manager's next `mesh up` creates no cluster.
    pub fn write_left(data_dir: &Path) {
        if let Some(paths) = MarkerPaths::of(data_dir) {
            let (_, marker) = paths.find().unwrap_or_default();
            paths.write(&marker.node, &marker.cluster, true);
        }
    }

    /// Removes the marker, so that a new node can use the directory.
    pub fn remove(data_dir: &Path) {
        if let Some(paths) = MarkerPaths::of(data_dir) {
            paths.remove();
        }
    }
}

/// The two possible locations of a data directory's marker.
struct MarkerPaths {
    data_dir: PathBuf,
    beside: PathBuf,
    machine: PathBuf,
}

impl MarkerPaths {
    /// Returns `None` for the root directory, which has no parent.
    fn of(data_dir: &Path) -> Option<Self> {
        Self::with(data_dir, Path::new(MACHINE))
    }

    fn with(data_dir: &Path, machine: &Path) -> Option<Self> {
        let data_dir = std::path::absolute(data_dir).ok()?.components().collect::<PathBuf>();
        let name = data_dir.file_name()?.to_string_lossy().into_owned();
        let flattened_path = data_dir.to_string_lossy().trim_matches('/').replace('/', "-");

        Some(Self {
            beside: data_dir.with_file_name(format!("{name}.{EXTENSION}")),
            machine: machine.join(format!("{flattened_path}.{EXTENSION}")),
            data_dir,
        })
    }

    fn find(&self) -> Option<(PathBuf, NodeMarker)> {
        [&self.beside, &self.machine].into_iter().find_map(|path| Some((path.clone(), self.read(path)?)))
    }

    /// Returns the marker at `path`, unless it belongs to another data directory.
    fn read(&self, path: &Path) -> Option<NodeMarker> {
        let mut text = String::new();
        File::open(path).ok()?.take(LIMIT).read_to_string(&mut text).ok()?;

        // An unparsable marker still shows that there was a node.
        let marker: NodeMarker = serde_json::from_str(&text).unwrap_or_default();

        // Two data directories can map to the same name in `MACHINE`.
        let is_ours = marker.data_dir == self.data_dir || marker.data_dir.as_os_str().is_empty();
        is_ours.then_some(marker)
    }

    /// Saves the marker in the location that outlives the data directory's disk, or in the other one if that fails.
    fn write(&self, node: &str, cluster: &str, left: bool) {
        let marker = NodeMarker { data_dir: self.data_dir.clone(), node: node.into(), cluster: cluster.into(), left };
        if self.find().is_some_and(|(_, existing)| existing == marker) {
            return;
        }

        let text = serde_json::to_vec_pretty(&marker).expect("a marker always serializes");
        let mut paths = [&self.beside, &self.machine];
        if !self.beside_outlives() {
            paths.reverse();
        }

        // An outdated marker in the other location could hide the new one.
        let [_, fallback] = paths;
        if self.read(fallback).is_some() {
            let _ = save(fallback, &text);
        }

        let is_saved = paths.into_iter().any(|path| save(path, &text).is_ok());
        if !is_saved {
            warn!(
                data_dir = %self.data_dir.display(),
                "cannot write a node marker outside the data directory: if the directory goes missing, `mesh \
                 up` will create a new cluster"
            );
        }
    }

    /// Returns whether a file next to the data directory survives the loss of its disk. Also true under the temporary
    /// directory, to leave no files elsewhere.
    fn beside_outlives(&self) -> bool {
        let device = |path: &Path| std::fs::metadata(path).map(|metadata| metadata.dev()).ok();
        let data_device = device(&self.data_dir);
        let is_mount_point = self.beside.parent().and_then(device) != data_device;
        let is_on_machine_disk = self.machine.ancestors().find_map(device) == data_device;

        is_mount_point || is_on_machine_disk || self.data_dir.starts_with(std::env::temp_dir())
    }

    fn remove(&self) {
        // If a marker remains, the next `mesh up` reports it with a suggested fix.
        while let Some((path, _)) = self.find() {
            if std::fs::remove_file(path).is_err() {
                return;
            }
        }
    }
}

/// Writes a marker atomically through a temporary file.
fn save(path: &Path, text: &[u8]) -> std::io::Result<()> {
    let dir = path.parent().ok_or(ErrorKind::InvalidInput)?;
    std::fs::create_dir_all(dir)?;

    atomic::write(path, text, 0o644)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marker_outlives_only_its_own_data_directory() {
        let dir = tempfile::tempdir().unwrap();
        let machine = dir.path().join("machine");
        let paths = |name: &str| MarkerPaths::with(&dir.path().join(name), &machine).unwrap();
        assert!(paths("data").find().is_none());
        std::fs::create_dir(dir.path().join("data")).unwrap();
        paths("data").write("n1", "c", false);
        std::fs::remove_dir(dir.path().join("data")).unwrap();
        let (path, marker) = paths("data/").find().unwrap();
        assert_eq!((path, marker.node.as_str()), (dir.path().join("data.node"), "n1"));
        assert!(paths("other").find().is_none());
        paths("data").remove();
        assert!(paths("data").find().is_none());
    }

    #[test]
    fn falls_back_to_machine_directory() {
        let dir = tempfile::tempdir().unwrap();
        let machine = dir.path().join("machine");
        let paths = MarkerPaths::with(Path::new("/proc/mesh"), &machine).unwrap();
        paths.write("n1", "c", false);
        assert_eq!(paths.find().unwrap().0, machine.join("proc-mesh.node"));
        // Another directory that maps to the same marker name.
        assert!(MarkerPaths::with(Path::new("/proc-mesh"), &machine).unwrap().find().is_none());
        std::fs::write(machine.join("proc-mesh.node"), "not ours").unwrap();
        assert_eq!(paths.find().unwrap().1, NodeMarker::default());
    }
}
