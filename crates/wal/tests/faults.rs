//! Tests power cuts at every step, full and failing disks, and random operations against a model.

mod common;

use std::sync::Arc;

use bytes::Bytes;
use common::{all, append_synced, open, record, records, salts, segments};
use proptest::prelude::*;
use wal::{AppendError, Committer, Config, Disk, Faults, Log, MemoryDisk, Record, SyncError};

#[derive(Clone, Debug)]
enum Op {
    Append(u64),
    Truncate(u64),
    Purge(u64),
    Vote(u8),
    Sync,
    Reopen,
    PowerCut,
}

/// The expected contents of a log.
#[derive(Clone, Debug, Default, PartialEq)]
struct Model {
    first: u64,
    records: Vec<Record>,
    purged: Option<u64>,
    vote: Option<Bytes>,
}

impl Model {
    fn of(log: &Log) -> Self {
        let purged = log.purged().map(|(index, _)| index);
        let found = all(log);
        let first = if found.is_empty() { purged.map_or(0, |p| p + 1) } else { log.range().start };
        Self { first, records: found, purged, vote: log.vote() }
    }

    fn next(&self) -> u64 {
        self.first + self.records.len() as u64
    }

    /// Applies an operation to both log and model, and records the states that a torn write may leave.
    fn apply(&mut self, op: &Op, log: &Log, salt: u64, possible: &mut Vec<Self>) {
        let next = self.next();
        match op {
            Op::Append(count) => {
                let new: Vec<_> = (next..next + count).map(|i| stamped(i, salt)).collect();
                for record in new.clone() {
                    possible.push(self.clone()); // A torn batch leaves its first records.
                    self.records.push(record);
                }
                log.append(new).expect("follows");
            }
            Op::Truncate(back) => {
                let from = next.saturating_sub(*back).max(self.first);
                log.truncate_after(from.checked_sub(1)).expect("works");
                self.records.truncate((from - self.first) as usize);
            }
            Op::Purge(ahead) => {
                let index = self.first + ahead;
                log.purge_to(index, Bytes::from(format!("mark {index}"))).expect("works");
                let gone = (ahead + 1).min(self.records.len() as u64);
                self.records.drain(..gone as usize);
                self.first = index + 1;
                self.purged = Some(index);
            }
            Op::Vote(vote) => {
                self.vote = Some(Bytes::copy_from_slice(&[*vote]));
                log.set_vote(Bytes::copy_from_slice(&[*vote])).expect("works");
            }
            Op::Sync | Op::Reopen | Op::PowerCut => {}
        }
    }
}

/// Builds a record that differs from others with the same index.
fn stamped(index: u64, salt: u64) -> Record {
    Record { index, payload: format!("{index} of {salt} {}", "y".repeat(index as usize % 50)).into() }
}

/// Runs operations, and checks after each restart that the log is in one of the states since the last sync.
fn check(seed: u64, ops: &[Op], cut_after: Option<u64>) {
    let mut disk = MemoryDisk::new(seed);
    disk.set_faults(Faults { power_cut_after: cut_after, ..Faults::default() });
    let mut model = Model::default();
    let mut possible = vec![model.clone()];
    let mut log = open(&disk).expect("new").0;

    for (step, op) in ops.iter().enumerate() {
        model.apply(op, &log, step as u64, &mut possible);
        possible.push(model.clone());

        let has_crashed = match op {
            Op::Sync => match log.sync() {
                Ok(_) => {
                    possible = vec![model.clone()];
                    disk.list().is_err() // The power failed after the sync, before it returned.
                }
                Err(_) => true,
            },
            Op::Reopen => {
                disk.kill();
                true
            }
            Op::PowerCut => {
                disk.power_cut();
                true
            }
            _ => false,
        };

        if has_crashed {
            disk = disk.restart();
            log = open(&disk).unwrap_or_else(|error| panic!("seed {seed} cut {cut_after:?} step {step}: {error}")).0;
            model = Model::of(&log);
            assert!(
                possible.contains(&model),
                "seed {seed} cut {cut_after:?} step {step}: {model:?} is none of {possible:?}"
            );
            possible = vec![model.clone()];
        }

        assert_eq!(Model::of(&log), model, "seed {seed} step {step}");
    }
}

