//! Volume stats from CSI drivers. Only the driver knows the usage of a block device or of a share of a larger disk.
//! Volume health, which upstream has behind a feature gate, is not supported.
//!
//! See `NodeGetVolumeStats` in <https://github.com/container-storage-interface/spec/blob/master/spec.md>.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kubelet_core::node::{Disk, Inodes};
use tokio::time::timeout;

use super::record::{Record, State};
use super::wire::{GET_VOLUME_STATS, Usage, VolumeStatsRequest, VolumeStatsResponse};
use super::{Csi, VolumeKey};

/// The polling interval, as upstream.
const PERIOD: Duration = Duration::from_secs(60);

/// The units of [`Usage`].
const BYTES: i32 = 1;
const INODES: i32 = 2;

/// Stats by volume. `None` if the driver reports none.
pub(super) type StatsByVolume = BTreeMap<VolumeKey, Option<Disk>>;

impl Csi {
    /// Returns the usage of the volume at `path`, from its driver or else from `measure`. Returns `None` for a block
    /// volume whose driver reports no stats.
    pub fn disk(&self, path: &Path, measure: impl FnOnce(&Path) -> Option<Disk>) -> Option<Disk> {
        let Some((key, record)) = self.volume_at(path) else { return measure(path) };

        let reported = self.usage.lock().get(&key).copied().flatten();
        if reported.is_some() || record.is_device() {
            return reported;
        }
        measure(path)
    }

    fn volume_at(&self, path: &Path) -> Option<(VolumeKey, Record)> {
        let volumes = self.volumes.lock();
        let (key, record) = volumes.iter().find(|(key, record)| self.target(key, record) == path)?;
        Some((key.clone(), record.clone()))
    }

    /// Returns the mounted volumes that have no stats yet, or all of them if `all` is set.
    fn due(&self, all: bool) -> Vec<VolumeKey> {
        let volumes = self.volumes.lock();
        let mut usage = self.usage.lock();
        usage.retain(|key, _| volumes.contains_key(key));

        let mounted = volumes.iter().filter(|(_, record)| record.state == State::Mounted);
        mounted.map(|(key, _)| key).filter(|key| all || !usage.contains_key(*key)).cloned().collect()
    }
}

/// Queries each volume when it is mounted and then periodically, until dropped. Idle while there are no volumes.
pub async fn run(csi: Arc<Csi>) {
    let mut changed = csi.changes();
    let mut has_period_passed = false;

    loop {
        changed.borrow_and_update();
        for key in csi.due(has_period_passed) {
            let reported = timeout(PERIOD, query_stats(&csi, &key)).await.ok().flatten();
            csi.usage.lock().insert(key, reported);
        }

        let period = if csi.usage.lock().is_empty() { Duration::MAX } else { PERIOD };
        has_period_passed = match timeout(period, changed.changed()).await {
            Ok(Ok(())) => false,
            Ok(Err(_closed)) => return,
            Err(_elapsed) => true,
        };
    }
}

/// Calls `NodeGetVolumeStats`. Returns `None` if the volume or driver is gone, or the call is unsupported or fails.
async fn query_stats(csi: &Csi, key: &VolumeKey) -> Option<Disk> {
    let record = csi.record(key)?;
    let driver = csi.drivers.borrow().get(&record.driver).cloned()?;
    if !driver.capabilities().await.ok()?.contains(&GET_VOLUME_STATS) {
        return None;
    }

    let target = csi.root.container_path(&csi.target(key, &record));
    let request = VolumeStatsRequest { volume: record.handle, path: target.display().to_string() };
    let reported: VolumeStatsResponse = driver.call("/csi.v1.Node/NodeGetVolumeStats", request).await.ok()?;
    disk(&reported.usage)
}

fn disk(reported: &[Usage]) -> Option<Disk> {
    let bytes = amounts(reported, BYTES)?;
    Some(Disk { bytes: bytes.total, bytes_free: bytes.free, inodes: inodes(reported) })
}

fn inodes(reported: &[Usage]) -> Option<Inodes> {
    let inodes = amounts(reported, INODES).filter(|inodes| inodes.total > 0)?;
    Some(Inodes { free: inodes.free.try_into().ok()?, total: inodes.total.try_into().ok()? })
}

struct Amounts {
    free: i64,
    total: i64,
}

/// Returns the free and total amounts in `unit`, or `None` if the driver did not report that unit.
fn amounts(reported: &[Usage], unit: i32) -> Option<Amounts> {
    let usage = reported.iter().find(|usage| usage.unit == unit)?;

    // Space that the filesystem reserves does not count toward the total.
    let usable = usage.used.saturating_add(usage.available);
    if usable == 0 {
        // For a block device, often only the size is known.
        return Some(Amounts { free: usage.total, total: usage.total });
    }
    Some(Amounts { free: usage.available, total: usable })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converts_driver_volume_stats() {
        let usage = |unit, total, available, used| Usage { available, total, used, unit };
        let check = |reported: &[Usage], expect| {
            assert_eq!(disk(reported).map(|disk| (disk.bytes, disk.bytes_free, disk.inodes)), expect);
        };
        check(&[], None);
        check(
            &[usage(BYTES, 100, 60, 40), usage(INODES, 10, 7, 3)],
            Some((100, 60, Some(Inodes { free: 7, total: 10 }))),
        );
        check(&[usage(BYTES, 100, 0, 100)], Some((100, 0, None)));
        check(&[usage(BYTES, 100, 55, 40)], Some((95, 55, None)));
        check(&[usage(BYTES, 100, 0, 0)], Some((100, 100, None)));
    }
}
