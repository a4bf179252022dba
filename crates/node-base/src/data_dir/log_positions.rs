//! Provides [`consensus`] with its state outside the Raft log: the other nodes' durable log positions, stored in the
//! data directory, and the set of those nodes.
//!
//! Replacing `standings` takes two syncs and a dozen blocks of metadata. Positions that merely advance are therefore
//! written in place to one of two slots in `standings.latest`, so that a torn write leaves the other intact (ADR 136).

use std::collections::BTreeSet;
use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::FileExt;

use net_cluster::{NodeId, Role};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use super::DataDir;

const BASE: &str = "standings";
const LATEST: &str = "standings.latest";

/// A slot fills one block, so that writing it cannot damage the other.
const SLOT_BYTES: usize = 4096;
const SLOTS: usize = 2;

/// A value that supersedes the one in [`BASE`]. It is stored as JSON, padded with spaces.
#[derive(Serialize, Deserialize)]
struct Slot {
    generation: usize,
    value: Vec<u8>,
    /// Covers the base too, so that replacing it invalidates both slots, even in a release that does not know them.
    checksum: Vec<u8>,
}

fn checksum(base: &[u8], generation: usize, value: &[u8]) -> Vec<u8> {
    let covered = [base, &(generation as u64).to_le_bytes(), value].concat();
    digest(&SHA256, &covered).as_ref().to_vec()
}

/// Returns the newest slot that is intact and belongs to `base`.
fn newest_slot(base: &[u8], file: &[u8]) -> Option<Slot> {
    file.chunks(SLOT_BYTES)
        .filter_map(|bytes| serde_json::from_slice::<Slot>(bytes).ok())
        .filter(|slot| slot.checksum == checksum(base, slot.generation, &slot.value))
        .max_by_key(|slot| slot.generation)
}

impl consensus::PositionStore for DataDir {
    fn read(&self) -> io::Result<Option<Vec<u8>>> {
        let Some(base) = Self::read(self, BASE).map_err(io::Error::other)? else { return Ok(None) };
        let slots = Self::read(self, LATEST).map_err(io::Error::other)?.unwrap_or_default();

        Ok(Some(newest_slot(&base, &slots).map_or(base, |slot| slot.value)))
    }

    fn write(&self, bytes: &[u8]) -> io::Result<()> {
        Self::write(self, BASE, bytes).map_err(io::Error::other)
    }

    /// Writes `bytes` to the older of the two slots, or replaces the base file if they do not fit into one.
    fn advance(&self, bytes: &[u8]) -> io::Result<()> {
        let base = Self::read(self, BASE).map_err(io::Error::other)?.unwrap_or_default();
        let slots = Self::read(self, LATEST).map_err(io::Error::other)?.unwrap_or_default();

        let generation = newest_slot(&base, &slots).map_or(0, |slot| slot.generation + 1);
        let slot = Slot { generation, value: bytes.to_vec(), checksum: checksum(&base, generation, bytes) };
        let mut encoded = serde_json::to_vec(&slot)?;
        if encoded.len() > SLOT_BYTES {
            return consensus::PositionStore::write(self, bytes);
        }
        encoded.resize(SLOT_BYTES, b' ');

        // The file is created atomically at its full size, so that later writes allocate nothing and `sync_data` is
        // cheap.
        if slots.len() != SLOTS * SLOT_BYTES {
            return Self::write(self, LATEST, &encoded.repeat(SLOTS)).map_err(io::Error::other);
        }

        let file = OpenOptions::new().write(true).open(self.path(LATEST))?;
        file.write_all_at(&encoded, (generation % SLOTS * SLOT_BYTES) as u64)?;
        file.sync_data()
    }

    fn holders(&self) -> BTreeSet<NodeId> {
        let members = self.membership().ok().flatten().map(|membership| membership.members).unwrap_or_default();
        members.into_iter().filter(|member| member.role != Role::Worker).map(|member| member.id).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use consensus::PositionStore;

    use super::*;

    #[test]
    fn reads_newest_intact_value() {
        let dir = tempfile::tempdir().unwrap();
        let store: &dyn PositionStore = &DataDir(dir.path().to_owned());
        let read = || store.read().unwrap().unwrap();

        store.write(&[1]).unwrap();
        for value in 2..=4 {
            store.advance(&[value]).unwrap();
            assert_eq!(read(), [value]);
        }
        assert_eq!(fs::read(dir.path().join(BASE)).unwrap(), [1]);

        let latest = dir.path().join(LATEST);
        let torn = fs::read_to_string(&latest).unwrap().replace("[4]", "[9]");
        fs::write(&latest, torn).unwrap();
        assert_eq!(read(), [3]);

        // Release 0.2.0 writes only the base.
        fs::write(dir.path().join(BASE), [5]).unwrap();
        assert_eq!(read(), [5]);
        store.advance(&[6]).unwrap();
        assert_eq!(read(), [6]);

        store.advance(&[7; SLOT_BYTES]).unwrap();
        assert_eq!(read(), [7; SLOT_BYTES]);
    }
}
