//! Faults of processes, power, clocks and disks.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use chaos_checker::Impact;
use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};

use super::shuffled;
use crate::trial::Trial;

/// How long a node without a quorum may take to serve again after it boots.
const BOOT_LIMIT: Duration = Duration::from_secs(60);

/// How long the cluster may take to recover after a clock is corrected.
const CLOCK_RECOVERY_LIMIT: Duration = Duration::from_secs(60);

/// More than a node's disk holds.
const FILLER_BYTES: i64 = 1 << 40;

pub(super) fn kill(trial: &mut Trial<'_>, node: &str, flags: &str) -> Result<()> {
    trial.dev(&format!("kill {node} {flags}"))?;
    trial.hold();
    trial.dev(&format!("start {node}"))
}

pub(super) fn power_off(trial: &mut Trial<'_>, node: &str) -> Result<()> {
    trial.chaos_with(Impact::NodeDead, node, &format!("kill {node}"), Trial::hold)
}

pub(super) fn hang_disk(trial: &mut Trial<'_>, node: &str) -> Result<()> {
    trial.chaos_with(Impact::HungDisk, node, &format!("hang-disk {node}"), |trial| trial.hold_long(Trial::expect_write))
}

pub(super) fn pause(trial: &mut Trial<'_>, node: &str) -> Result<()> {
    super::chaos(trial, &format!("pause {node} --only mesh"))
}

pub(super) fn pause_dataplane(trial: &mut Trial<'_>, node: &str) -> Result<()> {
    trial.chaos(&format!("pause {node} --only dataplane"))?;
    trial.hold_long(Trial::expect_write);
    Ok(())
}

/// Powers all nodes off and on again. The node `first` runs alone for a while.
pub(super) fn reboot_all(trial: &mut Trial<'_>, first: Option<&str>) -> Result<()> {
    let sandbox = trial.sandbox;
    let nodes = shuffled(sandbox.names(), &mut trial.rng);

    trial.set_victims(nodes.clone());
    trial.incident.keeps_quorum = false;

    let quorum_lost = Instant::now();
    for node in &nodes {
        trial.dev(&format!("kill {node}"))?;
    }

    if let Some(node) = first {
        trial.dev(&format!("start {node}"))?;
        expect_serving_alone(trial, node);
    }

    // Start concurrently, because no node is ready until a majority runs.
    trial.checker.log("== starting all nodes");
    let started = thread::scope(|scope| {
        let starts: Vec<_> =
            nodes.iter().map(|node| scope.spawn(move || sandbox.dev(&format!("start {node}")))).collect();
        starts.into_iter().try_for_each(|start| start.join().map_err(|_| anyhow!("a start panicked"))?.map(drop))
    });

    trial.without_quorum.push(quorum_lost..Instant::now());
    started
}

pub(super) fn reboot_while_partitioned(trial: &mut Trial<'_>, node: &str) -> Result<()> {
    let sandbox = trial.sandbox;
    trial.chaos(&format!("partition {node}"))?;
    trial.dev(&format!("kill {node}"))?;

    thread::scope(|scope| {
        // The command waits for a quorum, so it may time out. The checks show whether the node started.
        scope.spawn(|| sandbox.dev(&format!("start {node}")));

        expect_serving_alone(trial, node);
        trial.expect_write();
        trial.chaos("heal")
    })
}

fn expect_serving_alone(trial: &mut Trial<'_>, node: &str) {
    trial.hold_long(|trial| {
        trial.expect_working(BOOT_LIMIT, |client| client.node == node && client.is_local());
        trial.expect_problem(&[node.to_owned()], &["quorum", "api", "ready"], node);
    });
}

pub(super) fn shift_clock(trial: &mut Trial<'_>, node: &str, offsets: &[&str]) -> Result<()> {
    let offset = trial.rng.pick(offsets);
    trial.chaos(&format!("clock {node} --by {offset}"))?;
    trial.hold_long(|trial| trial.expect_problem(&trial.sandbox.names(), &["clock"], node));
    trial.expect_write();

    trial.chaos("heal")?;
    trial.expect_healthy(CLOCK_RECOVERY_LIMIT);
    Ok(())
}

/// The filler is allocated but never written, so it takes no space on the host.
pub(super) fn fill_disk(trial: &mut Trial<'_>, node: &str) -> Result<()> {
    let disk = trial.sandbox.node_dir(node);
    ensure!(fs::metadata(&disk)?.dev() != fs::metadata(disk.join(".."))?.dev(), "{node} shares the host's disk");

    // ext4 keeps the blocks that it allocated before it ran out.
    let filler = disk.join("filler");
    let allocated = fallocate(File::create(&filler)?, FallocateFlags::empty(), 0, FILLER_BYTES);
    ensure!(allocated == Err(Errno::ENOSPC), "cannot fill the disk of {node}: {allocated:?}");

    trial.hold_long(|trial| trial.expect_problem(&trial.sandbox.names(), &["disk space"], node));
    trial.expect_write();
    Ok(fs::remove_file(filler)?)
}
