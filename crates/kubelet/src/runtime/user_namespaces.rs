//! Allocates host ID ranges to pods with user namespaces. As upstream, each range is recorded in the pod's directory,
//! so it survives a restart and is freed when the directory is removed.

use std::path::PathBuf;
use std::{fs, io};

use container_runtime::UserNamespaceSpec;
use kubelet_core::user_namespaces::{self, IdRange};
use parking_lot::Mutex;

use crate::pods::{checkpoint, orphans};

/// The record's file name in a pod's directory, as upstream.
const NAME: &str = "userns";

/// The mount point of the user namespace, in the same directory.
const NAMESPACE: &str = "userns.mounted";

/// The ID ranges of all pods.
#[derive(Debug)]
pub struct UserRanges {
    pods: PathBuf,
    /// Serializes allocation.
    allocating: Mutex<()>,
}

impl UserRanges {
    /// Uses the records in the pod directories under `pods`.
    pub fn new(pods: PathBuf) -> Self {
        Self { pods, allocating: Mutex::default() }
    }

    /// Returns a pod's range, allocating `count` IDs if it has none yet. Blocking.
    ///
    /// # Errors
    /// Fails if no range is free, or on an I/O error.
    pub fn get_or_allocate(&self, uid: &str, count: u32) -> io::Result<UserNamespaceSpec> {
        let dir = self.pods.join(uid);
        let _guard = self.allocating.lock();

        let range = match self.recorded_range(uid) {
            Some(range) => range,
            None => {
                let range = self.find_free_range(count)?;
                fs::create_dir_all(&dir)?;
                checkpoint::write(&dir.join(NAME), user_namespaces::write(range).as_bytes())?;
                range
            }
        };

        Ok(UserNamespaceSpec { path: dir.join(NAMESPACE), first: range.first, count: range.count })
    }

    fn find_free_range(&self, count: u32) -> io::Result<IdRange> {
        let subuid = fs::read_to_string("/etc/subuid").unwrap_or_default();
        let subgid = fs::read_to_string("/etc/subgid").unwrap_or_default();
        let node_range = user_namespaces::of_node(&subuid, &subgid).map_err(io::Error::other)?;

        let used: Vec<_> = orphans::pod_dirs(&self.pods).iter().filter_map(|uid| self.recorded_range(uid)).collect();
        user_namespaces::allocate(node_range, count, &used, rand::random()).ok_or_else(|| {
            io::Error::other(format!("no free range of {count} IDs is left on this node for the pod's user namespace"))
        })
    }

    fn recorded_range(&self, uid: &str) -> Option<IdRange> {
        user_namespaces::read(&fs::read_to_string(self.pods.join(uid).join(NAME)).ok()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pod_keeps_range_until_its_dir_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let first = |uid: &str| {
            UserRanges::new(dir.path().to_owned()).get_or_allocate(uid, user_namespaces::IDS).unwrap().first
        };
        let one = first("one");
        let other = first("other");
        assert_ne!(one, other);
        assert_eq!((first("one"), first("other")), (one, other));
        fs::remove_dir_all(dir.path().join("one")).unwrap();
        assert!(UserRanges::new(dir.path().to_owned()).recorded_range("one").is_none());
        assert_eq!(first("other"), other);
    }
}
