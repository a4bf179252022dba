//! One simulated machine: its disk, which survives crashes, and its node identity.
//!
//! A machine whose disk was wiped or found corrupted comes back as a new node, because the old one would break its
//! promises.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use consensus::{Media, PositionStore, SeededBug, Simulated, SyncMode};
use net_cluster::NodeId;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{Rng, RngExt, SeedableRng};
use tokio::sync::Notify;
use tokio::time::{advance, sleep};
use wal::{Disk, DiskError, Faults, Key, KeyId, KeyRing, MemoryDisk, Salts};

/// Maximum sync time of a healthy disk.
const SYNC: Duration = Duration::from_millis(6);

/// Interval at which a fast clock is advanced: a tenth of a heartbeat.
const DRIFT_PERIOD: Duration = Duration::from_millis(10);

/// Difference between a machine's successive node IDs. Larger than the number of machines.
const NODE_ID_STRIDE: u64 = 16;

/// Returns the machine that a node runs on.
pub fn machine_of(id: NodeId) -> u64 {
    id.0 % NODE_ID_STRIDE
}

/// A simulated machine with its disk, power and clock.
pub struct Machine {
    disk: Mutex<MemoryDisk>,
    /// Its current node ID.
    id: Mutex<NodeId>,
    /// Whether its disk was corrupted and has not been wiped since.
    corrupted: Mutex<bool>,
    /// Whether its disk currently ignores syncs.
    ignoring_syncs: Mutex<bool>,
    /// Whether its disk has ignored syncs since it was last wiped.
    ignored_syncs: Mutex<bool>,
    /// The stored log positions of the other machines.
    positions: Arc<PositionFile>,
    /// The copy for a later rollback.
    copy: Mutex<Option<(MemoryDisk, Option<Vec<u8>>)>>,
    /// The node's recovery stage after a rollback.
    rollback: Mutex<Option<RollbackStage>>,
    rng: Arc<Mutex<StdRng>>,
    sync_delay: Arc<Mutex<Duration>>,
    /// The disk handle of the running node.
    active_disk: Mutex<Option<MemoryDisk>>,
    bug: Option<SeededBug>,
    /// The capacity in bytes, while the disk is full.
    capacity: Mutex<Option<u64>>,
    clock: Clock,
}

/// The stages that a rolled-back node passes until it may vote again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RollbackStage {
    Undetected,
    Detected,
    Learner,
}

/// A small file that is replaced atomically.
#[derive(Default)]
struct PositionFile(Mutex<Option<Vec<u8>>>);

impl PositionStore for PositionFile {
    fn read(&self) -> io::Result<Option<Vec<u8>>> {
        Ok(self.0.lock().clone())
    }

    fn write(&self, bytes: &[u8]) -> io::Result<()> {
        *self.0.lock() = Some(bytes.to_vec());
        Ok(())
    }
}

/// How far the machine's clock runs ahead of the others.
#[derive(Debug, Default)]
struct Clock {
    jump: Mutex<Duration>,
    /// In percent.
    drift: Mutex<u32>,
    changed: Notify,
}

impl Machine {
    /// Creates a machine with an empty disk, whose behavior depends only on `seed` and `number`.
    pub fn new(seed: u64, number: u64, bug: Option<SeededBug>) -> Self {
        let seed = seed << 8 | number;
        let rng = Arc::new(Mutex::new(StdRng::seed_from_u64(seed)));
        Self {
            disk: Mutex::new(MemoryDisk::new(seed)),
            id: Mutex::new(NodeId(number)),
            corrupted: Mutex::default(),
            ignoring_syncs: Mutex::default(),
            ignored_syncs: Mutex::default(),
            positions: Arc::default(),
            copy: Mutex::default(),
            rollback: Mutex::default(),
            rng,
            sync_delay: Arc::default(),
            active_disk: Mutex::default(),
            bug,
            capacity: Mutex::default(),
            clock: Clock::default(),
        }
    }

    /// Powers the machine on and returns its storage.
    pub fn power_on(&self) -> Media {
        let rng = self.rng.clone();
        let sync_delay = self.sync_delay.clone();
        let delay = move || *sync_delay.lock() + SYNC.mul_f64(rng.lock().random());

        let rng = self.rng.clone();
        let salts = move || -> Salts {
            let rng = rng.clone();
            Box::new(move || {
                let mut salt = [0; 32];
                rng.lock().fill_bytes(&mut salt);
                Some(salt)
            })
        };

        self.disk.lock().set_faults(self.faults());
        let disk = self.disk.lock().restart();
        *self.active_disk.lock() = Some(disk.clone());
        Media {
            disk: Arc::new(disk),
            keys: KeyRing::new(KeyId(1), Key::new([1; 32])),
            salts: Arc::new(salts),
            syncing: SyncMode::Simulated(Simulated { delay: Arc::new(delay), bug: self.bug }),
            position_store: Some(self.positions.clone()),
        }
    }

    /// Returns its current node ID.
    pub fn id(&self) -> NodeId {
        *self.id.lock()
    }

    /// Wipes the disk and gives the machine a new node ID.
    pub fn wipe(&self) {
        let mut id = self.id.lock();
        id.0 += NODE_ID_STRIDE;

        self.disk.lock().kill();
        *self.disk.lock() = MemoryDisk::new(self.rng.lock().random());
        *self.corrupted.lock() = false;
        *self.ignored_syncs.lock() = false;
        *self.positions.0.lock() = None;
    }

    /// Copies the disk unless a copy exists. Returns whether it made one.
    pub fn copy(&self) -> bool {
        let mut copy = self.copy.lock();
        let is_new = copy.is_none();
        copy.get_or_insert_with(|| (self.disk.lock().fork(), self.positions.0.lock().clone()));
        is_new
    }

