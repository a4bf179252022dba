//! Tests that the zeros which are written ahead neither hide damage nor look like it.

mod common;

use common::{all, append_synced, last_segment, open, open_with, record, records};
use wal::{Config, Disk, Faults, MemoryDisk, OpenError, Record};

const PREWRITE_BYTES: usize = 4096;

fn prewriting() -> Config {
    Config { segment_bytes: 10_000, prewrite_bytes: PREWRITE_BYTES, ..Config::default() }
}

fn segment_length(disk: &MemoryDisk) -> usize {
    disk.content(&last_segment(disk)).expect("there").len()
}

#[test]
fn small_syncs_rarely_extend_the_file_and_large_ones_add_no_zeros() {
    let disk = MemoryDisk::new(1);
    let (log, _) = open_with(&disk, Config { segment_bytes: 1 << 20, ..prewriting() }).expect("new");

    let mut lengths = Vec::new();
    for index in 0..100 {
        append_synced(&log, index..index + 1);
        lengths.push(segment_length(&disk));
    }
    lengths.dedup();
    assert_eq!(lengths.len(), 4, "the first write, and three times the zeros: {lengths:?}");

    log.append(vec![Record { index: 100, payload: vec![1; PREWRITE_BYTES].into() }]).expect("room");
    log.sync().expect("works");
    assert!(!disk.content(&last_segment(&disk)).expect("there").ends_with(&[0; 16]));
}

#[test]
fn zeros_at_the_end_are_no_torn_tail() {
    let disk = MemoryDisk::new(1);
    append_synced(&open_with(&disk, prewriting()).expect("new").0, 0..8);
    assert!(segment_length(&disk) > PREWRITE_BYTES);

    let (log, report) = open(&disk).expect("intact");
    assert_eq!(report.tail, None);
    assert_eq!(all(&log), records(0..8));
}

#[test]
fn zeros_in_place_of_acknowledged_records_are_damage() {
    let disk = MemoryDisk::new(1);
    append_synced(&open_with(&disk, prewriting()).expect("new").0, 0..8);
    let file = last_segment(&disk);
    let content = disk.content(&file).expect("there");

    for at in 0..=content.iter().rposition(|byte| *byte != 0).expect("not empty") {
        let mut zeroed = content.clone();
        zeroed[at..].fill(0);

        let damaged = disk.fork();
        damaged.overwrite(&file, zeroed);
        assert!(matches!(open(&damaged), Err(OpenError::Damaged(_))), "zeros from {at}");
    }
}

#[test]
fn a_power_cut_at_any_step_keeps_the_acknowledged_records() {
    for seed in 0..600 {
        let disk = MemoryDisk::new(seed);
        let (log, _) = open_with(&disk, prewriting()).expect("new");
        disk.set_faults(Faults { power_cut_after: Some(seed), ..Faults::default() });

        let mut acknowledged = 0;
        while log.append(vec![record(acknowledged)]).is_ok() && log.sync().is_ok() {
            acknowledged += 1;
        }

        let (log, _) = open(&disk.restart()).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        let found = all(&log);
        assert!(found == records(0..acknowledged) || found == records(0..acknowledged + 1), "seed {seed}");
    }
}

#[test]
fn a_record_that_fits_is_synced_even_if_the_zeros_do_not() {
    let disk = MemoryDisk::new(1);
    let (log, _) = open_with(&disk, prewriting()).expect("new");
    append_synced(&log, 0..1);

    disk.set_faults(Faults { capacity: Some(disk.used() + 1000), ..Faults::default() });
    append_synced(&log, 1..5);
    assert!(disk.length(&last_segment(&disk)).expect("there") < PREWRITE_BYTES as u64);
    assert_eq!(all(&open(&disk).expect("intact").0), records(0..5));
}
