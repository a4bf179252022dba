//! Helpers shared by the log's tests.
#![allow(dead_code, unreachable_pub, missing_docs)] // Each test uses only some of the helpers.

use std::sync::Arc;

use wal::{Config, Disk, Key, KeyId, KeyRing, Log, MemoryDisk, OpenError, Record, Recovery, Salts};

pub fn keys() -> KeyRing {
    KeyRing::new(KeyId(7), Key::new([42; 32]))
}

/// Returns salts that differ for each call and each seed.
pub fn salts(seed: u64) -> Salts {
    let mut calls = 0;
    Box::new(move || {
        calls += 1;
        let mut salt = [0; 32];
        salt[..8].copy_from_slice(&seed.to_le_bytes());
        salt[8..12].copy_from_slice(&u32::to_le_bytes(calls));
        Some(salt)
    })
}

/// Returns a configuration with small segments and a small cache, to exercise rotation and disk reads.
pub fn small() -> Config {
    Config { segment_bytes: 700, cache_bytes: 100, pending_bytes: 1 << 20, ..Config::default() }
}

pub fn open_with(disk: &MemoryDisk, config: Config) -> Result<(Arc<Log>, Recovery), OpenError> {
    Log::open(Arc::new(disk.clone()), keys(), salts(disk.changes()), config)
}

pub fn open(disk: &MemoryDisk) -> Result<(Arc<Log>, Recovery), OpenError> {
    open_with(disk, small())
}

pub fn record(index: u64) -> Record {
    Record { index, payload: format!("record {index} {}", "x".repeat(index as usize % 40)).into() }
}

pub fn records(range: std::ops::Range<u64>) -> Vec<Record> {
    range.map(record).collect()
}

/// Reads all records of the log.
pub fn all(log: &Log) -> Vec<Record> {
    let mut found = Vec::new();
    let mut range = log.range();
    while !range.is_empty() {
        let some = log.read(range.clone(), 200).expect("readable");
        assert!(!some.is_empty(), "a record in {range:?} exists");
        range.start += some.len() as u64;
        found.extend(some);
    }
    found
}

/// Appends records and syncs each one separately.
pub fn append_synced(log: &Log, range: std::ops::Range<u64>) {
    for index in range {
        log.append(vec![record(index)]).expect("room");
        log.sync().expect("works");
    }
}

/// Returns the file names of the segments, oldest first.
pub fn segments(disk: &MemoryDisk) -> Vec<String> {
    let mut names = disk.list().expect("live");
    names.retain(|name| name.ends_with(".seg"));
    names.sort();
    names
}

/// Returns the file name of the newest segment.
pub fn last_segment(disk: &MemoryDisk) -> String {
    segments(disk).pop().expect("there is a segment")
}