#[test]
fn power_cut_at_any_step_loses_nothing_synced() {
    let mut ops = Vec::new();
    for round in 0..12 {
        ops.extend([
            Op::Append(1 + round % 4),
            Op::Sync,
            Op::Vote(round as u8),
            Op::Append(3),
            Op::Truncate(2),
            Op::Sync,
        ]);
        if round % 3 == 2 {
            ops.extend([Op::Purge(8), Op::Append(1), Op::Sync, Op::Sync]);
        }
    }

    for cut in 0..160 {
        for seed in 0..6 {
            check(seed, &ops, Some(cut));
        }
    }
}

fn any_op() -> impl Strategy<Value = Op> {
    prop_oneof![
        4 => (1..6u64).prop_map(Op::Append),
        1 => (0..5u64).prop_map(Op::Truncate),
        1 => (0..9u64).prop_map(Op::Purge),
        1 => any::<u8>().prop_map(Op::Vote),
        4 => Just(Op::Sync),
        1 => Just(Op::Reopen),
        1 => Just(Op::PowerCut),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn matches_model(seed in any::<u64>(), ops in prop::collection::vec(any_op(), 1..80), cut in prop::option::of(0..200u64)) {
        check(seed, &ops, cut);
    }
}

#[test]
fn empty_log_starts_anywhere_after_purged_index() {
    let disk = MemoryDisk::new(1);
    let (log, _) = open(&disk).expect("new");
    log.append(records(5..8)).expect("an empty log starts anywhere");
    assert_eq!(log.append(vec![record(9)]), Err(AppendError::Gap { index: 9, expected: 8 }));

    log.purge_to(20, Bytes::from_static(b"id of 20")).expect("works");
    assert_eq!(log.range(), 21..21);
    assert!(log.append(vec![record(20)]).is_err(), "20 was purged");
    log.append(records(21..23)).expect("follows");

    log.set_committed(Bytes::from_static(b"c")).expect("works");
    log.sync().expect("works");

    let (log, _) = open(&disk).expect("sound");
    assert_eq!((all(&log), log.purged()), (records(21..23), Some((20, Bytes::from_static(b"id of 20")))));
    assert_eq!(log.committed(), Some(Bytes::from_static(b"c")));
    log.read(20..22, 100).expect_err("purged");
}

#[test]
fn purge_deletes_segments() {
    let disk = MemoryDisk::new(1);
    let (log, _) = open(&disk).expect("new");
    append_synced(&log, 0..60);
    let before = segments(&disk).len();

    log.purge_to(57, Bytes::new()).expect("works");
    log.sync().expect("works");

    let after = segments(&disk).len();
    assert!(before > 5 && after <= 2, "{before} then {after}");
    assert_eq!(all(&open(&disk).expect("sound").0), records(58..60));
}

#[test]
fn full_disk_delays_writes_without_loss() {
    let disk = MemoryDisk::new(5);
    let config = Config { pending_bytes: 2000, ..common::small() };
    let (log, _) = common::open_with(&disk, config).expect("new");
    log.append(records(0..3)).expect("room");
    log.sync().expect("works");

    for free_bytes in (0..1500).step_by(7) {
        let disk = disk.fork();
        let (log, _) = common::open_with(&disk, config).expect("sound");
        let used: usize = disk.list().expect("live").iter().map(|name| disk.content(name).expect("there").len()).sum();
        disk.set_faults(Faults { capacity: Some((used + free_bytes) as u64), ..Faults::default() });

        let mut next = 3;
        let refused = loop {
            match log.append(vec![record(next)]) {
                Ok(_) => next += 1,
                Err(error) => break error,
            }
            let _ = log.sync();
        };

        assert!(matches!(refused, AppendError::Full { .. }), "{refused}");
        assert!(log.is_full());
        assert_eq!(log.sync(), Err(SyncError::Full));
        assert_eq!(all(&log), records(0..next), "reads still work");

        // A crash now keeps what was acknowledged.
        let dead = disk.fork();
        dead.power_cut();
        let found = all(&common::open_with(&dead.restart(), config).expect("sound").0);
        assert!(found.len() >= 3 && found == records(0..found.len() as u64));

        // With free space again, the log continues.
        disk.set_faults(Faults::default());
        log.sync().expect("space is available again");
        assert!(!log.is_full());
        log.append(vec![record(next)]).expect("space is available again");
        log.sync().expect("works");
        assert_eq!(all(&open(&disk).expect("sound").0), records(0..next + 1));
    }
}

#[test]
fn failed_sync_blocks_writes_until_reopened() {
    let disk = MemoryDisk::new(5);
    let (log, _) = open(&disk).expect("new");
    log.append(records(0..3)).expect("room");
    log.sync().expect("works");

    log.append(vec![record(3)]).expect("room");
    disk.set_faults(Faults { fail_sync: true, ..Faults::default() });
    assert!(matches!(log.sync(), Err(SyncError::Failed(_))));

    disk.set_faults(Faults::default());
    assert!(matches!(log.sync(), Err(SyncError::Failed(_))), "a later success would prove nothing");
    assert!(matches!(log.append(vec![record(4)]), Err(AppendError::Failed(_))));
    assert_eq!(all(&log), records(0..4), "reads still work");

    let (log, _) = open(&disk).expect("sound");
    assert_eq!(all(&log), records(0..4));

    disk.power_cut();
    assert_eq!(all(&open(&disk.restart()).expect("sound").0), records(0..4), "opening made the tail durable");
}

#[test]
fn ciphertext_never_repeats() {
    // The same payloads at the same positions never produce the same ciphertext, across restarts and truncations.
    let disk = MemoryDisk::new(5);
    let mut seen = std::collections::BTreeSet::new();
    for round in 0..5 {
        let log = open(&disk).expect("sound").0;
        log.truncate_after(None).expect("works");
        log.append((0..4).map(|index| Record { index, payload: Bytes::from_static(&[0; 64]) }).collect())
            .expect("room");
        log.sync().expect("works");

        let content = disk.content(&common::last_segment(&disk)).expect("there");
        let starts: Vec<_> = (0..content.len() - 112).filter(|at| &content[*at..*at + 4] == b"mWf\xA5").collect();
        assert!(starts.len() >= 4, "round {round}: {starts:?}");
        for at in starts {
            assert!(seen.insert(content[at + 48..at + 112].to_vec()), "round {round} at {at}");
        }
    }
}

#[test]
fn committer_batches_waiters_into_few_syncs() {
    let disk = MemoryDisk::new(5);
    let (log, _) = common::open_with(&disk, Config::default()).expect("new");

    let syncs = Arc::new(std::sync::atomic::AtomicUsize::new(0));
    let (go, gate) = std::sync::mpsc::sync_channel::<()>(0);
    let counter = syncs.clone();
    let gate = std::sync::Mutex::new(gate);
    let hook = move |what: &'static str| {
        if what == "sync" && counter.fetch_add(1, std::sync::atomic::Ordering::SeqCst) == 0 {
            gate.lock().expect("whole").recv().expect("the test is still running");
        }
    };
    disk.set_faults(Faults { hook: Some(Arc::new(hook)), ..Faults::default() });

    let committer = Committer::start(log.clone()).expect("the commit thread starts");
    let (sender, receiver) = std::sync::mpsc::channel();
    for index in 0..50 {
        let position = log.append(vec![Record { index, payload: Bytes::from_static(b"x") }]).expect("room");
        let sender = sender.clone();
        committer.when_durable(position, Box::new(move |result| sender.send(result).expect("the test waits")));
    }

    go.send(()).expect("the first sync waits for this");
    for _ in 0..50 {
        receiver.recv().expect("the callback runs").expect("durable");
    }
    let total = syncs.load(std::sync::atomic::Ordering::SeqCst);
    assert!((1..=2).contains(&total), "{total} syncs for 50 records, of which the first may have taken any");

    let position = log.set_vote(Bytes::from_static(b"v")).expect("works");
    committer.wait(position).expect("durable");

    disk.set_faults(Faults { fail_sync: true, ..Faults::default() });
    let position = log.set_vote(Bytes::from_static(b"w")).expect("works");
    assert!(matches!(committer.wait(position), Err(SyncError::Failed(_))));
}

