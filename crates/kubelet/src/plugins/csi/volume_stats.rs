//! Volume stats from CSI drivers. Only the driver knows the usage of a block device or of a share of a larger disk.
//! Volume health, which upstream has behind a feature gate, is not supported.
//!
//! See `NodeGetVolumeStats` in <https://github.com/container-storage-interface/spec/blob/master/spec.md>.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kubelet_core::node::Disk;
use tokio::time::timeout;

use super::record::State;
use super::wire::{GET_VOLUME_STATS, Usage, VolumeStatsRequest, VolumeStatsResponse};
use super::{Csi, Key};
use crate::context::KubeletContext;

/// The polling interval, as upstream.
const PERIOD: Duration = Duration::from_secs(60);

/// The units of [`Usage`].
const BYTES: i32 = 1;
const INODES: i32 = 2;

/// Stats by volume. `None` if the driver reports none.
pub(super) type StatsByVolume = BTreeMap<Key, Option<Disk>>;

impl Csi {
    /// Returns the usage of the volume at `path`, from its driver or else from `measure`. Returns `None` for a block
    /// volume whose driver reports no stats.
    pub fn disk(&self, path: &Path, measure: impl FnOnce(&Path) -> Option<Disk>) -> Option<Disk> {
        let volumes = self.volumes.lock();
        let its = volumes.iter().find(|((uid, name), one)| self.root.target(uid, name, one.is_device()) == path);
        let Some((key, is_device)) = its.map(|(key, one)| (key.clone(), one.is_device())) else {
            drop(volumes);
            return measure(path);
        };
        drop(volumes);
        let reported = self.usage.lock().get(&key).copied().flatten();
        reported.or_else(|| if is_device { None } else { measure(path) })
    }

    /// Returns the mounted volumes that have no stats yet, or all of them if `all` is set.
    fn due(&self, all: bool) -> Vec<Key> {
        let (volumes, mut usage) = (self.volumes.lock(), self.usage.lock());
        usage.retain(|key, _| volumes.contains_key(key));
        let mounted = volumes.iter().filter(|(_, one)| one.state == State::Mounted);
        mounted.map(|(key, _)| key).filter(|key| all || !usage.contains_key(*key)).cloned().collect()
    }
}

/// Queries each volume when it is mounted and then periodically, until dropped. Idle while there are no volumes.
pub async fn run(kubelet: Arc<KubeletContext>) {
    let mut changed = kubelet.csi.changed.subscribe();
    let mut all = false;
    loop {
        changed.borrow_and_update();
        for key in kubelet.csi.due(all) {
            let reported = timeout(PERIOD, query_stats(&kubelet, &key)).await.ok().flatten();
            kubelet.csi.usage.lock().insert(key, reported);
        }
        let next = timeout(if kubelet.csi.usage.lock().is_empty() { Duration::MAX } else { PERIOD }, changed.changed());
        match next.await {
            Ok(Err(_)) => return,
            reported => all = reported.is_err(),
        }
    }
}

async fn query_stats(kubelet: &KubeletContext, key: &Key) -> Option<Disk> {
    let csi = &kubelet.csi;
    let record = csi.volumes.lock().get(key).cloned()?;
    let driver = csi.drivers.borrow().get(&record.driver).cloned()?;
    if !driver.capabilities().await.ok()?.contains(&GET_VOLUME_STATS) {
        return None;
    }
    let target = csi.root.container_path(&csi.root.target(&key.0, &key.1, record.is_device()));
    let request = VolumeStatsRequest { volume: record.handle, path: target.display().to_string() };
    let reported: VolumeStatsResponse = driver.call("/csi.v1.Node/NodeGetVolumeStats", request).await.ok()?;
    disk(&reported.usage)
}

fn disk(reported: &[Usage]) -> Option<Disk> {
    let of = |unit: i32| reported.iter().find(|one| one.unit == unit).map(amounts);
    let count = |count: i64| u64::try_from(count).ok();
    let (free, all) = of(BYTES)?;
    let inodes = of(INODES).filter(|(_, all)| *all > 0);
    Some(Disk {
        bytes: all,
        bytes_free: free,
        inodes: inodes.and_then(|(free, all)| Some((count(free)?, count(all)?))),
    })
}

/// Returns (free, total). For a block device, often only the size is known. Space that the filesystem reserves does not
/// count toward the total.
fn amounts(one: &Usage) -> (i64, i64) {
    match one.used.saturating_add(one.available) {
        0 => (one.total, one.total),
        all => (one.available, all),
    }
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
        check(&[usage(BYTES, 100, 60, 40), usage(INODES, 10, 7, 3)], Some((100, 60, Some((7, 10)))));
        check(&[usage(BYTES, 100, 0, 100)], Some((100, 0, None)));
        check(&[usage(BYTES, 100, 55, 40)], Some((95, 55, None)));
        check(&[usage(BYTES, 100, 0, 0)], Some((100, 100, None)));
    }
}
