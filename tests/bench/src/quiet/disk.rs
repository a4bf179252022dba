//! Counts the syncs and the writes of a node's own ext4 file system.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};
use testkit::host::packages::RequiredTool;

use crate::output_of;

pub(crate) const NEEDED: &[RequiredTool] =
    &[RequiredTool { program: "perf", package: "linux-perf", reason: "counts disk syncs" }];

/// The tracepoint of `fsync` and `fdatasync`.
const SYNC_EVENT: &str = "ext4:ext4_sync_file_enter";

/// Bits of the minor number in the kernel's device numbers.
const MINOR_BITS: u32 = 20;

/// Columns of a block device's `stat` file; see the kernel's `Documentation/block/stat.rst`.
const SECTORS_WRITTEN: usize = 6;
const FLUSHES: usize = 15;
const SECTOR_BYTES: u64 = 512;

/// The writes of all of a node's processes, containerd included.
pub(super) struct DiskUsage {
    /// Calls of `fsync` and `fdatasync`.
    pub(super) syncs: u64,
    /// Cache flushes of the device. Each commit of the file system's journal causes two.
    pub(super) flushes: u64,
    /// Bytes that reached the device, including the journal.
    pub(super) bytes: u64,
}

/// The number of a block device.
struct Device {
    major: u32,
    minor: u32,
}

impl Device {
    fn of(dir: &Path) -> Result<Self> {
        let number =
            output_of(Command::new("findmnt").args(["--noheadings", "--output=MAJ:MIN", "--target"]).arg(dir))?;
        let (major, minor) = number.trim().split_once(':').context("findmnt reports no device")?;

        Ok(Self { major: major.parse()?, minor: minor.parse()? })
    }

    fn stat(&self) -> PathBuf {
        format!("/sys/dev/block/{}:{}/stat", self.major, self.minor).into()
    }
}

/// Returns the bytes that have reached the device that holds `dir`.
pub(crate) fn bytes_written(dir: &Path) -> Result<u64> {
    Ok(column(&Device::of(dir)?.stat(), SECTORS_WRITTEN)? * SECTOR_BYTES)
}

/// A running measurement of one file system.
pub(super) struct DiskMeter {
    stat: PathBuf,
    sectors_before: u64,
    flushes_before: u64,
    /// Counts until its standard input is closed.
    perf: Child,
}

impl DiskMeter {
    /// Starts measuring the file system that holds `dir`.
    pub(super) fn start(dir: &Path) -> Result<Self> {
        let device = Device::of(dir)?;
        let number = device.major << MINOR_BITS | device.minor;
        let stat = device.stat();

        let perf = Command::new("perf")
            .args(["stat", "--all-cpus", "--field-separator=,", "--event", SYNC_EVENT])
            .args(["--filter", &format!("dev == {number}"), "cat"])
            .stdin(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .context("cannot run perf")?;

        Ok(Self {
            sectors_before: column(&stat, SECTORS_WRITTEN)?,
            flushes_before: column(&stat, FLUSHES)?,
            stat,
            perf,
        })
    }

    /// Returns the usage since the start.
    pub(super) fn finish(self) -> Result<DiskUsage> {
        let report = String::from_utf8(self.perf.wait_with_output()?.stderr)?;
        let line = report.lines().find(|line| line.contains(SYNC_EVENT));
        let syncs = line.and_then(|line| line.split(',').next()?.parse().ok());

        Ok(DiskUsage {
            syncs: syncs.with_context(|| format!("perf did not count syncs: {report}"))?,
            flushes: column(&self.stat, FLUSHES)? - self.flushes_before,
            bytes: (column(&self.stat, SECTORS_WRITTEN)? - self.sectors_before) * SECTOR_BYTES,
        })
    }
}

fn column(stat: &Path, index: usize) -> Result<u64> {
    let text = std::fs::read_to_string(stat).with_context(|| format!("cannot read {}", stat.display()))?;
    let value = text.split_whitespace().nth(index).with_context(|| format!("{} is too short", stat.display()))?;

    Ok(value.parse()?)
}