#[test]
fn committer_waits_for_free_space() {
    let disk = MemoryDisk::new(5);
    let log = Log::open(Arc::new(disk.clone()), common::keys(), salts(1), Config::default()).expect("new").0;
    let committer = Committer::start(log.clone()).expect("the commit thread starts");

    let (full, seen) = std::sync::mpsc::sync_channel(1);
    let hook = move |what: &'static str| {
        if what == "write" {
            let _ = full.try_send(());
        }
    };
    disk.set_faults(Faults { capacity: Some(10), hook: Some(Arc::new(hook)), ..Faults::default() });

    let position = log.append(vec![record(0)]).expect("the record is buffered in memory");
    let (sender, receiver) = std::sync::mpsc::channel();
    committer.when_durable(position, Box::new(move |result| drop(sender.send(result))));

    seen.recv().expect("a write was tried");
    assert!(receiver.try_recv().is_err(), "no callback runs while the disk is full");

    disk.set_faults(Faults::default());
    receiver.recv().expect("the callback runs").expect("durable");
}

#[test]
fn full_disk_writes_votes_from_reserve_and_detects_free_space() {
    const RESERVE: u64 = 1 << 20;
    let disk = MemoryDisk::new(1);
    let config = Config { reserve_bytes: RESERVE, ..Config::default() };
    let (log, _) = common::open_with(&disk, config).expect("an empty disk");
    log.append(vec![record(0)]).expect("first");
    log.sync().expect("room");
    assert!(!log.is_full());

    disk.set_faults(Faults { capacity: Some(disk.used()), ..Faults::default() });
    log.set_vote("one".into()).expect("a vote");
    log.sync().expect("there is space for a vote");
    assert!(log.is_full() && !log.is_exhausted(), "new appends are rejected");

    let large = Record { index: 1, payload: vec![0; RESERVE as usize / 2].into() };
    log.append(vec![large]).expect("the append is buffered");
    log.sync().expect("the append was accepted before the disk was known to be full");
    assert!(log.is_exhausted(), "the remaining space is reserved for votes");

    // A process that starts on the full disk can vote too.
    disk.kill();
    let disk = disk.restart();
    let (log, _) = common::open_with(&disk, config).expect("opening the log needs no writes");
    log.set_vote("two".into()).expect("a vote");
    log.sync().expect("there is space for a vote");
    assert!(log.is_full());

    disk.set_faults(Faults::default());
    log.sync().expect("room");
    assert!(!log.is_full() && !log.is_exhausted(), "the free space is noticed");
}

#[test]
fn start_of_newest_limits_by_count_and_bytes() {
    let disk = MemoryDisk::new(1);
    let (log, _) = open(&disk).expect("an empty disk");
    log.append((0..10).map(|index| Record { index, payload: vec![0; 100].into() }).collect()).expect("follows");
    let cases = [((100, 1000), 0), ((100, 999), 1), ((3, 1000), 7), ((0, 1000), 10), ((100, 99), 10)];
    for ((records, bytes), first) in cases {
        assert_eq!(log.start_of_newest(records, bytes), first, "{records} records, {bytes} bytes");
    }
}
