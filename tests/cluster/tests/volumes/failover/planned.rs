//! Shuts down and removes the nodes of a volume with failover. No write may be lost.

use anyhow::ensure;
use cluster::{eventually, step};

use super::logind::Logind;
use super::{LIMIT, lost_nothing, protect, start};

#[test]
fn graceful_shutdown_loses_nothing() {
    let site = start("failover-shutdown", 3).unwrap();
    let before = step("the volume gets a replica", || protect(&site));

    step("the owner powers off as soon as Mesh allows it", || {
        Logind::start(&site.sandbox.node_dir(&before.owner))?.shut_down()?;
        site.kill(&before.owner)
    });

    step("the pod continues with its last write", || lost_nothing(&site, &before));
}

#[test]
fn holder_and_owner_leave_without_loss() {
    // Failover needs three voters after the first node has left.
    let site = start("failover-leave", 4).unwrap();
    let leave = |node: &str| site.sandbox.on(node, "leave").limit(LIMIT).run()?.prints(&["has left"]);
    let first = step("the volume gets a replica", || protect(&site));

    let second = step("the holder leaves, and the replica is replaced while the pod keeps running", || {
        site.via.replace(first.owner.clone());
        let get_container = "get pod a-0 -o jsonpath={.status.containerStatuses[0].containerID}";
        let container = site.run(get_container)?;

        leave(&first.holder)?;
        let second = protect(&site)?;
        site.via.replace(second.holder.clone());

        ensure!(second.holder != first.holder && site.run(get_container)? == container);
        Ok(second)
    });

    step("the owner leaves, and the pod continues with its last write", || {
        leave(&second.owner)?;
        lost_nothing(&site, &second)
    });
}

#[test]
fn drain_followed_by_a_power_cut_loses_nothing() {
    let site = start("failover-reboot", 3).unwrap();
    let before = step("the volume gets a replica", || protect(&site));

    step("the owner loses power as soon as the drain returns", || {
        site.run(&format!("drain {} --ignore-daemonsets", before.owner))?;
        site.kill(&before.owner)
    });

    step("the pod continues with its last write", || lost_nothing(&site, &before));
}

#[test]
fn consecutive_drains_lose_nothing() {
    let site = start("failover-drains", 4).unwrap();
    let drain = |node: &str| site.run(&format!("drain {node} --ignore-daemonsets"));
    let first = step("the volume gets a replica", || protect(&site));

    let second = step("the holder is drained, and the replica moves", || {
        drain(&first.holder)?;
        eventually("another holder", LIMIT, || {
            let second = protect(&site)?;
            ensure!(second.holder != first.holder);
            Ok(second)
        })
    });

    step("the owner is drained, and the pod continues with its last write", || {
        drain(&second.owner)?;
        lost_nothing(&site, &second)
    });
}
