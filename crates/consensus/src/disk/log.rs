//! openraft's log storage, implemented on [`wal::Log`].
//!
//! An appended entry is readable immediately, and is reported as durable after a sync that it shares with concurrent
//! appends. A vote is durable before it is sent. A full disk delays both, and new proposals are rejected until there is
//! space. The on-disk format is defined by [`wire`], not by openraft.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;
use wal::{AppendError, Log, Position, ReadError, Record};

use crate::config::APPEND_BYTES;
use crate::disk::sync::{SyncMode, Syncer};
use crate::elections::timers::Timers;
use crate::timings::Timings;
use crate::types::{Entry, LogId, TypeConfig, Vote};
use crate::wire::{self, codec, convert};

/// Delay before retrying a change that was rejected because of the write backlog.
const BACKLOG_PAUSE: Duration = Duration::from_millis(5);

/// Shared by openraft's core, its replication tasks and the applier.
#[derive(Clone)]
pub(crate) struct LogStore {
    log: Arc<Log>,
    syncer: Arc<Syncer>,
    appended: Arc<Mutex<Appended>>,
    timings: Timings,
    timers: Arc<Timers>,
}

/// Cached values that would otherwise be read from the log repeatedly.
#[derive(Debug, Default)]
struct Appended {
    last: Option<LogId>,
    bytes: u64,
    commit_mark: Option<Position>,
}

impl LogStore {
    pub(crate) fn new(log: Arc<Log>, syncing: SyncMode, timings: Timings, timers: Arc<Timers>) -> io::Result<Self> {
        let syncs = timings.log_sync.clone();
        log.observe_syncs(move |took| syncs.observe(took.as_secs_f64()));

        let syncer = Arc::new(Syncer::start(log.clone(), syncing)?);
        let store = Self { log, syncer, appended: Arc::default(), timings, timers };
        store.find_last()?;
        Ok(store)
    }

    /// Returns the entry bytes appended since startup.
    pub(crate) fn bytes_appended(&self) -> u64 {
        self.appended.lock().bytes
    }

    /// Returns whether the disk is too full for new proposals.
    pub(crate) fn is_full(&self) -> bool {
        self.log.is_full()
    }

    /// See [`Log::sync_step`].
    pub(crate) fn sync_step(&self) -> Option<u64> {
        self.log.sync_step()
    }

    /// Returns whether the disk is too full even for replicated entries.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.log.is_exhausted()
    }

    /// See [`Log::reserve_for_snapshot`].
    pub(crate) fn reserve_for_snapshot(&self, bytes: u64) {
        self.log.reserve_for_snapshot(bytes);
    }

    /// Returns the index of the first entry, or of the next entry if the log is empty.
    pub(crate) fn first(&self) -> u64 {
        self.log.range().start
    }

    /// See [`Log::start_of_newest`].
    pub(crate) fn start_of_newest(&self, entries: u64, bytes: u64) -> u64 {
        self.log.start_of_newest(entries, bytes)
    }

    /// Returns where the latest commit index is in the log, if one was saved since startup.
    pub(crate) fn commit_mark(&self) -> Option<Position> {
        self.appended.lock().commit_mark
    }

    /// Waits until `position` is durable or the log has failed, which the next append reports.
    pub(crate) async fn sync_up_to(&self, position: Position) {
        if position <= self.log.durable() {
            return;
        }

        let (sender, receiver) = oneshot::channel();
        self.syncer.when_durable(position, Box::new(|_| _ = sender.send(())));
        let _ = receiver.await;
    }

    fn vote(&self) -> io::Result<Option<Vote>> {
        let Some(bytes) = self.log.vote() else { return Ok(None) };
        let vote: wire::Vote = codec::decode(&bytes).map_err(io::Error::other)?;
        Ok(Some(vote.into()))
    }

    fn purged(&self) -> io::Result<Option<LogId>> {
        let Some((_, mark)) = self.log.purged() else { return Ok(None) };
        let id: wire::LogId = codec::decode(&mark).map_err(io::Error::other)?;
        Ok(Some(id.into()))
    }

    /// Refreshes the cached last entry after a truncation.
    fn find_last(&self) -> io::Result<()> {
        let range = self.log.range();
        let last = if range.is_empty() {
            self.purged()?
        } else {
            self.read(range.end - 1..range.end, 0)?.pop().map(|entry| entry.log_id)
        };

        self.appended.lock().last = last;
        Ok(())
    }

    /// Reads entries from the start of the range, or of the log if that is later. Returns at least one entry if any
    /// exists.
    fn read(&self, mut range: Range<u64>, max_bytes: usize) -> io::Result<Vec<Entry>> {
        let records = loop {
            match self.log.read(range.clone(), max_bytes) {
                Ok(records) => break records,
                // Purged entries may be omitted.
                Err(ReadError::Purged { first, .. }) if first > range.start => range.start = first.min(range.end),
                Err(error) => return Err(io::Error::other(error)),
            }
        };

        records.iter().map(decode).collect()
    }

    fn read_all(&self, mut range: Range<u64>) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        loop {
            let batch = self.read(range.clone(), APPEND_BYTES)?;
            let Some(last) = batch.last() else { return Ok(entries) };
            range.start = last.log_id.index + 1;
            entries.extend(batch);
        }
    }

    /// Applies a change, waiting if the disk cannot keep up.
    async fn change(&self, change: impl Fn(&Log) -> Result<Position, AppendError>) -> io::Result<Position> {
        loop {
            match change(&self.log) {
                Ok(position) => return Ok(position),
                Err(AppendError::Full { .. } | AppendError::Backlog { .. }) => {
                    tokio::time::sleep(BACKLOG_PAUSE).await; // Only a sync helps, and one is in progress.
                }
                Err(error) => return Err(io::Error::other(error)),
            }
        }
    }
}

