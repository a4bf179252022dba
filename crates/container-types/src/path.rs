//! Paths inside containers.

use std::path::{Component, Path, PathBuf};

/// Makes a path in a container absolute, and removes `.` and `..` without following symlinks.
#[must_use]
pub fn container_path(path: impl AsRef<Path>) -> PathBuf {
    let mut clean = PathBuf::from("/");
    for component in path.as_ref().components() {
        match component {
            Component::Normal(name) => clean.push(name),
            Component::ParentDir => _ = clean.pop(),
            Component::RootDir | Component::CurDir | Component::Prefix(_) => {}
        }
    }

    clean
}
