//! Checks the file systems that hold this node's data, Raft log and images.

mod probe;
mod stalls;

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::sys::statvfs::{FsFlags, statvfs};
use node_base::handles::problems::Problem;
use node_base::handles::{LocalNode, Store};
use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;

use self::stalls::{Operation, Stalls, Wait};
use super::{PROBE_TIMEOUT, host};

pub(crate) const CHECK: &str = "disk space";

/// Space is low below both this share, in percent, and this size. A small share of a large disk is plenty.
const LOW_PERCENT: u64 = 10;
const LOW_BYTES: u64 = 5 << 30;

/// A disk counts as full below both this share and this size, or below this share of its inodes.
const FULL_PERCENT: u64 = 3;
const FULL_BYTES: u64 = 1 << 30;

/// The state of one file system.
#[derive(Clone, Copy, Debug)]
pub(super) struct Usage {
    pub(super) free_bytes: u64,
    pub(super) free_percent: u64,
    pub(super) free_inodes_percent: u64,
    pub(super) is_read_only: bool,
}

/// Checks the disks without writing to them.
#[derive(Debug, Default)]
pub(crate) struct DiskChecker {
    /// A measurement that has not returned. A hung disk must not collect one blocked thread per round.
    pending: Option<JoinHandle<Measurement>>,
    /// The directory that the measurement is at.
    current_directory: watch::Sender<PathBuf>,
    finished_measurements: u64,
    /// The result of the last measurement that returned.
    space: Vec<Problem>,
    stalls: Stalls,
    /// Whether a measurement has explained the Node's DiskPressure, which can outlast its cause.
    is_pressure_explained: bool,
}

#[derive(Debug, Default)]
struct Measurement {
    space: Vec<Problem>,
    waits: Vec<Wait>,
}

impl DiskChecker {
    /// Runs one round, and returns the problems of free space and of a hung disk.
    pub(super) async fn check(
        &mut self,
        node: &LocalNode,
        store: &Store,
        kubelet: Option<&host::KubeletHandles>,
    ) -> Vec<Problem> {
        let raft_sync = store.raft.sync_step().map(|step| Wait {
            directory: node.config.log_dir.as_ref().unwrap_or(&node.config.data_dir).clone(),
            operation: Operation::RaftSync(step),
        });

        let mut waits = self.measure(node, kubelet).await;
        waits.extend(raft_sync);
        self.stalls.update(waits);

        // The eviction thresholds are configurable, so the kubelet can evict pods before the measurement warns.
        let mut problems = self.space.clone();
        let pressure = kubelet.and_then(host::disk_pressure);
        self.is_pressure_explained = !problems.is_empty() || (self.is_pressure_explained && pressure.is_some());
        if !self.is_pressure_explained {
            problems.extend(pressure);
        }

        problems.extend(self.stalls.hung().map(|directory| hung(&node.name, directory)));
        problems
    }

    pub(super) fn blocks_raft(&self) -> bool {
        self.stalls.blocks_raft()
    }

    pub(super) fn is_hung(&self) -> bool {
        self.stalls.hung().is_some()
    }

    /// Starts a measurement unless one is still running, and waits briefly for it. Updates the free space, and returns
    /// the unfinished disk operations. A measurement that does not return in time counts as one.
    async fn measure(&mut self, node: &LocalNode, kubelet: Option<&host::KubeletHandles>) -> Vec<Wait> {
        let pending = self.pending.get_or_insert_with(|| {
            let mut directories = vec![node.config.data_dir.clone()];
            directories.extend(node.config.log_dir.clone());
            directories.extend(kubelet.and_then(|kubelet| kubelet.images_dir.get()?.clone()));

            let name = node.name.clone();
            let current_directory = self.current_directory.clone();
            spawn_blocking(move || measure(&name, &directories, &current_directory))
        });

        let Ok(measured) = timeout(PROBE_TIMEOUT, pending).await else {
            let directory = self.current_directory.borrow().clone();
            return vec![Wait { directory, operation: Operation::Probe(self.finished_measurements) }];
        };

        let measurement = measured.unwrap_or_default();
        self.pending = None;
        self.finished_measurements += 1;
        self.space = measurement.space;
        measurement.waits
    }
}

/// Measures the file system of each directory once. Blocks. `current_directory` tells the caller which one, in case the
/// measurement hangs.
fn measure(node: &str, directories: &[PathBuf], current_directory: &watch::Sender<PathBuf>) -> Measurement {
    let mut devices = BTreeSet::new();
    let mut measurement = Measurement::default();

    for directory in directories {
        current_directory.send_replace(directory.clone());

        // containerd's directory is not visible if Mesh runs in another mount namespace.
        let (Ok(metadata), Ok(disk)) = (directory.metadata(), statvfs(directory)) else { continue };
        if !devices.insert(metadata.dev()) {
            continue;
        }

        // Btrfs reports no inodes at all.
        let percent = |free: u64, total: u64| free.saturating_mul(100).checked_div(total).unwrap_or(100);
        let usage = Usage {
            free_bytes: disk.blocks_available().saturating_mul(disk.fragment_size()),
            free_percent: percent(disk.blocks_available(), disk.blocks()),
            free_inodes_percent: percent(disk.files_available(), disk.files()),
            is_read_only: disk.flags().contains(FsFlags::ST_RDONLY),
        };
        measurement.space.extend(evaluate(node, directory, usage));

        if let Some(completed) = probe::run(directory, metadata.dev()) {
            measurement.waits.push(Wait { directory: directory.clone(), operation: Operation::DeviceWrite(completed) });
        }
    }
    measurement
}

fn hung(node: &str, directory: &Path) -> Problem {
    let message = format!("the disk of {} does not respond, so {node} gets no new pods", directory.display());
    Problem::fail("disk latency", message, repair_fix(node))
}

pub(super) fn evaluate(node: &str, directory: &Path, usage: Usage) -> Option<Problem> {
    let disk = format!("the disk of {}", directory.display());

    let problem = if usage.is_read_only {
        Problem::fail(CHECK, format!("{disk} is read-only"), repair_fix(node))
    } else if usage.free_percent < FULL_PERCENT && usage.free_bytes < FULL_BYTES {
        Problem::fail(CHECK, format!("{disk} is full: less than {FULL_PERCENT}% is free"), free_space_fix(node))
    } else if usage.free_inodes_percent < FULL_PERCENT {
        let fix = format!("delete files on {node}; `du --inodes -x` shows where they are");
        Problem::fail(CHECK, format!("{disk} has almost no free inodes"), fix)
    } else if usage.free_percent < LOW_PERCENT && usage.free_bytes < LOW_BYTES {
        Problem::warn(CHECK, format!("{disk} has less than {LOW_PERCENT}% free space"), free_space_fix(node))
    } else {
        return None;
    };
    Some(problem.about(directory.display().to_string()))
}

pub(crate) fn free_space_fix(node: &str) -> String {
    format!("free space on {node}: delete files outside the data directory, or run `mesh image remove` there")
}

fn repair_fix(node: &str) -> String {
    format!("look for I/O errors in `dmesg` on {node}, and repair or replace the disk")
}
