//! The location of container log files.

use std::path::{Path, PathBuf};

use crate::PodRef;

/// Returns the log path of a container attempt: `<root>/<namespace>_<name>_<uid>/<container>/<attempt>.log`.
#[must_use]
pub fn log_path(root: &Path, pod: &PodRef, container: &str, attempt: u32) -> PathBuf {
    let dir = format!("{}_{}_{}", pod.namespace, pod.name, pod.uid);
    root.join(dir).join(container).join(format!("{attempt}.log"))
}
