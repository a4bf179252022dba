//! Measures the log's throughput on a real directory: `cargo run --release -p wal --example wal_bench -- [directory]`.
//! It appends and syncs 512-byte records in batches. CPU time is this process's user and system time.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use wal::{Config, FileDisk, Key, KeyId, KeyRing, Log, MemoryDisk, Record, system_salts};

const RECORD: usize = 512;

fn cpu_seconds() -> f64 {
    let usage = nix::sys::resource::getrusage(nix::sys::resource::UsageWho::RUSAGE_SELF).expect("getrusage succeeds");
    let seconds = |time: nix::sys::time::TimeVal| time.tv_sec() as f64 + time.tv_usec() as f64 / 1e6;
    seconds(usage.user_time()) + seconds(usage.system_time())
}

fn run(name: &str, disk: Arc<dyn wal::Disk>, total: u64, batch: u64) {
    let keys = KeyRing::new(KeyId(1), Key::new([7; 32]));
    let (log, _) = Log::open(disk, keys, system_salts(), Config::default()).expect("opens");
    let payload = bytes::Bytes::from(vec![b'x'; RECORD]);
    let first = log.range().end;

    let start = Instant::now();
    let cpu_at_start = cpu_seconds();
    for done in (0..total).step_by(batch as usize) {
        let records = (done..done + batch).map(|i| Record { index: first + i, payload: payload.clone() }).collect();
        log.append(records).expect("room");
        log.sync().expect("works");
        if done % 65_536 == 0 && done > 0 {
            log.purge_to(first + done - 1, bytes::Bytes::new()).expect("works");
        }
    }

    let rate = total as f64 / start.elapsed().as_secs_f64();
    let cpu_micros = (cpu_seconds() - cpu_at_start) * 1e6 / total as f64;
    println!("{name:<22} batch {batch:>4}  {rate:>9.0} records/s  {cpu_micros:>7.2} us CPU each");
}

fn main() {
    let chosen = std::env::args().nth(1).map(PathBuf::from);
    let directory = chosen.unwrap_or_else(|| std::env::temp_dir().join(format!("wal-bench-{}", std::process::id())));

    for (total, batch) in [(4_000, 1), (256_000, 64), (1_024_000, 1024)] {
        let disk = Arc::new(FileDisk::open(&directory).expect("cannot open the benchmark directory"));
        run("file, encrypted, fsync", disk, total, batch);
        std::fs::remove_dir_all(&directory).expect("cannot remove the benchmark directory");
    }

    run("encryption only", Arc::new(Sink(MemoryDisk::new(1))), 1_024_000, 64);
}

/// A disk that discards segment writes, to measure only the log's own work.
#[derive(Debug)]
struct Sink(MemoryDisk);

impl wal::Disk for Sink {
    fn create(&self, name: &str) -> Result<(), wal::DiskError> {
        self.0.create(name)
    }

    fn length(&self, name: &str) -> Result<u64, wal::DiskError> {
        self.0.length(name)
    }

    fn write_at(&self, name: &str, _: u64, _: &[u8]) -> Result<(), wal::DiskError> {
        self.0.length(name).map(drop)
    }

    fn read_at(&self, name: &str, offset: u64, buffer: &mut [u8]) -> Result<usize, wal::DiskError> {
        self.0.read_at(name, offset, buffer)
    }

    fn open(&self, name: &str) -> Result<Arc<dyn wal::OpenFile>, wal::DiskError> {
        self.0.open(name)
    }

    fn reserve(&self, bytes: u64) -> Result<u64, wal::DiskError> {
        self.0.reserve(bytes)
    }

    fn sync(&self, _: &str) -> Result<(), wal::DiskError> {
        Ok(())
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), wal::DiskError> {
        self.0.rename(from, to)
    }

    fn remove(&self, name: &str) -> Result<(), wal::DiskError> {
        self.0.remove(name)
    }

    fn list(&self) -> Result<Vec<String>, wal::DiskError> {
        self.0.list()
    }

    fn sync_directory(&self) -> Result<(), wal::DiskError> {
        self.0.sync_directory()
    }
}