    /// Cuts the power and rolls the disk back to its copy.
    pub fn roll_back(&self) {
        self.cut_power();
        if let Some((disk, positions)) = self.copy.lock().take() {
            disk.power_cut(); // The copy was taken without waiting for pending writes.
            *self.disk.lock() = disk;
            *self.positions.0.lock() = positions;
            *self.rollback.lock() = Some(RollbackStage::Undetected);
        }
    }

    /// Returns whether its disk was rolled back and it does not vote again yet.
    pub fn is_rolled_back(&self) -> bool {
        self.rollback.lock().is_some()
    }

    /// Records that its node has detected the rollback.
    pub fn mark_rollback_detected(&self) {
        let mut rollback = self.rollback.lock();
        if *rollback != Some(RollbackStage::Learner) {
            *rollback = Some(RollbackStage::Detected);
        }
    }

    /// Records that the leader has made it a learner.
    pub fn demote(&self) {
        let mut rollback = self.rollback.lock();
        if *rollback == Some(RollbackStage::Detected) {
            *rollback = Some(RollbackStage::Learner);
        }
    }

    /// Records that all nodes vote. A node that was not a learner since its rollback stays marked, because it must not
    /// vote.
    pub fn promote(&self) {
        self.rollback.lock().take_if(|state| *state == RollbackStage::Learner);
    }

    /// Replaces the disk with an empty one, keeping the node ID.
    pub fn replace_disk(&self) {
        self.disk.lock().kill();
        *self.disk.lock() = MemoryDisk::new(self.rng.lock().random());
    }

    /// Flips one bit in the older half of a file. The newest record is spared, because a corrupted tail looks like a
    /// torn write, and Raft cannot tolerate a majority of disks losing data.
    pub fn flip_bit(&self) {
        let disk = self.disk.lock().restart();
        let names = disk.list().unwrap_or_default();

        let mut rng = self.rng.lock();
        if let Some(name) = names.iter().choose(&mut *rng) {
            let content = disk.content(name).unwrap_or_default();
            let written = content.iter().rposition(|byte| *byte != 0).unwrap_or(0); // The rest is reserved space.
            let byte = rng.random_range(0..=written / 2);
            disk.flip(name, byte, rng.random_range(0..8));
            tracing::info!(name, byte, written, "rotten");
            *self.corrupted.lock() = true;
        }
    }

    /// Returns whether its disk was corrupted.
    pub fn is_corrupted(&self) -> bool {
        *self.corrupted.lock()
    }

    /// Kills the process. Its writes are kept.
    pub fn kill(&self) {
        self.disk.lock().kill();
    }

    /// Schedules a power cut during the change that follows `changes` more.
    pub fn cut_power_after(&self, changes: u64) {
        self.disk.lock().set_faults(Faults { power_cut_after: Some(changes), ..self.faults() });
    }

    /// Cuts the power. Unsynced data survives fully, partly or not at all.
    pub fn cut_power(&self) {
        self.disk.lock().power_cut();
    }

    /// Returns whether the power failed and has not been restored.
    pub fn is_off(&self) -> bool {
        self.active_disk.lock().as_ref().is_none_or(|disk| matches!(disk.list(), Err(DiskError::Off)))
    }

    fn faults(&self) -> Faults {
        Faults { capacity: *self.capacity.lock(), lie_about_sync: *self.ignoring_syncs.lock(), ..Faults::default() }
    }

    /// Makes syncs succeed without doing anything, until the power is cut.
    pub fn ignore_syncs(&self) {
        *self.ignoring_syncs.lock() = true;
        *self.ignored_syncs.lock() = true;
        self.disk.lock().set_faults(self.faults());
    }

    /// Cuts the power, which may lose any data whose sync was ignored.
    pub fn drop_ignored_syncs(&self) {
        *self.ignoring_syncs.lock() = false;
        self.cut_power();
    }

    /// Returns whether its disk currently ignores syncs.
    pub fn is_ignoring_syncs(&self) -> bool {
        *self.ignoring_syncs.lock()
    }

    /// Returns whether its disk may have lost data that it reported as synced.
    pub fn has_ignored_syncs(&self) -> bool {
        *self.ignored_syncs.lock()
    }

    /// Makes the disk full.
    pub fn fill(&self) {
        *self.capacity.lock() = Some(self.disk.lock().used());
        self.disk.lock().set_faults(self.faults());
    }

    /// Frees space on the disk again.
    pub fn free_space(&self) {
        *self.capacity.lock() = None;
        self.disk.lock().set_faults(self.faults());
    }

    /// Returns whether the disk is full.
    pub fn is_full(&self) -> bool {
        self.capacity.lock().is_some()
    }

    /// Advances the clock by `by` at once.
    pub fn jump(&self, by: Duration) {
        *self.clock.jump.lock() += by;
        self.clock.changed.notify_one();
    }

    /// Makes the clock run fast by `percent`.
    pub fn drift(&self, percent: u32) {
        *self.clock.drift.lock() = percent;
        self.clock.changed.notify_one();
    }

    /// Applies clock jumps and drift to the current host until it crashes.
    pub async fn run_clock(self: Arc<Self>) {
        loop {
            let drift = *self.clock.drift.lock();
            if drift == 0 {
                self.clock.changed.notified().await;
            } else {
                sleep(DRIFT_PERIOD).await;
            }

            let ahead = std::mem::take(&mut *self.clock.jump.lock()) + DRIFT_PERIOD * drift / 100;
            if !ahead.is_zero() {
                advance(ahead).await;
            }
        }
    }

    /// Adds `delay` to each sync from now on.
    pub fn slow_down(&self, delay: Duration) {
        *self.sync_delay.lock() = delay;
    }
}
