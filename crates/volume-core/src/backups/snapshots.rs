//! Decides when the backup behind a VolumeSnapshot is given up.
//!
//! As with a CSI driver, the only order to delete it is the deletion of a content whose policy is `Delete`. A missing
//! content is no order, so a record that loses this information keeps too much, and never too little.

use crate::cluster::{Cluster, Pin, PinState};
use crate::record::{Backup, Record, Target};
use crate::values::DAY;

/// Seconds for which a deletion is remembered even without a backup, because that may still be running.
const DELETION_PERIOD: i64 = DAY;

/// Copies the orders of a volume's contents into its record, and drops those that have been carried out.
pub(crate) fn note_deletions(record: &mut Record, pins: &[Pin], uptime: i64) {
    let mut deleted = std::mem::take(&mut record.deleted_snapshots);
    deleted.retain(|name, since| {
        uptime - *since < DELETION_PERIOD || record.backups().any(|(_, backup)| backup.pin.as_ref() == Some(name))
    });

    for pin in pins {
        match pin.state {
            // A new content can have the name of an earlier one.
            PinState::Pending => drop(deleted.remove(&pin.name)),
            PinState::Deleted => drop(deleted.entry(pin.name.clone()).or_insert(uptime)),
            PinState::Held => {}
        }
    }

    record.deleted_snapshots = deleted;
}

/// Returns whether a backup is a snapshot that must stay: it was not deleted, or a content still refers to it.
pub(crate) fn is_pinned(cluster: &Cluster, name: &str, backup: &Backup) -> bool {
    let Some(pin) = &backup.pin else { return false };
    !cluster.records[name].deleted_snapshots.contains_key(pin) || has_content(cluster, name, pin)
}

fn has_content(cluster: &Cluster, name: &str, pin: &str) -> bool {
    cluster.pins(name).iter().any(|other| other.name == pin)
}

/// Moves the deleted snapshots from a target's `backups` to its `expired`, without waiting for the next backup.
pub(crate) fn expire_deleted(cluster: &Cluster, name: &str, target: &mut Target) {
    let is_deleted = |backup: &Backup| backup.pin.is_some() && !is_pinned(cluster, name, backup);

    // A removal is verified against the backups that stay. If none would, the whole repository is deleted instead.
    if !target.backups.iter().any(is_deleted) || target.backups.iter().all(is_deleted) {
        return;
    }
    if !cluster.ownership.owns(&target.path) || super::is_being_read(cluster, name) {
        return;
    }

    let deleted = target.backups.extract_if(.., |backup| is_deleted(backup));
    target.expired.extend(deleted.map(|backup| backup.id));
}

impl Cluster {
    /// Returns the handles of a volume's snapshots that have outlived their contents, oldest first.
    #[must_use]
    pub fn retained_snapshots(&self, name: &str) -> Vec<String> {
        let mut backups: Vec<&Backup> = self.records[name].backups().map(|(_, backup)| backup).collect();
        backups.retain(|backup| is_pinned(self, name, backup));
        backups.sort_by_key(|backup| backup.order());

        let pins = backups.iter().filter_map(|backup| backup.pin.as_deref());
        let mut handles: Vec<String> =
            pins.filter(|pin| !has_content(self, name, pin)).map(|pin| format!("{name}/{pin}")).collect();

        // A snapshot is in two repositories during a handover.
        handles.dedup();
        handles
    }
}
