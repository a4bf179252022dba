//! Checks that a volume with failover has one writer when its node restarts, hangs or boots alone.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, ensure};
use cluster::{eventually, step, wait_for_replica};

use super::{COUNTER, LIMIT, Site};

const FAILOVER_AFTER: Duration = Duration::from_secs(30);

/// Longer than a node takes to start a pod, or a leader to start a failover that is due.
const MARGIN: Duration = Duration::from_secs(10);

const POD_STATE: &str = "get pod a-0 -o jsonpath={.metadata.uid},{.status.containerStatuses[0].restartCount}";

#[test]
fn volume_has_one_writer_when_its_node_restarts_hangs_or_boots_alone() {
    let site = Site::start("fence", 3).unwrap();
    let owner = step("a counter gets a replica", || deploy(&site));

    step("a node that renews its lease cannot be unfenced", || {
        site.sandbox.on(&owner, "volume unfence data-a-0").run()?.fails_with(&["is not fenced"]).map(drop)
    });
    step("a crash and a long clean stop of mesh stop nothing", || restart(&site, &owner));
    step("a node that hangs stops the pod before another starts it", || hang(&site, &owner));
    step("a node that boots alone starts the pod only when it is unfenced", || boot_alone(&site));
}

#[test]
fn volume_stays_on_its_node_when_the_whole_cluster_stops() {
    let site = Site::start("fence-stop", 3).unwrap();
    let owner = step("a counter gets a replica", || deploy(&site));

    step("the pod outlasts a stop of mesh on the other nodes and then on its own", || stop_everywhere(&site, &owner));
    step("a node that boots late after a power cut keeps the volume", || boot_late(&site, &owner));
}

/// Starts a counter on a volume with failover, and returns its node.
fn deploy(site: &Site) -> Result<String> {
    site.run(&format!("annotate sc local-failover local.mesh.dev/failover-after={FAILOVER_AFTER:?}"))?;
    let manifest = COUNTER.replace("NAME", "a").replace("ANNOTATIONS", "");
    let manifest = manifest.replace("accessModes:", "storageClassName: local-failover\n        accessModes:");
    site.kubectl().prints("apply -f -", &manifest, &[])?;

    site.count("a")?;
    protected_owner(site)
}

fn stop_everywhere(site: &Site, owner: &str) -> Result<()> {
    let dir = site.dir("a")?;
    let before = site.run(POD_STATE)?;
    wait_for_replica(SystemTime::now(), || site.volume("a"))?;

    for node in site.others(&[owner]).iter().map(String::as_str).chain([owner]) {
        site.sandbox.on(node, "down").run()?.prints(&["is down"])?;
    }
    wait_for_write(&dir, last_write(&dir)? + FAILOVER_AFTER + MARGIN)?;

    for node in site.sandbox.names() {
        site.sandbox.dev(&format!("start {node}"))?;
    }
    ensure!(protected_owner(site)? == owner, "the volume has moved");
    ensure!(site.run(POD_STATE)? == before, "the pod has restarted");
    Ok(())
}

fn boot_late(site: &Site, owner: &str) -> Result<()> {
    let dir = site.dir("a")?;
    wait_for_replica(SystemTime::now(), || site.volume("a"))?;

    for node in site.sandbox.names() {
        site.sandbox.dev(&format!("kill {node}"))?;
    }
    for node in site.others(&[owner]) {
        site.sandbox.dev(&format!("start {node}"))?;
    }

    eventually("the lease has expired, and the failover still waits", LIMIT, || {
        let volume = site.volume("a")?;
        ensure!(volume["outage"]["stage"] == "expired" && volume["operation"].is_null(), "{volume}");
        site.mesh("volume list").run()?.prints(&["10m after the cluster's start"])
    })?;

    site.revive(owner)?;
    wait_for_write(&dir, SystemTime::now())?;
    site.mesh("volume list").run()?.prints(&["!were lost"]).map(drop)
}

fn restart(site: &Site, owner: &str) -> Result<()> {
    let dir = site.dir("a")?;
    let before = site.run(POD_STATE)?;

    site.sandbox.dev(&format!("kill {owner} --only mesh"))?;
    site.revive(owner)?;
    protected_owner(site)?;

    site.sandbox.on(owner, "down").run()?.prints(&["is down"])?;
    wait_for_write(&dir, last_write(&dir)? + FAILOVER_AFTER + MARGIN)?;
    site.revive(owner)?;

    ensure!(protected_owner(site)? == owner, "the volume has moved");
    ensure!(site.run(POD_STATE)? == before, "the pod has restarted");
    Ok(())
}

fn hang(site: &Site, owner: &str) -> Result<()> {
    let old_dir = site.dir("a")?;
    site.sandbox.chaos(&format!("pause {owner}"))?;

    // The replacement cannot start before its directory exists.
    let others = site.others(&[owner]);
    let handle = old_dir.file_name().context("no handle")?;
    let new_dir = eventually("the replica is promoted", LIMIT, || {
        let mut dirs = others.iter().map(|node| site.volumes_dir(node).join(handle));
        dirs.find(|dir| dir.exists()).context("no other node has the volume")
    })?;
    let stopped = last_write(&old_dir)?;

    wait_for_write(&new_dir, stopped + MARGIN)?;
    ensure!(last_write(&old_dir)? == stopped, "the old pod still writes");

    site.sandbox.chaos("heal")?;
    site.revive(owner)?;
    site.settle()?;
    eventually("the old owner drops its lease", LIMIT, || {
        ensure!(fs::read_dir(site.sandbox.node_dir(owner).join("data/leases"))?.next().is_none());
        Ok(())
    })
}

fn boot_alone(site: &Site) -> Result<()> {
    let owner = protected_owner(site)?;
    let dir = site.dir("a")?;
    for node in site.sandbox.names() {
        site.kill(&node)?;
    }
    let stopped = last_write(&dir)?;

    site.sandbox.dev(&format!("start {owner}"))?;
    let booted = Instant::now();
    eventually("the node reports the fence", LIMIT, || {
        let output = site.sandbox.on(&owner, "check").run()?.stdout;
        ensure!(output.contains("mesh volume unfence default/data-a-0"), "{output}");
        ensure!(booted.elapsed() > MARGIN, "the pod may yet start");
        Ok(())
    })?;
    ensure!(last_write(&dir)? == stopped, "the pod has started without a lease");

    site.sandbox.on(&owner, "volume unfence other").run()?.fails_with(&["has no lease on this node"])?;
    let output = site.sandbox.on(&owner, "volume unfence data-a-0").run()?;
    ensure!(output.stderr.contains("two writers"), "{}", output.stderr);
    wait_for_write(&dir, stopped)
}

/// Waits until the volume would fail over, and returns its node. The test then talks to another node.
fn protected_owner(site: &Site) -> Result<String> {
    let owner = eventually("the volume has failover", LIMIT, || {
        let volume = site.volume("a")?;
        ensure!(volume["hasFailover"] == true, "{volume}");
        site.node_of("a")
    })?;

    site.via.replace(site.others(&[&owner]).remove(0));
    Ok(owner)
}

fn last_write(dir: &Path) -> Result<SystemTime> {
    Ok(dir.join("log").metadata()?.modified()?)
}

fn wait_for_write(dir: &Path, after: SystemTime) -> Result<()> {
    eventually("the pod writes", LIMIT, || {
        ensure!(last_write(dir)? > after, "no new write in {}", dir.display());
        Ok(())
    })
}
