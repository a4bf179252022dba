//! The durable mark: a small file that records how much of the log is durable, to distinguish lost or corrupted
//! acknowledged records from an unacknowledged tail.
//!
//! It has two slots that are written alternately and never synced. After a crash at least one is valid, though possibly
//! outdated. A mark is written only after the sync that it describes, so it never overstates.

use crate::disk::{Disk, DiskError};
use crate::envelope::{u32_at, u64_at};
use crate::names::DURABLE_MARK;

const MAGIC: [u8; 4] = *b"mWm1";
const SLOT: usize = 40;
/// Distance between the slots, so that one torn sector cannot affect both.
const STRIDE: u64 = 4096;
const FILE: usize = 2 * STRIDE as usize;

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
    let there = usize::try_from(disk.length(DURABLE_MARK)?).unwrap_or(FILE).min(FILE);
    disk.write_at(DURABLE_MARK, there as u64, &vec![0; FILE - there])
}

/// Writes the mark to this generation's slot, without syncing.
pub(crate) fn write(disk: &dyn Disk, generation: u64, mark: Mark) -> Result<(), DiskError> {
    let mut slot = [0; SLOT];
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
    let mut bytes = vec![0; FILE];
    match disk.read_at(DURABLE_MARK, 0, &mut bytes) {
        Ok(_) => {}
        Err(DiskError::NotFound { .. }) => return Ok((0, Mark::default())),
        Err(error) => return Err(error),
    }
    let slots = [0, STRIDE as usize].map(|at| decode(&bytes[at..at + SLOT]));
    Ok(slots.into_iter().flatten().max().unwrap_or_default())
}

fn decode(slot: &[u8]) -> Option<(u64, Mark)> {
    let is_valid = slot[..4] == MAGIC && crc32c::crc32c(&slot[..36]) == u32_at(slot, 36);
    is_valid.then(|| (u64_at(slot, 8), Mark { segment: u64_at(slot, 16), offset: u64_at(slot, 24) }))
}
