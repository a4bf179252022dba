//! Tests the order of writes and syncs.
//!
//! The simulated disk keeps directory changes in order and has no page cache that forgets errors. A real one may be
//! less kind, so power cuts alone would not notice if some of these steps were dropped or swapped.

mod common;

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use common::{all, append_synced, keys, open, record, records, salts, segments};
use wal::{Committer, Faults, Log, MemoryDisk, ReadError, Record, Snapshots};

/// The steps that make a segment appear atomically. The first removes a leftover temporary file.
const NEW_SEGMENT: &str = "remove create write sync rename sync_directory";

/// Returns the operations by which `action` changes the disk.
fn changes_of(disk: &MemoryDisk, action: impl FnOnce()) -> String {
    let operations = Arc::new(Mutex::new(Vec::new()));
    let recorded = operations.clone();
    let hook = move |operation: &'static str| {
        if !matches!(operation, "read" | "length" | "list" | "open") {
            recorded.lock().expect("no panic").push(operation);
        }
    };

    disk.set_faults(Faults { hook: Some(Arc::new(hook)), ..Faults::default() });
    action();
    disk.set_faults(Faults::default());

    operations.lock().expect("no panic").join(" ")
}

fn changes_of_sync(disk: &MemoryDisk, log: &Log) -> String {
    changes_of(disk, || {
        log.sync().expect("works");
    })
}

/// Returns a record after which the segment is full.
fn large(index: u64) -> Record {
    Record { index, payload: vec![0; common::small().segment_bytes as usize].into() }
}

#[test]
fn sync_persists_segments_in_order_and_deletes_them_last() {
    let disk = MemoryDisk::new(1);
    let (log, _) = open(&disk).expect("new");
    append_synced(&log, 0..1);
    assert_eq!(changes_of_sync(&disk, &log), "", "nothing is pending");

    // The last write of each sync is the durable mark.
    log.set_vote("vote".into()).expect("room");
    assert_eq!(changes_of_sync(&disk, &log), "write sync write");

    log.append(vec![large(1)]).expect("room");
    log.append(vec![large(2)]).expect("room");
    assert_eq!(changes_of_sync(&disk, &log), format!("write sync {NEW_SEGMENT} write"));

    log.purge_to(2, Bytes::new()).expect("room");
    let deletions = "remove sync_directory remove sync_directory";
    assert_eq!(changes_of_sync(&disk, &log), format!("{NEW_SEGMENT} write {deletions}"));
}

#[test]
fn opening_rewrites_and_syncs_what_the_mark_does_not_cover() {
    for (has_unsynced_tail, expected) in [(false, "sync sync_directory"), (true, "write sync sync_directory")] {
        let disk = MemoryDisk::new(1);
        let (log, _) = open(&disk).expect("new");
        append_synced(&log, 0..1);

        if has_unsynced_tail {
            log.append(vec![record(1)]).expect("room");
            disk.set_faults(Faults { fail_sync: true, ..Faults::default() });
            log.sync().expect_err("the sync fails");
        }

        let changes = changes_of(&disk, || {
            open(&disk).expect("sound");
        });
        assert_eq!(changes, expected);
    }
}

#[test]
fn change_during_a_sync_is_not_durable_and_deletes_nothing() {
    let disk = MemoryDisk::new(1);
    let (log, _) = open(&disk).expect("new");
    append_synced(&log, 0..40);
    let oldest = segments(&disk).remove(0);

    let purger = Arc::downgrade(&log);
    let hook = move |operation: &'static str| {
        if operation == "sync" {
            purger.upgrade().expect("the log is open").purge_to(39, Bytes::new()).expect("room");
        }
    };
    disk.set_faults(Faults { hook: Some(Arc::new(hook)), ..Faults::default() });
    let appended = log.append(vec![record(40)]).expect("room");
    assert_eq!(log.sync(), Ok(appended));
    disk.set_faults(Faults::default());

    assert_eq!(log.durable(), appended);
    assert!(!log.is_idle() && disk.content(&oldest).is_some());

    disk.power_cut();
    assert_eq!(all(&open(&disk.restart()).expect("sound").0), records(0..41));
}

#[test]
fn segment_purged_during_a_read_is_not_a_disk_failure() {
    let disk = MemoryDisk::new(1);
    let (log, _) = open(&disk).expect("new");
    append_synced(&log, 0..40);

    let purger = Arc::downgrade(&log);
    let hook = move |operation: &'static str| {
        if operation == "read" {
            let log = purger.upgrade().expect("the log is open");
            log.purge_to(30, Bytes::new()).expect("room");
            log.sync().expect("works");
        }
    };
    disk.set_faults(Faults { hook: Some(Arc::new(hook)), ..Faults::default() });

    let error = log.read(0..1, usize::MAX).expect_err("the segment is gone");
    assert!(matches!(error, ReadError::Purged { index: 0, first: 31 }), "{error}");
}

#[test]
fn snapshot_is_durable_before_the_older_one_is_removed() {
    let disk = MemoryDisk::new(1);
    let mut snapshots = Snapshots::open(Arc::new(disk.clone()), keys(), salts(1)).expect("the disk works");
    snapshots.begin(b"old").expect("room").finish().expect("room");
    let mut writer = snapshots.begin(b"new").expect("room");

    assert_eq!(changes_of(&disk, || writer.complete().expect("room")), "write sync");

    let changes = changes_of(&disk, || {
        writer.finish().expect("room");
    });
    assert_eq!(changes, "rename sync_directory remove");
}

#[test]
fn dropping_the_committer_syncs_pending_changes() {
    let disk = MemoryDisk::new(1);
    let (log, _) = open(&disk).expect("new");
    let committer = Committer::start(log.clone()).expect("the commit thread starts");

    let position = log.append(vec![record(0)]).expect("room");
    drop(committer);

    assert_eq!(log.durable(), position);
}
