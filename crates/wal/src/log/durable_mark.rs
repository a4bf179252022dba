//! The durable mark: a small file that records how much of the log is durable, to distinguish lost or corrupted
//! acknowledged records from an unacknowledged tail.
//!
//! It has two slots that are written alternately and never synced. After a crash at least one is valid, though possibly
//! outdated. A mark is written only after the sync that it describes, so it never overstates.

use crate::disk::{Disk, DiskError};
use crate::envelope::{u32_at, u64_at};
use crate::names::DURABLE_MARK;

const MAGIC: [u8; 4] = *b"mWm1";
const SLOT_BYTES: usize = 40;
/// Distance between the slots, so that one torn sector cannot affect both.
const STRIDE: u64 = 4096;
const FILE_BYTES: usize = 2 * STRIDE as usize;

/// The log is durable up to `offset` in `segment`, and in all earlier segments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Mark {
    pub(crate) segment: u64,
    pub(crate) offset: u64,
}

/// Creates the file if it does not exist.
pub(crate) fn prepare(disk: &dyn Disk) -> Result<(), DiskError> {
    match disk.create(DURABLE_MARK) {
        Ok(()) | Err(DiskError::Exists { .. }) => {}
        Err(error) => return Err(error),
    }

    // Fill the file up, because a write must not start beyond its end. Existing slots are kept: they are the only mark
    // until the next one is written.
    let length = usize::try_from(disk.length(DURABLE_MARK)?).unwrap_or(FILE_BYTES).min(FILE_BYTES);
    disk.write_at(DURABLE_MARK, length as u64, &vec![0; FILE_BYTES - length])
}

/// Writes the mark to this generation's slot, without syncing.
pub(crate) fn write(disk: &dyn Disk, generation: u64, mark: Mark) -> Result<(), DiskError> {
    let mut slot = [0; SLOT_BYTES];
    slot[..4].copy_from_slice(&MAGIC);
    slot[8..16].copy_from_slice(&generation.to_le_bytes());
    slot[16..24].copy_from_slice(&mark.segment.to_le_bytes());
    slot[24..32].copy_from_slice(&mark.offset.to_le_bytes());

    let crc = crc32c::crc32c(&slot[..36]);
    slot[36..].copy_from_slice(&crc.to_le_bytes());

    disk.write_at(DURABLE_MARK, (generation % 2) * STRIDE, &slot)
}

/// Returns the latest valid mark and its generation, or zeros if there is none.
pub(crate) fn read(disk: &dyn Disk) -> Result<(u64, Mark), DiskError> {
    // A file that a crash left short reads as zeros, which are not a valid slot.
    let mut bytes = vec![0; FILE_BYTES];
    match disk.read_at(DURABLE_MARK, 0, &mut bytes) {
        Ok(_) => {}
        Err(DiskError::NotFound { .. }) => return Ok((0, Mark::default())),
        Err(error) => return Err(error),
    }

    let slots = [0, STRIDE as usize].map(|offset| decode(&bytes[offset..offset + SLOT_BYTES]));
    // The pairs are ordered by generation first.
    Ok(slots.into_iter().flatten().max().unwrap_or_default())
}

fn decode(slot: &[u8]) -> Option<(u64, Mark)> {
    let is_valid = slot[..4] == MAGIC && crc32c::crc32c(&slot[..36]) == u32_at(slot, 36);
    is_valid.then(|| (u64_at(slot, 8), Mark { segment: u64_at(slot, 16), offset: u64_at(slot, 24) }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryDisk;

    fn mark(offset: u64) -> Mark {
        Mark { segment: 1, offset }
    }

    fn disk_with_marks(generations: u64) -> MemoryDisk {
        let disk = MemoryDisk::new(1);
        prepare(&disk).unwrap();
        for generation in 1..=generations {
            write(&disk, generation, mark(100 * generation)).unwrap();
        }
        disk
    }

    #[test]
    fn newest_mark_wins_and_survives_a_restart() {
        assert_eq!(read(&disk_with_marks(0)).unwrap(), (0, Mark::default()));

        for generation in 1..=3 {
            let disk = disk_with_marks(generation);
            prepare(&disk).unwrap();
            assert_eq!(read(&disk).unwrap(), (generation, mark(100 * generation)));
        }
    }

    #[test]
    fn torn_slot_falls_back_to_the_previous_mark() {
        for byte in 0..SLOT_BYTES {
            // Generation 2 is in the first slot.
            let disk = disk_with_marks(2);
            disk.flip(DURABLE_MARK, byte, 0);
            assert_eq!(read(&disk).unwrap(), (1, mark(100)), "byte {byte}");
        }
    }
}
