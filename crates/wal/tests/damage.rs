//! Tests that after any truncation or bit flip, either the acknowledged records are intact or opening fails.

mod common;

use std::sync::Arc;

use common::{all, append_synced, keys, last_segment, open, open_with, record, records, salts, segments, small};
use wal::{
    Config, CutTail, Disk, Faults, Key, KeyId, KeyRing, Log, MemoryDisk, OpenError, ReadError, Record, Recovery,
};

/// Builds one segment with eight records, each synced separately.
fn eight_synced() -> MemoryDisk {
    let disk = MemoryDisk::new(1);
    let (log, _) = open_with(&disk, Config::default()).expect("new");
    append_synced(&log, 0..8);
    disk
}

/// Opens a damaged disk and returns the remaining records, which must be a prefix of those written.
fn surviving(disk: &MemoryDisk) -> Result<Vec<Record>, OpenError> {
    let (log, _) = open(disk)?;
    let found = all(&log);
    assert_eq!(found, records(0..found.len() as u64), "the remaining records are a prefix");

    // The remaining log accepts appends and survives another restart.
    let next = log.range().end;
    log.append(vec![record(next)]).expect("room");
    log.sync().expect("works");

    let (again, report) = open(disk).expect("intact after recovery");
    assert_eq!(all(&again).len(), found.len() + 1);
    assert_eq!(report.tail, None, "the old tail stays discarded");
    Ok(found)
}

fn is_damage(result: &Result<Vec<Record>, OpenError>) -> bool {
    matches!(result, Err(OpenError::Damaged(_)))
}

#[test]
fn rejects_acknowledged_record_corrupted_at_any_byte() {
    let disk = eight_synced();
    let file = last_segment(&disk);
    let length = disk.content(&file).expect("there").len();

    for at in 0..length {
        let cut = disk.fork();
        cut.overwrite(&file, disk.content(&file).expect("there")[..at].to_vec());
        assert!(is_damage(&surviving(&cut)), "cut at {at}");

        let flipped = disk.fork();
        flipped.flip(&file, at, (at % 8) as u8);
        assert!(is_damage(&surviving(&flipped)), "flipped at {at}");
    }
}

#[test]
fn without_mark_only_last_synced_record_looks_like_tail() {
    let disk = eight_synced();
    disk.remove("log.mark").expect("there");
    let file = last_segment(&disk);
    let content = disk.content(&file).expect("there");
    let last = content.len() - (64 + record(7).payload.len());

    for at in 0..content.len() {
        let flipped = disk.fork();
        flipped.flip(&file, at, (at % 8) as u8);
        match surviving(&flipped) {
            Ok(found) => assert!(at >= last && found.len() == 7, "flipped at {at}: {} left", found.len()),
            Err(error) => assert!(at < last, "flipped at {at}: {error}"),
        }
    }
}

#[test]
fn discards_and_reports_unsynced_tail_at_any_byte() {
    let disk = eight_synced();
    let file = last_segment(&disk);
    let synced = disk.content(&file).expect("there").len();

    // Three more records reach the file, but their sync fails, so they were never acknowledged.
    let (log, _) = open_with(&disk, Config::default()).expect("sound");
    log.append(vec![record(8)]).expect("room");
    log.sync().expect("works");
    let file2 = last_segment(&disk);
    assert_ne!(file, file2, "a restart starts a new segment");
    let acknowledged = disk.content(&file2).expect("there").len();

    log.append(records(9..12)).expect("room");
    disk.set_faults(Faults { fail_sync: true, ..Faults::default() });
    log.sync().expect_err("the sync fails");
    disk.set_faults(Faults::default());
    let content = disk.content(&file2).expect("there");
    assert!(content.len() > acknowledged && synced > 0);

    for at in 0..content.len() {
        for flip in [false, true] {
            let outcome = disk.fork();
            if flip {
                outcome.flip(&file2, at, (at % 8) as u8);
            } else {
                outcome.overwrite(&file2, content[..at].to_vec());
            }
            match surviving(&outcome) {
                Ok(found) => assert!(at >= acknowledged && (9..12).contains(&found.len()), "at {at}, flip {flip}"),
                Err(OpenError::Damaged(_)) => assert!(at < acknowledged, "at {at}, flip {flip}"),
                Err(error) => panic!("at {at}: {error}"),
            }
        }
    }
}

#[test]
fn corrupted_closed_segment_names_file_offset_and_index() {
    let disk = MemoryDisk::new(3);
    let (log, _) = open(&disk).expect("new");
    append_synced(&log, 0..40);
    let names = segments(&disk);
    assert!(names.len() > 3, "{names:?}");

    let size = disk.content(&names[1]).expect("there").len();
    for at in 0..size {
        let outcome = disk.fork();
        outcome.flip(&names[1], at, (at % 8) as u8);
        assert!(is_damage(&surviving(&outcome)), "flipped at {at}");
    }

    let outcome = disk.fork();
    outcome.flip(&names[1], size - 20, 0);
    let text = surviving(&outcome).expect_err("refused").to_string();
    for part in [names[1].as_str(), "at byte", "log index"] {
        assert!(text.contains(part), "{part:?} in {text}");
    }
}

#[test]
fn rejects_missing_segment() {
    let disk = MemoryDisk::new(3);
    let (log, _) = open(&disk).expect("new");
    append_synced(&log, 0..40);
    let names = segments(&disk);

    for name in &names {
        let outcome = disk.fork();
        outcome.remove(name).expect("there");
        assert!(is_damage(&surviving(&outcome)), "segment {name} is missing");
    }

    let empty = disk.fork();
    names.iter().for_each(|name| empty.remove(name).expect("there"));
    assert!(is_damage(&surviving(&empty)), "all segments are missing");
}

