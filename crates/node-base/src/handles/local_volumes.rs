//! What a node's volume tasks share: a lock per volume, and the access that the leader has granted.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use net_cluster::NodeId;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::OwnedMutexGuard;
use tokio_util::sync::{CancellationToken, DropGuard};
use volume::Share;
use volume_core::VolumeRef;

/// The common prefix of the store keys about volumes and backups.
pub const RECORDS: &str = "mesh-volumes/";

/// The key below [`RECORDS`] that turns automatic backups on. Clusters that an earlier release created lack it.
pub const DEFAULT_BACKUPS: &str = ".default-backups";

/// What another member may do on this node. It is sent as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Access {
    /// Use the repository at this path below the backups directory.
    Repository { path: String, is_writable: bool },
    /// Send a volume for this operation.
    Volume { handle: String, operation: u64, is_limited: bool },
    /// Refresh the replicas of these volumes.
    Replicas(Vec<VolumeRef>),
}

#[derive(Debug)]
struct VolumeLock {
    mutex: Weak<tokio::sync::Mutex<()>>,
    /// Stops the volume's latest user.
    stop: CancellationToken,
}

#[derive(Debug)]
struct Grant {
    member: NodeId,
    access: Access,
    granted: Granted,
}

/// The conditions of an access.
#[derive(Debug)]
pub struct Granted {
    /// Cancelled when the access ends.
    pub revoked: CancellationToken,
    /// The limit of an automatic backup.
    pub share: Option<Share>,
}

/// The state of this node's volume tasks.
#[derive(Debug, Default)]
pub struct LocalVolumes {
    /// Held while pods are frozen.
    pub freezing: Mutex<()>,
    /// The lock of each volume in use.
    locks: Mutex<HashMap<String, VolumeLock>>,
    grants: Mutex<Vec<Grant>>,
}

impl LocalVolumes {
    /// Stops the task that is using a volume, and locks the volume once that task has ended. That task may belong to a
    /// leader that has died. The next caller cancels `stop` in turn.
    pub async fn take_over(&self, handle: &str, stop: CancellationToken) -> OwnedMutexGuard<()> {
        let mutex = {
            let mut locks = self.locks.lock();
            locks.retain(|_, lock| lock.mutex.strong_count() > 0);

            let mutex = locks.get(handle).and_then(|lock| lock.mutex.upgrade()).unwrap_or_default();
            let lock = VolumeLock { mutex: Arc::downgrade(&mutex), stop };
            if let Some(previous) = locks.insert(handle.to_owned(), lock) {
                previous.stop.cancel();
            }
            mutex
        };

        mutex.lock_owned().await
    }

    /// Grants access until the guard is dropped.
    pub fn grant(&self, member: NodeId, access: Access, share: Option<Share>) -> DropGuard {
        let mut grants = self.grants.lock();
        grants.retain(|grant| !grant.granted.revoked.is_cancelled());

        let revoked = CancellationToken::new();
        grants.push(Grant { member, access, granted: Granted { revoked: revoked.clone(), share } });
        revoked.drop_guard()
    }

    /// Returns the conditions of the member's newest grant of this access, or `None` if it has none.
    pub fn granted(&self, member: NodeId, access: &Access) -> Option<Granted> {
        let grants = self.grants.lock();
        let mut active = grants.iter().filter(|grant| !grant.granted.revoked.is_cancelled());

        let newest = &active.rfind(|grant| grant.member == member && grant.access == *access)?.granted;
        Some(Granted { revoked: newest.revoked.child_token(), share: newest.share })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grant_covers_one_member_and_one_access_while_it_lasts() {
        let access = |path: &str, is_writable| Access::Repository { path: path.into(), is_writable };
        let volumes = LocalVolumes::default();
        let guard = volumes.grant(NodeId(1), access("a", false), None);
        for (member, other) in [(2, access("a", false)), (1, access("a", true)), (1, access("b", false))] {
            assert!(volumes.granted(NodeId(member), &other).is_none());
        }
        let revoked = volumes.granted(NodeId(1), &access("a", false)).unwrap().revoked;
        drop(guard);
        assert!(revoked.is_cancelled() && volumes.granted(NodeId(1), &access("a", false)).is_none());
    }
}
