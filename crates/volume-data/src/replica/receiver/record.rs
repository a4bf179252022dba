//! The record of which capture a replica holds.
//!
//! It changes three times in each round, and replacing a file costs the disk twenty times as much as overwriting a
//! sector. So the file is one sector that ends in a checksum. A shorter file, which has none, is also valid.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use host_fs::atomic;
use serde::{Deserialize, Serialize};

use super::crash_point;
use crate::entry::{read_frame, write_frame};
use crate::replica::hashing::Digest;
use crate::replica::protocol::CaptureId;

/// A disk writes this much completely or not at all.
const SECTOR_BYTES: usize = 512;

const CONTENT_BYTES: usize = SECTOR_BYTES - size_of::<u32>();

/// The capture that a tree holds.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Capture {
    pub(super) id: CaptureId,
    pub(super) number: u64,
    pub(super) digest: Digest,
}

/// A capture that is durable, but not yet in the tree.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Pending {
    pub(super) id: CaptureId,
    pub(super) number: u64,
    /// False if only other volumes of the group have changed.
    pub(super) has_journal: bool,
    /// Until this is set, the tree is untouched.
    pub(super) is_committed: bool,
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) capture: Option<Capture>,
    pub(super) pending: Option<Pending>,
}

impl Record {
    /// A missing or damaged record makes the replica incomplete, which the next round repairs.
    pub(super) fn read(path: &Path) -> io::Result<Self> {
        let bytes = match fs::read(path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            Err(error) => return Err(error),
        };

        if let Some((content, checksum)) = bytes.split_at_checked(CONTENT_BYTES)
            && checksum != crc32c::crc32c(content).to_le_bytes()
        {
            return Ok(Self::default());
        }
        Ok(read_frame(&mut &bytes[..]).unwrap_or_default())
    }

    pub(super) fn write(&self, path: &Path) -> io::Result<()> {
        let mut sector = Vec::new();
        write_frame(&mut sector, self)?;
        sector.resize(CONTENT_BYTES, 0);
        sector.extend(crc32c::crc32c(&sector).to_le_bytes());
        crash_point();

        if !fs::metadata(path).is_ok_and(|metadata| metadata.len() == SECTOR_BYTES as u64) {
            return atomic::write(path, &sector, 0o644);
        }

        let mut file = File::options().write(true).open(path)?;
        file.write_all(&sector)?;
        file.sync_data()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(number: u64) -> Record {
        let id = CaptureId { instant: u128::MAX, volume: 1 };
        let pending = Pending { id, number, has_journal: true, is_committed: true };
        Record { capture: Some(Capture { id, number, digest: Digest::default() }), pending: Some(pending) }
    }

    #[test]
    fn opens_with_and_without_a_checksum_and_detects_damage() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("record");
        let number = || Record::read(&path).unwrap().capture.map(|capture| capture.number);

        // Release 0.4.0 writes only the frame, and reads no further.
        write_frame(&mut File::create(&path).unwrap(), &record(1)).unwrap();
        assert_eq!(number(), Some(1));

        for new in [2, u64::MAX, 3] {
            record(new).write(&path).unwrap();
            assert_eq!(number(), Some(new));
            let frame: Record = read_frame(&mut File::open(&path).unwrap()).unwrap();
            assert_eq!(frame.capture.unwrap().number, new);
        }

        let mut bytes = fs::read(&path).unwrap();
        bytes[10] ^= 1;
        fs::write(&path, bytes).unwrap();
        assert_eq!(number(), None);
    }
}
