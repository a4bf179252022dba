//! Reads ahead in packs, which saves a round trip for every small file.
//!
//! The files of a backup alternate between the packs of all earlier backups. Each pack therefore has its own windows,
//! which grow only as long as they are used before they are evicted.

use std::ops::Range;

use bytes::Bytes;
use rustic_core::Id;

const WINDOW_BYTES_MIN: u64 = 64 << 10;
const WINDOW_BYTES_MAX: u64 = 4 << 20;

/// Maximum total size of the windows. Each counts as at least [`WINDOW_BYTES_MIN`], which also bounds their number.
const CACHE_BYTES: u64 = 16 << 20;

/// A part of a pack.
struct Window {
    pack: Id,
    range: Range<u64>,
    bytes: Bytes,
    /// How many bytes have been served from it.
    used: u64,
}

impl Window {
    fn covers(&self, range: &Range<u64>) -> bool {
        self.range.start <= range.start && range.end <= self.range.end
    }

    /// Returns a range of the pack, or `None` if this window lacks a part of it.
    fn slice(&self, range: &Range<u64>) -> Option<Bytes> {
        if !self.covers(range) {
            return None;
        }

        let start = (range.start - self.range.start) as usize;
        let end = (range.end - self.range.start) as usize;
        Some(self.bytes.slice(start..end))
    }
}

/// The cached windows, with the most recently used one last.
#[derive(Default)]
pub(super) struct ReadAhead(Vec<Window>);

impl ReadAhead {
    /// Returns a range of a pack, and calls `fetch` unless it is cached. Returns `None` if the pack is too short.
    pub(super) fn read<E>(
        &mut self,
        pack: &Id,
        range: Range<u64>,
        fetch: impl FnOnce(Range<u64>) -> Result<Bytes, E>,
    ) -> Result<Option<Bytes>, E> {
        let cached = self.0.iter().rposition(|window| window.pack == *pack && window.covers(&range));
        let mut window = match cached {
            Some(index) => self.0.remove(index),
            None => {
                let end = self.window_end(pack, &range);
                self.evict_for(end - range.start);
                let bytes = fetch(range.start..end)?;
                Window { pack: *pack, range: range.start..range.start + bytes.len() as u64, bytes, used: 0 }
            }
        };

        let content = window.slice(&range);
        window.used += range.end - range.start;
        self.0.push(window);
        Ok(content)
    }

    /// Returns where a new window for this range ends.
    fn window_end(&self, pack: &Id, range: &Range<u64>) -> u64 {
        let windows = || self.0.iter().filter(|window| window.pack == *pack);
        let used: u64 = windows().map(|window| window.used).sum();
        let size = (2 * used).clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX);

        // The blobs of a large file usually have one length, and half a blob would be fetched again.
        let length = (range.end - range.start).max(1);
        let end = range.start + size.next_multiple_of(length);

        let next_cached = windows().map(|window| window.range.start).filter(|start| *start >= range.end).min();
        next_cached.map_or(end, |start| end.min(start))
    }

    /// Evicts the least recently used windows until a new one of this size fits.
    fn evict_for(&mut self, bytes: u64) {
        let mut total = bytes;
        for (index, window) in self.0.iter().enumerate().rev() {
            total += WINDOW_BYTES_MIN.max(window.bytes.len() as u64);
            if total > CACHE_BYTES {
                self.0.drain(..=index);
                return;
            }
        }
    }
}
