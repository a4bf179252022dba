//! Hashes the blocks of files, and metadata.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use rayon::iter::{IntoParallelIterator, ParallelIterator};
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_128;

use crate::entry::write_frame;
use crate::instant::next_data;
use crate::writer::is_zero;

/// The unit in which files are compared and sent. It is one page of PostgreSQL.
pub(super) const BLOCK_BYTES: usize = 8 << 10;

/// The unit in which files are read. It fits into a CPU's cache.
const READ_BYTES: usize = 64 << 10;

/// The part of a file that one thread hashes at a time.
const SPAN_BYTES: u64 = 1 << 20;

/// The number of spans that are hashed together. It bounds the memory, and the time between checks of a deadline.
const BATCH_SPANS: usize = 64;

/// The hash of a block that is not all zeros. The last block of a file is padded with zeros.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BlockHash {
    pub(super) offset: u64,
    pub(super) hash: u128,
}

/// The first `size` bytes of a file, followed by zeros.
#[derive(Clone, Copy)]
pub(super) struct Blocks<'a> {
    pub(super) file: &'a File,
    pub(super) size: u64,
    /// Keeps an application's users from preparing blocks with equal hashes.
    pub(super) seed: u64,
}

impl Blocks<'_> {
    /// Returns all hashes in order, in batches. Holes are not read.
    pub(super) fn hashes(self) -> impl Iterator<Item = io::Result<Vec<BlockHash>>> {
        let mut spans = std::iter::successors(self.next_span(0), move |start| self.next_span(start + SPAN_BYTES));

        std::iter::from_fn(move || {
            let batch: Vec<_> = spans.by_ref().take(BATCH_SPANS).collect();
            if batch.is_empty() {
                return None;
            }

            let hashed: io::Result<Vec<_>> = batch.into_par_iter().map(|start| self.hash_span(start)).collect();
            Some(hashed.map(|spans| spans.concat()))
        })
    }

    /// Returns the start of the first block from `offset` on that is not in a hole, or `None` at the end of the file.
    fn next_span(self, offset: u64) -> Option<u64> {
        let start = next_data(self.file, offset);
        (start < self.size).then(|| start - start % BLOCK_BYTES as u64)
    }

    fn hash_span(self, start: u64) -> io::Result<Vec<BlockHash>> {
        let mut buffer = [0; READ_BYTES];
        let mut hashes = Vec::new();

        for offset in (start..self.size.min(start + SPAN_BYTES)).step_by(READ_BYTES) {
            let length = self.read(offset, &mut buffer)?;
            let blocks = buffer[..length.next_multiple_of(BLOCK_BYTES)].chunks(BLOCK_BYTES);
            for (index, block) in blocks.enumerate() {
                hashes.extend(self.hash(offset + (index * BLOCK_BYTES) as u64, block));
            }
        }
        Ok(hashes)
    }

    /// Returns `None` for a block of zeros.
    pub(super) fn hash(self, offset: u64, block: &[u8]) -> Option<BlockHash> {
        (!is_zero(block)).then(|| BlockHash { offset, hash: XxHash3_128::oneshot_with_seed(self.seed, block) })
    }

    /// Fills the whole buffer, and returns how many of its bytes are within the size.
    pub(super) fn read(self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let length = (self.size - offset).min(buffer.len() as u64) as usize;

        let mut filled = 0;
        while filled < length {
            match self.file.read_at(&mut buffer[filled..length], offset + filled as u64)? {
                // The file was truncated, which its stamp shows to the caller.
                0 => break,
                more => filled += more,
            }
        }

        buffer[filled..].fill(0);
        Ok(length)
    }
}

/// The hash of a sequence of values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Digest([u8; 16]);

impl Digest {
    pub(super) fn of(value: &impl Serialize) -> io::Result<Self> {
        let mut bytes = Vec::new();
        write_frame(&mut bytes, value)?;
        Ok(Self(XxHash3_128::oneshot(&bytes).to_le_bytes()))
    }

    pub(super) fn push(&mut self, value: &impl Serialize) -> io::Result<()> {
        *self = Self::of(&(*self, value))?;
        Ok(())
    }
}
