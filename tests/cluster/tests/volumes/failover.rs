//! Tests the class `local-failover` as its applications see it.

mod logind;
mod lost_data;
mod planned;
mod rounds;

use std::time::SystemTime;

use anyhow::{Result, ensure};
use cluster::{eventually, step, wait_for_replica};

use super::{COUNTER, LIMIT, Site};

const SHORTEST_DELAY: &str = "annotate storageclass local-failover local.mesh.dev/failover-after=30s";

/// Where the volume of the counter `a` is, and what its replica is known to have.
struct Protected {
    owner: String,
    holder: String,
    /// The content of `/data/mark`. The log cannot show a loss, because a counter writes lost numbers again.
    mark: usize,
}

/// Starts a cluster that runs the counter `a` on a volume with failover.
fn start(name: &str, nodes: usize) -> Result<Site> {
    deploy(Site::start(name, nodes)?)
}

fn deploy(site: Site) -> Result<Site> {
    site.run(SHORTEST_DELAY)?;

    let counter = COUNTER.replace("NAME", "a").replace("ANNOTATIONS", "");
    // The manifest ends in the claim's spec.
    site.kubectl().prints("apply -f -", &format!("{counter}        storageClassName: local-failover\n"), &[])?;
    Ok(site)
}

/// Writes a new mark, and waits until the replica has it. Later commands avoid the owner.
fn protect(site: &Site) -> Result<Protected> {
    let mark = site.count("a")?;
    site.run(&format!("exec a-0 -- sh -c 'echo {mark} > /data/mark; rm -f /data/stopped'"))?;

    let holder = wait_for_replica(SystemTime::now(), || site.volume("a"))?;
    let owner = site.node_of("a")?;
    site.avoid(&owner);

    Ok(Protected { owner, holder, mark })
}

/// Waits until the counter runs on the replica, and checks its data.
fn continues_on_replica(site: &Site, before: &Protected) -> Result<()> {
    site.becomes("get pod a-0 -o jsonpath={.spec.nodeName},{.status.phase}", &[&before.holder, "Running"])?;
    ensure!(site.count("a")? >= before.mark, "the log was rolled back");

    let mark: usize = site.run("exec a-0 -- cat /data/mark")?.trim().parse()?;
    ensure!(mark == before.mark, "the mark is {mark} instead of {}", before.mark);
    Ok(())
}

/// Like [`continues_on_replica`], and checks that the volume has the write that the old pod made as it exited.
fn lost_nothing(site: &Site, before: &Protected) -> Result<()> {
    continues_on_replica(site, before)?;

    let last: usize = site.run("exec a-0 -- cat /data/stopped")?.trim().parse()?;
    ensure!(last > before.mark && site.count("a")? >= last, "the old pod stopped at {last}");
    site.mesh("volume list").run()?.prints(&["!were lost"]).map(drop)
}

/// Checks that a loss is a problem until it is accepted.
fn accept_loss(site: &Site) -> Result<()> {
    let status_has = |parts: &[&str]| eventually("the problems", LIMIT, || site.mesh("status").run()?.prints(parts));

    status_has(&["lost writes", "were lost", "`mesh volume dismiss-lost-writes default/data-a-0`"])?;
    site.mesh("volume dismiss-lost-writes default/data-a-0").run()?.prints(&[])?;
    status_has(&["!were lost"]).map(drop)
}

#[test]
fn volume_survives_drain_and_power_cut() {
    let site = start("failover", 3).unwrap();

    let before = step("the volume gets a replica", || protect(&site));
    step("a drain loses nothing", || {
        site.run(&format!("drain {} --ignore-daemonsets", before.owner))?;
        lost_nothing(&site, &before)?;
        site.run(&format!("uncordon {}", before.owner))
    });

    let before = step("the volume gets a new replica", || protect(&site));
    step("the pod continues with its data after a power cut", || {
        site.kill(&before.owner)?;
        continues_on_replica(&site, &before)
    });

    step("the loss is reported until it is accepted", || accept_loss(&site));
}
