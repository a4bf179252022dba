//! Checkpoints a pod's history in `<dataDir>/pods/<uid>/history.json`. Writes go to a temporary file that is then
//! renamed.

use std::fs::{DirBuilder, File};
use std::io::{self, Read};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use host_fs::atomic;
use kubelet_core::PodHistory;
use tracing::warn;

/// The file name inside a pod's directory.
pub const NAME: &str = "history.json";

/// Maximum file size in bytes. A history holds at most two copies of a pod's status.
const FILE_LIMIT: u64 = 4 << 20;

/// Loads a pod's history, or the default if there is none. A corrupt file is logged and ignored, because the runtime
/// still lists what is running.
pub fn load(pod_dir: &Path) -> PodHistory {
    let path = pod_dir.join(NAME);
    let mut bytes = Vec::new();

    match File::open(&path).and_then(|file| file.take(FILE_LIMIT).read_to_end(&mut bytes)) {
        Ok(_) => serde_json::from_slice(&bytes).unwrap_or_else(|error| {
            warn!(path = %path.display(), %error, "the pod checkpoint is corrupt; starting with an empty one");
            PodHistory::default()
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => PodHistory::default(),
        Err(error) => {
            warn!(path = %path.display(), %error, "cannot read the pod checkpoint; starting with an empty one");
            PodHistory::default()
        }
    }
}

/// Saves a pod's history. It is not synced to disk, because a power loss also stops the containers that it describes.
///
/// # Errors
/// Returns the I/O error.
pub fn save(pod_dir: &Path, history: &PodHistory) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o755).create(pod_dir)?;
    write(&pod_dir.join(NAME), &serde_json::to_vec(history).map_err(io::Error::other)?)
}

/// Replaces a small private file atomically, without a sync.
///
/// # Errors
/// Returns the I/O error.
pub fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    atomic::write_unsynced(path, bytes, 0o600)
}

/// Removes a pod's directory. Its volumes must already be torn down.
///
/// # Errors
/// Returns the I/O error.
pub fn remove(pod_dir: &Path) -> io::Result<()> {
    crate::volumes::dirs::remove_tree(pod_dir)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn history_round_trips_and_corrupt_file_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let pod = dir.path().join("uid");
        assert_eq!(load(&pod), PodHistory::default());
        let history = PodHistory { initialized: Some(3), ..PodHistory::default() };
        save(&pod, &history).unwrap();
        assert_eq!(load(&pod), history);
        fs::write(pod.join(NAME), "{").unwrap();
        assert_eq!(load(&pod), PodHistory::default());
        remove(&pod).unwrap();
        remove(&pod).unwrap();
        assert!(!pod.exists());
    }
}
