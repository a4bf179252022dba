//! The address ledger on disk: a SHA-256 checksum, followed by a bincode enum of versions.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;

use host_fs::atomic::AtomicFile;
use net_cluster::codec;
use net_cluster::key::sha256;
use serde::{Deserialize, Serialize};

use super::ledger::Ledger;

pub(super) const FILE: &str = "pod-addresses";

/// Maximum file size in bytes. Fencing 1,000 members from a whole `/24` takes 1.3 MB.
const FILE_LIMIT: usize = 64 << 20;

#[derive(Serialize, Deserialize)]
enum Frame {
    V1(Ledger),
}

/// Returns `None` if there is no file.
pub(super) fn read(dir: &Path) -> io::Result<Option<Ledger>> {
    let mut bytes = Vec::new();
    match File::open(dir.join(FILE)) {
        Ok(file) => file.take(FILE_LIMIT as u64).read_to_end(&mut bytes)?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };

    let intact = bytes.split_first_chunk().filter(|(checksum, body)| **checksum == sha256(&[body]));
    let (_, body) = intact.ok_or_else(|| io::Error::other("the checksum does not match"))?;

    let Frame::V1(ledger) = codec::decode::<_, FILE_LIMIT>(body).map_err(io::Error::other)?;
    Ok(Some(ledger))
}

/// Replaces the file durably.
pub(super) fn write(dir: &Path, ledger: Ledger) -> io::Result<()> {
    let body = codec::encode(&Frame::V1(ledger));

    let mut file = AtomicFile::create(&dir.join(FILE), 0o600)?;
    file.write_all(&sha256(&[&body]))?;
    file.write_all(&body)?;
    file.commit()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::pod::addresses::Pool;

    #[test]
    fn format_is_stable_and_any_damage_is_detected() {
        let mut ledger = Ledger::default();
        let addresses = ledger.lease(&[Pool::new("10.42.1.0/24".parse().unwrap())], "a").unwrap();
        ledger.quarantined.insert([10, 42, 1, 9].into());
        ledger.fences.insert(net_cluster::NodeId(7), addresses.into_iter().collect());

        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), ledger.clone()).unwrap();
        assert_eq!(read(dir.path()).unwrap(), Some(ledger));

        let bytes = fs::read(dir.path().join(FILE)).unwrap();
        let sample: [&[u8]; 5] = [
            &[0],
            &[1, 0, 10, 42, 1, 0, 24, 0, 10, 42, 1, 2],
            &[1, 1, b'a', 1, 0, 10, 42, 1, 2],
            &[1, 0, 10, 42, 1, 9],
            &[1, 7, 1, 0, 10, 42, 1, 2],
        ];
        assert_eq!(bytes[32..], sample.concat());

        for index in [0, 32, bytes.len() - 1] {
            let mut flipped = bytes.clone();
            flipped[index] ^= 1;

            for damaged in [&flipped[..], &bytes[..index]] {
                fs::write(dir.path().join(FILE), damaged).unwrap();
                assert!(read(dir.path()).is_err(), "byte {index}");
            }
        }
    }
}
