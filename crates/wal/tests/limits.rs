//! Tests each limit of the log at its boundary, and that a rejected change leaves no trace.

mod common;

use std::sync::Arc;

use bytes::Bytes;
use common::{all, append_synced, keys, open, open_with, record, records, segments, small};
use wal::log::MAX_MARK;
use wal::{AppendError, Config, Faults, Log, MAX_PAYLOAD, MemoryDisk, Record};

fn sized(index: u64, bytes: usize) -> Record {
    Record { index, payload: vec![0; bytes].into() }
}

#[test]
fn rejected_batch_appends_nothing() {
    let too_large = AppendError::TooLarge { bytes: MAX_PAYLOAD + 1, limit: MAX_PAYLOAD };
    let cases = [
        (vec![record(1)], AppendError::Gap { index: 1, expected: 2 }),
        (vec![record(3)], AppendError::Gap { index: 3, expected: 2 }),
        (vec![record(2), record(2)], AppendError::Gap { index: 2, expected: 3 }),
        (vec![record(2), record(4)], AppendError::Gap { index: 4, expected: 3 }),
        (vec![record(2), sized(3, MAX_PAYLOAD + 1)], too_large),
    ];

    for (batch, error) in cases {
        let (log, _) = open(&MemoryDisk::new(1)).expect("new");
        append_synced(&log, 0..2);

        assert_eq!(log.append(batch), Err(error));
        assert_eq!((log.range(), log.is_idle()), (0..2, true));
    }
}

#[test]
fn largest_marks_survive_in_a_checkpoint() {
    let disk = MemoryDisk::new(1);
    let (log, _) = open(&disk).expect("new");
    let mark = |fill: u8| Bytes::from(vec![fill; MAX_MARK]);

    let too_large = AppendError::TooLarge { bytes: MAX_MARK + 1, limit: MAX_MARK };
    assert_eq!(log.set_vote(vec![0; MAX_MARK + 1].into()), Err(too_large));
    assert_eq!(log.vote(), None);

    log.set_vote(mark(1)).expect("room");
    log.set_committed(mark(2)).expect("room");
    log.purge_to(4, mark(3)).expect("room");
    append_synced(&log, 5..6);
    assert_eq!(segments(&disk).len(), 1, "the segments with the marks' own frames are deleted");

    let (log, _) = open(&disk).expect("sound");
    assert!(log.vote() == Some(mark(1)));
    assert!(log.committed() == Some(mark(2)));
    assert!(log.purged() == Some((4, mark(3))));
}

#[test]
fn backlog_rejects_changes_until_the_next_sync() {
    let (log, _) = open_with(&MemoryDisk::new(1), Config { pending_bytes: 100, ..Config::default() }).expect("new");
    append_synced(&log, 0..1);

    // A frame adds 64 bytes to its payload.
    log.append(vec![sized(1, 36)]).expect("room");
    assert_eq!(log.append(vec![record(2)]), Err(AppendError::Backlog { waiting: 100 }));
    assert_eq!(log.set_vote("vote".into()), Err(AppendError::Backlog { waiting: 100 }));
    assert_eq!((log.range(), log.vote()), (0..2, None));

    log.sync().expect("works");
    log.append(vec![sized(2, 35)]).expect("room");
    log.append(vec![sized(3, 1000)]).expect("the last batch may exceed the limit");
}

#[test]
fn no_segment_is_started_without_a_salt() {
    let (log, _) = Log::open(Arc::new(MemoryDisk::new(1)), keys(), Box::new(|| None), small()).expect("new");

    assert_eq!(log.append(vec![record(0)]), Err(AppendError::NoSalt));
    assert_eq!((log.range(), log.is_idle()), (0..0, true));
}

#[test]
fn redundant_purge_or_truncation_changes_nothing() {
    let (log, _) = open(&MemoryDisk::new(1)).expect("new");
    log.append(records(0..5)).expect("room");
    let position = log.purge_to(2, "first".into()).expect("room");

    // The returned position is still the one to wait for.
    assert_eq!(log.purge_to(2, "again".into()), Ok(position));
    assert_eq!(log.purge_to(1, "older".into()), Ok(position));
    assert_eq!(log.truncate_after(Some(4)), Ok(position));
    assert_eq!((all(&log), log.purged()), (records(3..5), Some((2, "first".into()))));
}

#[test]
fn read_stops_at_its_limits_but_returns_one_record() {
    let (log, _) = open(&MemoryDisk::new(1)).expect("new");
    log.append((0..4100).map(|index| sized(index, 10)).collect()).expect("room");

    let cases = [
        (0..10, 0, 1),
        (0..10, 29, 2),
        (0..10, 30, 3),
        (0..10, usize::MAX, 10),
        (0..5000, usize::MAX, 4096),
        (4098..5000, usize::MAX, 2),
        (4100..5000, usize::MAX, 0),
    ];
    for (range, max_bytes, count) in cases {
        assert_eq!(log.read(range.clone(), max_bytes).expect("readable").len(), count, "{range:?}, {max_bytes} bytes");
    }
}

#[test]
fn snapshot_on_a_full_disk_lets_the_purge_free_the_newest_segment() {
    for is_full in [false, true] {
        let disk = MemoryDisk::new(1);
        let (log, _) = open_with(&disk, Config { reserve_bytes: 1 << 20, ..Config::default() }).expect("new");
        append_synced(&log, 0..1);
        let first_segment = segments(&disk).remove(0);

        disk.set_faults(Faults { capacity: is_full.then(|| disk.used()), ..Faults::default() });
        append_synced(&log, 1..2);
        assert_eq!(log.is_full(), is_full);

        drop(log.release_for_snapshot());
        log.purge_to(1, Bytes::new()).expect("room");
        log.sync().expect("the reserve has space for a purge");
        assert_eq!(disk.content(&first_segment).is_none(), is_full);
    }
}

#[test]
fn empty_batch_is_durable_after_a_sync() {
    let (log, _) = open(&MemoryDisk::new(1)).expect("new");
    append_synced(&log, 0..1);

    let position = log.append(Vec::new()).expect("room");
    assert_eq!(log.sync(), Ok(position));
}
