//! The log's in-memory index: the location of each record, a cache of recent payloads, and the metadata.
//!
//! It performs no I/O, locking or encryption. Appending, replay and recovery use the same three mutations, so a restart
//! rebuilds exactly what the running log had.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::Record;
use super::durable_mark::Mark;

/// The location of a record, ordered by write order. Segment 0 means that its file was deleted; see [`State::assume`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Location {
    pub(crate) segment: u64,
    pub(crate) offset: u64,
    pub(crate) length: u32,
}

/// The metadata stored besides the records. Opaque to the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Meta {
    pub(crate) vote: Option<Bytes>,
    pub(crate) committed: Option<Bytes>,
    /// The last purged index and the caller's mark for it.
    pub(crate) purged: Option<(u64, Bytes)>,
}

/// The in-memory index of a log.
#[derive(Debug, Default)]
pub(crate) struct State {
    pub(crate) meta: Meta,
    /// Index of `locations[0]`.
    first: u64,
    locations: VecDeque<Location>,
    /// Payloads of the newest records, oldest first. They belong to the last entries of `locations`.
    cache: VecDeque<Bytes>,
    cached_bytes: usize,
    /// Number of live records in each existing segment.
    live: BTreeMap<u64, u64>,
}

impl State {
    /// Returns the index of the first record, or of the next one if there is none.
    pub(crate) fn first(&self) -> u64 {
        self.first
    }

    /// Returns the index after the last record.
    pub(crate) fn next(&self) -> u64 {
        self.first + self.locations.len() as u64
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.locations.is_empty()
    }

    /// Returns whether a record with this index may be appended. An empty log may start at any index after the purged
    /// ones.
    pub(crate) fn accepts(&self, index: u64) -> bool {
        if self.is_empty() { index >= self.first } else { index == self.next() }
    }

    /// Starts a replay in which the records before `next` were in segments that have been deleted.
    pub(crate) fn assume(&mut self, meta: Meta, first: u64, next: u64) {
        self.first = first;
        self.meta = meta;

        let dropped = Location { segment: 0, offset: 0, length: 0 };
        self.locations = (first..next).map(|_| dropped).collect();
    }

    /// Returns the lowest live record whose segment is missing.
    pub(crate) fn missing(&self) -> Option<u64> {
        self.locations.front().filter(|location| location.segment == 0).map(|_| self.first)
    }

    pub(crate) fn add_segment(&mut self, number: u64) {
        self.live.entry(number).or_insert(0);
    }

    /// Appends a record, which [`Self::accepts`] must allow.
    pub(crate) fn push(&mut self, record: Record, location: Location) {
        if self.is_empty() {
            self.first = record.index;
        }

        self.locations.push_back(location);
        *self.live.entry(location.segment).or_insert(0) += 1;

        self.cached_bytes += record.payload.len();
        self.cache.push_back(record.payload);
    }

    /// Drops all records from `from` on.
    pub(crate) fn truncate(&mut self, from: u64) {
        while self.next() > from
            && let Some(location) = self.locations.pop_back()
        {
            self.forget(location);
            self.cached_bytes -= self.cache.pop_back().map_or(0, |payload| payload.len());
        }

        // An empty log accepts any index after the purged ones, also one below its former start.
        if self.is_empty() {
            self.first = self.meta.purged.as_ref().map_or(0, |(index, _)| index + 1);
        }
    }

    /// Drops all records up to `index`. If the log ends earlier, it continues after `index`.
    pub(crate) fn purge(&mut self, index: u64, mark: Bytes) {
        while self.first <= index
            && let Some(location) = self.locations.pop_front()
        {
            self.forget(location);
            self.first += 1;

            // The cache is a suffix of the log, so it holds this record only if it held all of them.
            if self.cache.len() > self.locations.len() {
                self.cached_bytes -= self.cache.pop_front().map_or(0, |payload| payload.len());
            }
        }

        if self.is_empty() {
            self.first = self.first.max(index + 1);
        }

        self.meta.purged = Some((index, mark));
    }

    /// Evicts the oldest cached payloads above `limit` bytes, but only those on disk, before `written`. For the others
    /// the cache is the only readable copy.
    pub(crate) fn evict(&mut self, limit: usize, written: Mark) {
        while self.cached_bytes > limit
            && let Some(location) = self.locations.get(self.uncached())
            && (location.segment, location.offset) < (written.segment, written.offset)
            && let Some(payload) = self.cache.pop_front()
        {
            self.cached_bytes -= payload.len();
        }
    }

    /// Returns the first index of the longest suffix with at most `records` records and `bytes` bytes, in linear time.
    pub(crate) fn start_of_newest(&self, records: u64, bytes: u64) -> u64 {
        let records = usize::try_from(records).unwrap_or(usize::MAX);
        let mut bytes_left = bytes;
        let mut start = self.next();

        for location in self.locations.iter().rev().take(records) {
            let Some(remaining) = bytes_left.checked_sub(location.length.into()) else { break };
            bytes_left = remaining;
            start -= 1;
        }
        start
    }

    /// Returns a record's location, and its payload if that is cached.
    pub(crate) fn find(&self, index: u64) -> Option<(Location, Option<Bytes>)> {
        let position = usize::try_from(index.checked_sub(self.first)?).ok()?;
        let location = *self.locations.get(position)?;
        let cached = position.checked_sub(self.uncached()).map(|position| self.cache[position].clone());
        Some((location, cached))
    }

    /// Returns the leading segments before `active` that have no live records.
    pub(crate) fn dead_segments(&self, active: u64) -> Vec<u64> {
        // An empty segment after a live one must stay. Its truncations apply to the earlier one, and recovery rejects
        // a gap.
        let dead = self.live.iter().take_while(|(number, live)| **number < active && **live == 0);
        dead.map(|(number, _)| *number).collect()
    }

    pub(crate) fn remove_segment(&mut self, number: u64) {
        self.live.remove(&number);
    }

    /// Returns the number of records before the first cached one.
    fn uncached(&self) -> usize {
        self.locations.len() - self.cache.len()
    }

    /// Stops counting a dropped record as live.
    fn forget(&mut self, location: Location) {
        if let Some(live) = self.live.get_mut(&location.segment) {
            *live -= 1;
        }
    }
}
