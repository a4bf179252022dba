//! Keeps deleted volumes adoptable for a while, as `volumes/.deleted/<number>-<deadline>/<handle>`.
//!
//! A deadline refers to the trash's own clock, which counts the seconds that the node has run with a non-empty trash.
//! Neither a step of the wall clock nor downtime can therefore shorten the wait (ADR 138).

#[cfg(test)]
mod tests;

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use host_fs::{atomic, if_exists, reclaim};
use parking_lot::Mutex;
use tracing::{info, warn};
use volume_core::deletion::Order;
use volume_data::job::Job;
use volume_data::remove::remove;
use volume_data::volume_dir::VolumeDir;

use crate::disk::{entries, file_name, is_empty};
use crate::erase::{Data, ensure_unmounted, erase};

/// The time that must pass between two calls of [`Trash::tick`].
pub const TICK: Duration = Duration::from_secs(60);

/// The most deleted volumes on one node, because every survey lists them.
const SLOTS_MAX: usize = 1000;

/// The file with the trash's clock, in seconds.
const CLOCK: &str = "clock";

/// The file in a slot that names the claim. No handle starts with a dot.
const CLAIM: &str = ".claim";

/// The name of a slot's data once its deletion has begun, so that a partial volume is never adopted.
const ERASING: &str = ".erasing";

/// Held while a trash changes.
static CHANGING: Mutex<()> = Mutex::new(());

/// The directory of a node's deleted volumes. It exists only while there are some.
#[derive(Clone, Debug)]
pub struct Trash(pub(crate) PathBuf);

/// The directory that holds one deleted volume.
pub(crate) struct Slot {
    number: u64,
    deadline: u64,
    path: PathBuf,
}

impl Trash {
    /// Deletes a volume, but keeps its data adoptable for `keep`.
    ///
    /// # Errors
    /// Fails if something is mounted in the volume, or on an I/O error. The call can be repeated.
    pub fn put(&self, dir: &VolumeDir, keep: Duration) -> io::Result<()> {
        if !keep.is_zero() {
            match self.move_copies(dir, keep) {
                // Deleting a claim must still free a disk that has no room for another directory.
                Err(error) if error.kind() == ErrorKind::StorageFull => warn!(%error, "cannot keep a deleted volume"),
                moved => moved?,
            }
        }

        erase(Data::Volume(dir), &Order::DeleteClaim.into())
    }

    /// Lets the copies and the kubelet of this process erase deleted volumes when they run out of space.
    pub fn offer_space(&self) {
        reclaim::register(self.0.clone(), |path, needed_bytes| Self(path.to_owned()).reclaim(needed_bytes));
    }

    /// Advances the clock by [`TICK`], and erases the volumes that have expired or whose space the node needs.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn tick(&self) -> io::Result<()> {
        let Some(dir) = if_exists(File::open(&self.0))? else { return Ok(()) };

        // This comes first, because a full disk cannot store the clock.
        while volume_data::available_bytes(&dir)? == 0 {
            if !reclaim::request(&dir, 0) {
                break;
            }
        }