fn decode(record: &Record) -> io::Result<Entry> {
    let entry: wire::Entry = codec::decode(&record.payload).map_err(io::Error::other)?;
    convert::entry_from_wire(entry).map_err(io::Error::other)
}

fn bounds(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    start..end.max(start)
}

/// Iterates over a range of the log, reading one batch at a time. It ends after the first error.
struct Entries {
    store: LogStore,
    remaining: Range<u64>,
    batch: std::vec::IntoIter<Entry>,
}

impl Iterator for Entries {
    type Item = io::Result<Entry>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.batch.len() == 0 {
            match self.store.read(self.remaining.clone(), APPEND_BYTES) {
                Ok(entries) => self.batch = entries.into_iter(),
                Err(error) => {
                    self.remaining.start = self.remaining.end;
                    return Some(Err(error));
                }
            }
        }

        let entry = self.batch.next()?;
        self.remaining.start = entry.log_id.index + 1;
        Some(Ok(entry))
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<Entry>> {
        self.read_all(bounds(&range))
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let entries = self.read(start..end, APPEND_BYTES)?;

        // openraft does not purge entries that it is replicating. If it ever did, it would send the rest as if there
        // were no gap and corrupt the follower's log, whereas it sends an empty result as a heartbeat.
        let has_gap = entries.first().is_some_and(|first| first.log_id.index != start);
        Ok(if has_gap { Vec::new() } else { entries })
    }

    /// Streams entries to the applier, holding only a bounded part of a long range in memory.
    async fn entries_stream<R>(&mut self, range: R) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        futures::stream::iter(Entries { store: self.clone(), remaining: bounds(&range), batch: Default::default() })
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        self.vote()
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        Ok(LogState { last_purged_log_id: self.purged()?, last_log_id: self.appended.lock().last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        // Marking an existing vote as committed is no new promise: if it is lost, the leader repeats it. A leader's
        // first message therefore need not wait for the disk. This holds only while the log is idle, because openraft
        // assumes that everything before a durable vote is durable too.
        let is_already_promised =
            self.log.is_idle() && self.vote()?.is_some_and(|saved| saved.leader_id == vote.leader_id);

        let bytes = codec::encode(&wire::Vote::from(*vote));
        let position = self.change(|log| log.set_vote(bytes.clone())).await?;
        if is_already_promised {
            return Ok(());
        }

        let began = Instant::now();
        self.syncer.vote_durable(position).await?;
        self.timers.record_sync(began.elapsed());
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let Some(committed) = committed else { return Ok(()) };
        let bytes = codec::encode(&wire::LogId::from(committed));

        // Persisted with the next sync; see `commit_mark`.
        let position = self.change(|log| log.set_committed(bytes.clone())).await?;
        self.appended.lock().commit_mark = Some(position);
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        let Some(bytes) = self.log.committed() else { return Ok(None) };
        let id: wire::LogId = codec::decode(&bytes).map_err(io::Error::other)?;
        Ok(Some(id.into()))
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries = entries.into_iter();
        let mut records = Vec::with_capacity(entries.size_hint().0);
        let mut last = None;
        let mut bytes = 0;
        for entry in entries {
            let id = entry.log_id;
            let payload = codec::encode(&convert::entry_to_wire(entry));
            last = Some(id);
            bytes += payload.len();
            records.push(Record { index: id.index, payload });
        }

        let position = self.change(|log| log.append(records.clone())).await?;
        {
            let mut appended = self.appended.lock();
            appended.last = last.or(appended.last);
            appended.bytes += bytes as u64;
        }

        // openraft learns of the sync through `flushed`. Returning before it lets the next entries share that sync.
        let began = Instant::now();
        let commits = self.timings.log_commit.clone();
        let timers = self.timers.clone();
        let on_durable = move |result| {
            commits.observe(began.elapsed().as_secs_f64());
            timers.record_sync(began.elapsed());
            flushed.io_completed(result);
        };
        self.syncer.when_durable(position, Box::new(on_durable));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.change(|log| log.truncate_after(last.map(|id| id.index))).await?;
        self.find_last()
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        let mark = codec::encode(&wire::LogId::from(upto));
        self.change(|log| log.purge_to(upto.index, mark.clone())).await?;

        // After a snapshot is installed, the purge can reach beyond the last entry, and then defines the log's end.
        if self.log.range().is_empty() {
            self.find_last()?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
