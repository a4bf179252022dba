//! Disks fill up and logs are damaged under load: the other nodes keep working, and the affected node recovers.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cluster::{Cluster, Load, SmallDisk, Workload, eventually, step};

/// The size of the small data directory. It fits a new cluster's log and the reserved space.
const SMALL: u64 = 64 << 20;

/// How long writes may stall on a busy machine.
const GAP_LIMIT: Duration = Duration::from_secs(20);

/// The number of writes that must be acknowledged during a fault.
const WRITES: usize = 60;

/// The node with the small disk.
const FULL: usize = 1;

#[test]
fn disk_faults_affect_only_their_node() {
    let root = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(&root.path().join("n2"), SMALL).expect("this test needs root to mount a tmpfs");
    let mut cluster = Cluster::start_in(root, 3).unwrap();
    let workload = cluster.start_workload(Load::default()).unwrap();

    step("a follower's disk is full: writes continue, and it catches up", || {
        make_leader(&cluster, FULL + 1)?;
        fill(&cluster.nodes[FULL].dir, || wait_for_writes(&workload))?;
        cluster.settle()
    });
    step("the follower serves the writes that it missed", || serves(&workload, FULL));
    step("the leader's disk is full: another node takes over, and writes continue", || {
        make_leader(&cluster, FULL)?;
        fill(&cluster.nodes[FULL].dir, || {
            eventually("another node is the leader", GAP_LIMIT, || {
                ensure!(cluster.leader()? != FULL, "the node is still the leader");
                Ok(())
            })?;
            wait_for_writes(&workload)
        })?;
        cluster.settle()
    });
    step("a torn write at the end of a log is repaired", || {
        let tear = |log: &Path| Ok(OpenOptions::new().append(true).open(log)?.write_all(&[7; 100])?);
        ensure!(!damaged(&mut cluster, &workload, tear)?, "the whole log was discarded");
        Ok(())
    });
    step("a log with a flipped bit is discarded and copied from the other voters", || {
        ensure!(damaged(&mut cluster, &workload, flip)?, "the damage was not detected");
        Ok(())
    });
    step("no write is lost or applied twice, reads are linearizable, watches complete", || {
        println!("    {}", workload.finish()?);
        Ok(())
    });
    drop(cluster);
    drop(disk);
}

/// Moves leadership to a node. Under write load, a voter that is behind can lose the election that follows.
fn make_leader(cluster: &Cluster, node: usize) -> Result<()> {
    let target = &cluster.nodes[node];
    eventually("the node is the leader", GAP_LIMIT * 3, || {
        if cluster.leader()? != node {
            target.command(&format!("leader move {}", target.name)).run()?.prints(&[])?;
        }
        ensure!(cluster.leader()? == node, "another node is the leader");
        Ok(())
    })
}

/// Performs a linearizable read through the node, which requires it to have caught up.
fn serves(workload: &Workload, node: usize) -> Result<()> {
    let began = Instant::now();
    eventually("a read through the node", GAP_LIMIT, || {
        let mut api = workload.api(node);
        let response = api.request("GET", "/api/v1/namespaces/default", "application/json", "")?;
        ensure!(response.code == 200, "{}", String::from_utf8_lossy(&response.body));
        Ok(())
    })?;
    println!("    after {:.2?}", began.elapsed());
    Ok(())
}

/// Fills the file system of a directory while `meanwhile` runs.
fn fill(dir: &Path, meanwhile: impl FnOnce() -> Result<()>) -> Result<()> {
    let path = dir.join("balloon");
    let mut balloon = fs::File::create(&path)?;
    // The loop ends when the disk is full.
    while balloon.write_all(&[1; 4096]).is_ok() {}
    let done = meanwhile();
    fs::remove_file(path)?;
    done
}

/// Kills a follower, damages its log and restarts it. Returns whether it discarded the log.
fn damaged(cluster: &mut Cluster, workload: &Workload, harm: fn(&Path) -> Result<()>) -> Result<bool> {
    let node = (cluster.leader()? + 1) % cluster.nodes.len();
    cluster.nodes[node].kill9()?;
    harm(&newest(&cluster.nodes[node].dir)?)?;
    wait_for_writes(workload)?;
    cluster.restart(node)?;
    cluster.settle()?;
    serves(workload, node)?;
    Ok(cluster.nodes[node].dir.join("raft.damaged").exists())
}

/// Returns the newest Raft log segment.
fn newest(dir: &Path) -> Result<PathBuf> {
    let files = fs::read_dir(dir.join("raft"))?.collect::<Result<Vec<_>, _>>()?;
    let logs = files.iter().map(fs::DirEntry::path).filter(|path| path.extension().is_some_and(|end| end == "seg"));
    logs.max().context("no log")
}

/// Flips one bit in the middle of the written data.
fn flip(path: &Path) -> Result<()> {
    let bytes = fs::read(path)?;
    let end = bytes.iter().rposition(|byte| *byte != 0).context("the file is empty")?;
    let at = end / 2;
    OpenOptions::new().write(true).open(path)?.write_at(&[bytes[at] ^ 1], u64::try_from(at)?)?;
    Ok(())
}

/// Waits for many acknowledged writes.
fn wait_for_writes(workload: &Workload) -> Result<()> {
    let since = Instant::now();
    eventually("many writes", GAP_LIMIT, || workload.written_since(since).checked_sub(WRITES).context("too few writes"))
        .map(drop)
}