        self.expire()
    }

    /// Returns the slots, oldest first.
    pub(crate) fn slots(&self) -> io::Result<Vec<Slot>> {
        let mut slots: Vec<Slot> = entries(&self.0)?.into_iter().filter_map(Slot::parse).collect();
        slots.sort_by_key(|slot| slot.number);
        Ok(slots)
    }

    /// Moves each non-empty copy of a volume into a new slot, which expires after `keep`.
    fn move_copies(&self, dir: &VolumeDir, keep: Duration) -> io::Result<()> {
        let _changing = CHANGING.lock();

        // The next tick may come at once, so it does not count.
        let deadline = self.clock().saturating_add(keep.saturating_add(TICK).as_secs());

        // During a move, the detached copy is the only complete one.
        for copy in dir.detached()?.into_iter().chain([dir.live()]) {
            ensure_unmounted(&copy)?;
            if is_empty(&copy)? {
                continue;
            }

            let number = self.slots()?.last().map_or(1, |newest| newest.number.saturating_add(1));
            let slot = self.0.join(format!("{number}-{deadline}"));
            DirBuilder::new().recursive(true).mode(0o700).create(&slot)?;
            if let Some(claim) = dir.claim() {
                fs::write(slot.join(CLAIM), claim)?;
            }

            let path = slot.join(file_name(&dir.live()));
            fs::rename(&copy, &path)?;
            for changed in [&*slot, &*self.0].into_iter().chain(self.0.parent()) {
                sync(changed)?;
            }
            info!(path = %path.display(), ?keep, "keeping a deleted volume for `mesh volume adopt`");
        }

        Ok(())
    }

    /// Advances the clock by one tick, and erases the slots that have expired or exceed the limit on their number.
    fn expire(&self) -> io::Result<()> {
        let _changing = CHANGING.lock();
        let now = self.clock().saturating_add(TICK.as_secs());
        let slots = self.slots()?;
        let excess = slots.len().saturating_sub(SLOTS_MAX);

        for (index, slot) in slots.iter().enumerate() {
            if slot.data()?.is_none() {
                remove(&slot.path)?;
            } else if slot.deadline <= now {
                slot.try_erase(Order::KeepDeletedData);
            } else if index < excess {
                slot.try_erase(Order::ReclaimSpace);
            }
        }

        if self.slots()?.is_empty() {
            return remove(&self.0);
        }

        atomic::write_unsynced(&self.0.join(CLOCK), now.to_string().as_bytes(), 0o644)
    }

    /// Erases the oldest volume, unless even all of them would not free `needed_bytes`. Returns whether the free space
    /// may have grown.
    fn reclaim(&self, needed_bytes: u64) -> bool {
        let slots = self.slots().unwrap_or_default();
        let _changing = CHANGING.lock();

        // A deletion that held the lock may have freed enough.
        if slots.iter().any(|slot| matches!(if_exists(slot.path.symlink_metadata()), Ok(None))) {
            return true;
        }

        holds(&slots, needed_bytes) && slots.iter().any(|slot| slot.try_erase(Order::ReclaimSpace))
    }

    /// A clock that a power cut has damaged starts again, which only delays the deadlines.
    fn clock(&self) -> u64 {
        fs::read_to_string(self.0.join(CLOCK)).ok().and_then(|text| text.parse().ok()).unwrap_or(0)
    }
}

impl Slot {
    fn parse(path: PathBuf) -> Option<Self> {
        let name = file_name(&path);
        let (number, deadline) = name.split_once('-')?;
        Some(Self { number: number.parse().ok()?, deadline: deadline.parse().ok()?, path })
    }

    /// Returns the volume's directory, unless it was adopted or its deletion has begun.
    pub(crate) fn data(&self) -> io::Result<Option<PathBuf>> {
        Ok(entries(&self.path)?.into_iter().find(|path| !file_name(path).starts_with('.')))
    }

    pub(crate) fn claim(&self) -> Option<String> {
        fs::read_to_string(self.path.join(CLAIM)).ok()
    }

    /// Returns whether the slot is gone. A failure is only logged, so that it does not block the other slots.
    fn try_erase(&self, order: Order) -> bool {
        let erased = self.withdraw().and_then(|()| erase(Data::Deleted(&self.path), &order.into()));
        if let Err(error) = &erased {
            warn!(%error, "failed to erase a deleted volume");
        }

        erased.is_ok()
    }

    /// Makes the data unadoptable. An adoption renames it too, so only one of the two gets it.
    fn withdraw(&self) -> io::Result<()> {
        let Some(data) = self.data()? else { return Ok(()) };
        ensure_unmounted(&data)?;

        fs::rename(data, self.path.join(ERASING))?;
        sync(&self.path)
    }
}

/// Returns whether the slots use at least `bytes`. It measures no more of them than necessary.
fn holds(slots: &[Slot], bytes: u64) -> bool {
    let mut missing = bytes;
    for slot in slots {
        if missing == 0 {
            break;
        }
        missing = missing.saturating_sub(volume_data::disk_usage(&slot.path, &Job::default()).unwrap_or(0));
    }

    missing == 0
}

fn sync(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}
