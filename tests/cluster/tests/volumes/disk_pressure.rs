//! Tests nodes whose disks are close to the eviction threshold.

use std::fs::File;
use std::io::{self, Read};
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster::{BUSYBOX, Sandbox, eventually, step};
use nix::fcntl::{FallocateFlags, fallocate};
use nix::sys::statvfs::statvfs;

use super::Site;

/// Well above the tenth of a 32 GiB disk that a copy leaves free in any case.
const THRESHOLD_BYTES: u64 = 8 << 30;

const VOLUME_BYTES: u64 = 64 << 20;

/// How long a problem may take to be listed or cleared. Well below the five minutes that a pressure condition lasts.
const LISTING_LIMIT: Duration = Duration::from_secs(60);

#[test]
fn dev_node_runs_pods_on_a_mostly_full_disk() -> Result<()> {
    let site = Site::new(Sandbox::with_disks("mostly-full", 1)?);
    leave_free(&site, "node-1", 1 << 30)?;

    step("pods run with 3% free", || {
        // The status that shows this unrelated setting has also measured the disk.
        configure(&site, "node-1", "systemReserved: {cpu: 100m}")?;
        wait_for_pressure(&site, "node-1", "False")?;

        site.run(&format!("run app --image={BUSYBOX} --restart=Never --command -- echo admitted"))?;
        site.becomes("logs app", &["admitted"])
    });
    step("a disk that is about to fill up is still under pressure", || {
        leave_free(&site, "node-1", 256 << 20)?;
        wait_for_pressure(&site, "node-1", "True")
    });

    Ok(())
}

#[test]
fn shortage_that_ended_before_a_restart_is_not_listed() -> Result<()> {
    let site = Site::new(Sandbox::with_disks("past-pressure", 1)?);
    let lists = |parts: &[&str]| {
        eventually("the problems", LISTING_LIMIT, || site.sandbox.on("node-1", "status").run()?.prints(parts)).map(drop)
    };

    // The memory warning never ends. It shows that the health checks have read the Node's conditions.
    let thresholds = format!("evictionHard: {{nodefs.available: '{THRESHOLD_BYTES}', memory.available: 1Pi}}");
    configure(&site, "node-1", &thresholds)?;

    step("a shortage that only the eviction threshold finds is listed", || {
        leave_free(&site, "node-1", THRESHOLD_BYTES - (1 << 30))?;
        lists(&["lack of memory", "lack of disk space"])
    });
    step("after a restart, the condition alone is not", || {
        leave_free(&site, "node-1", 2 * THRESHOLD_BYTES)?;
        site.sandbox.dev("kill node-1 --only mesh")?;
        site.sandbox.dev("start node-1")?;

        lists(&["lack of memory", "!lack of disk space"])?;
        wait_for_pressure(&site, "node-1", "True")
    });

    Ok(())
}

#[test]
fn copies_do_not_cause_evictions() -> Result<()> {
    let site = Site::new(Sandbox::with_disks("copy-pressure", 2)?);
    let home = site.counter("a", "")?;
    let peer = site.others(&[&home]).remove(0);

    let mut random = File::open("/dev/urandom")?.take(VOLUME_BYTES);
    io::copy(&mut random, &mut File::create(site.dir("a")?.join("ballast"))?)?;

    configure(&site, &peer, &format!("evictionHard: {{nodefs.available: '{THRESHOLD_BYTES}'}}"))?;
    leave_free(&site, &peer, THRESHOLD_BYTES + VOLUME_BYTES / 2)?;

    step("a backup stops above the threshold", || {
        site.run("annotate pvc data-a-0 local.mesh.dev/backup=peer")?;
        site.mesh("volume backup data-a-0").run()?.fails_with(&["the disk is full"])?;

        ensure!(free_bytes(&site, &peer)? > THRESHOLD_BYTES, "the backup crossed the threshold");
        wait_for_pressure(&site, &peer, "False")
    });
    step("it succeeds once there is room", || {
        leave_free(&site, &peer, 2 * THRESHOLD_BYTES)?;
        site.mesh("volume backup data-a-0").run()?.prints(&["saved backup"])
    });

    Ok(())
}

/// Applies kubelet settings that change the allocatable resources, and waits until a node reports that.
fn configure(site: &Site, node: &str, config: &str) -> Result<()> {
    let get = format!("get node {node} -o jsonpath={{.status.allocatable}}");
    let before = site.run(&get)?;

    let create = "-n kube-system create configmap kubelet-config --from-file kubelet=/dev/stdin";
    site.kubectl().prints(create, config, &[])?;

    site.becomes(&get, &[&format!("!{before}")]).map(drop)
}

fn wait_for_pressure(site: &Site, node: &str, status: &str) -> Result<()> {
    let get = format!(r#"get node {node} -o 'jsonpath={{.status.conditions[?(@.type=="DiskPressure")].status}}'"#);
    site.becomes(&get, &[status]).map(drop)
}

fn free_bytes(site: &Site, node: &str) -> Result<u64> {
    let disk = statvfs(&site.sandbox.node_dir(node))?;
    Ok(disk.blocks_available() * disk.fragment_size())
}

/// Resizes a file that fills a node's disk. Its blocks are never written, so they use no space on the host.
fn leave_free(site: &Site, node: &str, bytes: u64) -> Result<()> {
    let path = site.sandbox.node_dir(node).join("filler");
    let filler = File::options().append(true).create(true).open(&path)?;
    let length = filler.metadata()?.len() + free_bytes(site, node)? - bytes;

    filler.set_len(length)?;
    fallocate(&filler, FallocateFlags::empty(), 0, length.try_into()?)?;

    // ext4 counts released blocks as free only after a commit.
    Ok(filler.sync_all()?)
}