#[test]
fn mark_detects_disk_that_ignores_syncs() {
    let disk = eight_synced();
    let (log, _) = open_with(&disk, Config::default()).expect("sound");
    log.append(vec![record(8)]).expect("room");
    log.sync().expect("works");

    disk.set_faults(Faults { lie_about_sync: true, ..Faults::default() });
    log.append(records(9..12)).expect("room");
    log.sync().expect("the disk claims success");

    let mark = disk.content("log.mark").expect("there");
    let file = last_segment(&disk);

    let mut refused = 0;
    for seed in 0..40 {
        let outcome = disk.fork_with(seed);
        outcome.power_cut();
        let outcome = outcome.restart();
        outcome.set_faults(Faults::default());

        let marked = outcome.content("log.mark").expect("there") == mark;
        let whole = outcome.content(&file) == disk.content(&file);
        let result = surviving(&outcome);
        assert!(is_damage(&result) || whole || !marked, "seed {seed}: a known loss went undetected: {result:?}");
        assert!(!is_damage(&result) || !whole, "seed {seed}: reported as damaged although nothing was lost");
        refused += u32::from(is_damage(&result));
    }
    assert!(refused > 0, "some outcomes lose records that the mark covers");
}

#[test]
fn distinguishes_wrong_keys_versions_and_files() {
    let disk = eight_synced();
    let file = last_segment(&disk);
    let try_with = |disk: &MemoryDisk, ring: KeyRing| {
        Log::open(Arc::new(disk.clone()), ring, salts(9), small()).expect_err("refused")
    };

    let error = try_with(&disk, KeyRing::new(KeyId(8), Key::new([42; 32])));
    assert!(matches!(&error, OpenError::UnknownKey { key: KeyId(7), .. }), "{error}");

    let error = try_with(&disk, KeyRing::new(KeyId(7), Key::new([43; 32])));
    assert!(matches!(&error, OpenError::WrongKey { key: KeyId(7), .. }), "{error}");

    let stray = disk.fork();
    stray.overwrite("notes.txt", vec![]);
    let error = try_with(&stray, keys());
    assert!(matches!(&error, OpenError::UnknownFile { file } if file == "notes.txt"), "{error}");

    let newer = disk.fork();
    let mut content = disk.content(&file).expect("there");
    content[8] = 2;
    let crc = crc32c::crc32c(&content[..60]).to_le_bytes();
    content[60..64].copy_from_slice(&crc);
    newer.overwrite(&file, content);
    let error = try_with(&newer, keys());
    assert!(matches!(&error, OpenError::UnknownVersion { found: 2, .. }), "{error}");

    // A key ring with the old key reads the log and encrypts new data with the new key.
    let ring = KeyRing::new(KeyId(8), Key::new([1; 32])).with_old(KeyId(7), Key::new([42; 32]));
    let (log, _) = Log::open(Arc::new(disk.clone()), ring.clone(), salts(9), small()).expect("both keys");
    assert_eq!(all(&log), records(0..8));

    log.append(vec![record(8)]).expect("room");
    log.sync().expect("works");
    let (log, _) = Log::open(Arc::new(disk.clone()), ring, salts(10), small()).expect("both keys");
    assert_eq!(all(&log), records(0..9));
    assert!(!format!("{:?}", keys()).contains("42"), "no secret in Debug");
}

#[test]
fn rejects_moved_record() {
    let disk = eight_synced();
    let file = last_segment(&disk);
    let mut content = disk.content(&file).expect("there");
    let size = 64 + record(7).payload.len();
    let end = content.len();

    // Duplicate the last record: its checksums are valid, but its position is not.
    let copy = content[end - size..].to_vec();
    content.extend_from_slice(&copy);
    disk.overwrite(&file, content);
    assert_eq!(surviving(&disk).expect("the copy is a tail").len(), 8);
}

#[test]
fn reports_where_the_tail_was_cut() {
    let disk = eight_synced();
    let file = last_segment(&disk);
    let content = disk.content(&file).expect("there");
    disk.overwrite(&file, [content.as_slice(), b"torn"].concat());

    let (_, report) = open(&disk).expect("a tail is not damage");
    let tail = CutTail { file, offset: content.len() as u64, bytes: 4 };
    assert_eq!(report, Recovery { segments: 1, tail: Some(tail) });
}

#[test]
fn opening_removes_only_its_own_leftovers_and_only_from_a_sound_log() {
    let leftovers = ["log-0000000000000002.seg.tmp", "snapshot-0000000000000001.snap.tmp", "reserve.tmp"];

    for (is_damaged, expected) in [(false, [false, true, true]), (true, [true, true, true])] {
        let disk = eight_synced();
        for name in leftovers {
            disk.overwrite(name, vec![0; 10]);
        }
        if is_damaged {
            disk.flip(&last_segment(&disk), 300, 0);
        }

        assert_eq!(open(&disk).is_err(), is_damaged);
        assert_eq!(leftovers.map(|name| disk.content(name).is_some()), expected);
    }
}

#[test]
fn read_detects_corruption_that_occurs_after_opening() {
    let disk = eight_synced();
    let (log, _) = open_with(&disk, Config { cache_bytes: 0, ..Config::default() }).expect("sound");
    let file = last_segment(&disk);
    let length = disk.content(&file).expect("there").len();

    disk.flip(&file, length - 20, 0);

    assert_eq!(log.read(0..7, usize::MAX).expect("intact"), records(0..7));
    let error = log.read(7..8, usize::MAX).expect_err("corrupted");
    assert!(matches!(&error, ReadError::Damaged(damage) if damage.index == Some(7)), "{error}");
}
