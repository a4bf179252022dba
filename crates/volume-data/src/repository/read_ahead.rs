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
        let covers = |one: &Window| one.pack == *pack && one.range.start <= range.start && range.end <= one.range.end;
        let mut window = match self.0.iter().rposition(covers) {
            Some(index) => self.0.remove(index),
            None => {
                let end = self.window_end(pack, &range);
                self.make_room(end - range.start);
                let bytes = fetch(range.start..end)?;
                Window { pack: *pack, range: range.start..range.start + bytes.len() as u64, bytes, used: 0 }
            }
        };
        let within = |offset: u64| (offset - window.range.start) as usize;
        let found = covers(&window).then(|| window.bytes.slice(within(range.start)..within(range.end)));
        window.used += range.end - range.start;
        self.0.push(window);
        Ok(found)
    }

    /// Returns where a new window for this range ends.
    fn window_end(&self, pack: &Id, range: &Range<u64>) -> u64 {
        let windows = || self.0.iter().filter(|window| window.pack == *pack);
        let size = (2 * windows().map(|window| window.used).sum::<u64>()).clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX);
        // The blobs of a large file usually have one length, and half a blob would be fetched again.
        let length = (range.end - range.start).max(1);
        let later = windows().map(|window| window.range.start).filter(|start| *start >= range.end);
        later.fold(range.start + size.next_multiple_of(length), u64::min)
    }

    fn make_room(&mut self, bytes: u64) {
        let mut total = bytes;
        let newest_evicted = self.0.iter().rposition(|window| {
            total += WINDOW_BYTES_MIN.max(window.bytes.len() as u64);
            total > CACHE_BYTES
        });
        self.0.drain(..newest_evicted.map_or(0, |index| index + 1));
    }
}
