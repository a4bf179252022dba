//! What a node's volume tasks share: its kubelet, a lock per volume, and the access that the leader has granted.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use kubelet::context::KubeletContext;
use net_cluster::NodeId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{OwnedMutexGuard, watch};
use tokio_util::sync::{CancellationToken, DropGuard};
use volume_tasks::erase::Disposal;

/// The common prefix of the store keys about volumes and backups.
pub(crate) const RECORDS: &str = "mesh-volumes/";

/// What another member may do on this node. It is sent as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub(crate) enum Access {
    /// Use the repository at this path below the backups directory.
    Repository { path: String, is_writable: bool },
    /// Send a volume for this operation.
    Volume { handle: String, operation: u64, is_limited: bool },
}

/// A volume's lock, and the token that stops its latest user.
type VolumeLock = (Weak<tokio::sync::Mutex<()>>, CancellationToken);

/// The state of this node's volume tasks.
#[derive(Debug, Default)]
pub(crate) struct LocalVolumes {
    /// The kubelet, if this node runs pods.
    pub(crate) kubelet: OnceLock<Weak<KubeletContext>>,
    /// Notified when a task that this node started as the leader has ended.
    pub(crate) task_ended: watch::Sender<()>,
    /// Held while the recovery key is loaded, because that can write its record and its file.
    pub(crate) loading_key: tokio::sync::Mutex<()>,
    /// Held while pods are frozen.
    pub(crate) freezing: Mutex<()>,
    /// What this node may delete once it has left the cluster.
    pub(crate) disposal: Mutex<Disposal>,
    /// The fingerprints of the recovery keys that this node may then delete, because the cluster has them.
    pub(crate) redundant_keys: Mutex<Vec<String>>,
    /// When [`Self::running_for`] was first called.
    started: OnceLock<Instant>,
    /// The lock of each volume in use.
    locks: Mutex<HashMap<String, VolumeLock>>,
    /// A grant lasts until its token is cancelled.
    grants: Mutex<Vec<(NodeId, Access, CancellationToken)>>,
}

impl LocalVolumes {
    /// Returns the time since the first call, which is at start-up. A wrong clock must not trigger a restore.
    pub(crate) fn running_for(&self) -> Duration {
        self.started.get_or_init(Instant::now).elapsed()
    }

    /// Stops the task that is using a volume, and locks the volume once that task has ended. That task may belong to a
    /// leader that has died. The next caller cancels `stop` in turn.
    pub(crate) async fn take_over(&self, handle: &str, stop: CancellationToken) -> OwnedMutexGuard<()> {
        let lock = {
            let mut locks = self.locks.lock();
            locks.retain(|_, (lock, _)| lock.strong_count() > 0);
            let lock = locks.get(handle).and_then(|(lock, _)| lock.upgrade()).unwrap_or_default();
            if let Some((_, previous)) = locks.insert(handle.to_owned(), (Arc::downgrade(&lock), stop)) {
                previous.cancel();
            }
            lock
        };
        lock.lock_owned().await
    }

    /// Grants access until the guard is dropped.
    pub(crate) fn grant(&self, member: NodeId, access: Access) -> DropGuard {
        let (mut grants, revoked) = (self.grants.lock(), CancellationToken::new());
        grants.retain(|(_, _, revoked)| !revoked.is_cancelled());
        grants.push((member, access, revoked.clone()));
        revoked.drop_guard()
    }

    /// Returns a token that is cancelled when the member's newest grant of this access ends, or `None` if it has none.
    pub(crate) fn granted(&self, member: NodeId, access: &Access) -> Option<CancellationToken> {
        let grants = self.grants.lock();
        let found =
            grants.iter().rfind(|(to, granted, revoked)| *to == member && granted == access && !revoked.is_cancelled());
        found.map(|(_, _, revoked)| revoked.child_token())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grant_covers_one_member_and_one_access_while_it_lasts() {
        let access = |path: &str, is_writable| Access::Repository { path: path.into(), is_writable };
        let volumes = LocalVolumes::default();
        let guard = volumes.grant(NodeId(1), access("a", false));
        for (member, other) in [(2, access("a", false)), (1, access("a", true)), (1, access("b", false))] {
            assert!(volumes.granted(NodeId(member), &other).is_none());
        }
        let revoked = volumes.granted(NodeId(1), &access("a", false)).unwrap();
        drop(guard);
        assert!(revoked.is_cancelled() && volumes.granted(NodeId(1), &access("a", false)).is_none());
    }
}
