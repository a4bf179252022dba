//! Stores each pod's labels in a file, so that its logs can be selected after the pod is deleted.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use host_fs::atomic;

/// The subdirectory of the log directory that holds these files.
pub(crate) const DIR: &str = "labels";

fn path(root: &Path, uid: &str) -> PathBuf {
    root.join(DIR).join(format!("{uid}.json"))
}

/// Saves a pod's labels. `root` is the log directory.
///
/// # Errors
/// An I/O error.
pub fn save(root: &Path, uid: &str, labels: &BTreeMap<String, String>) -> io::Result<()> {
    let path = path(root, uid);
    let text = serde_json::to_vec(labels)?;
    if fs::read(&path).is_ok_and(|known| known == text) {
        return Ok(());
    }

    fs::create_dir_all(root.join(DIR))?;
    atomic::write_unsynced(&path, &text, 0o644)
}

/// Returns a pod's labels, or none if they were not saved.
#[must_use]
pub(crate) fn read(root: &Path, uid: &str) -> BTreeMap<String, String> {
    fs::read(path(root, uid)).ok().and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_default()
}

/// Deletes the labels of pods that have no logs.
pub(crate) fn clean(root: &Path, has_logs: impl Fn(&str) -> bool) {
    for entry in fs::read_dir(root.join(DIR)).into_iter().flatten().flatten() {
        let name = entry.file_name().into_string().unwrap_or_default();
        if !has_logs(name.split('.').next().unwrap_or_default()) {
            // A failure is retried on the next cleanup.
            let _ = fs::remove_file(entry.path());
        }
    }
}
