//! Breaks a volume's directory, its disk or its container runtime on a node that stays in the cluster.

use std::fs;
use std::io::read_to_string;
use std::path::Path;

use anyhow::ensure;
use cluster::{Program, Sandbox, eventually, step};

use super::{LIMIT, Site, accept_loss, continues_on_replica, deploy, protect, start};

#[test]
fn deleted_directory_fails_over() {
    let site = start("failover-deleted", 3).unwrap();
    let before = step("the volume gets a replica", || protect(&site));

    step("the pod continues on the replica", || {
        let dir = site.dir("a")?;
        // The pod can create a file in the middle of the removal.
        eventually("the directory is deleted", LIMIT, || Ok(fs::remove_dir_all(&dir)?))?;
        continues_on_replica(&site, &before)
    });

    step("the loss is reported until it is accepted", || accept_loss(&site));
}

#[test]
fn outdated_copy_is_never_mounted() {
    let site = start("failover-outdated", 3).unwrap();
    let copy = site.sandbox.node_dir("node-1").with_file_name("outdated");

    let dir = step("the directory is copied", || {
        protect(&site)?;
        let dir = site.dir("a")?;
        Program::new(Path::new("cp"), "-a").arg(&dir).arg(&copy).run()?.prints(&[])?;
        Ok(dir)
    });

    let before = step("the replica gets later writes", || protect(&site));

    // A counter that mounted the copy would append to this file, wherever Mesh moves it afterwards.
    let log = fs::File::open(copy.join("log")).unwrap();
    read_to_string(&log).unwrap();

    step("the owner reboots with the copy in place of the directory", || {
        site.kill(&before.owner)?;
        fs::remove_dir_all(&dir)?;
        fs::rename(&copy, &dir)?;
        site.revive(&before.owner)
    });

    step("the pod continues on the replica, and has not run on the copy", || {
        let continued = continues_on_replica(&site, &before);
        ensure!(read_to_string(&log)?.is_empty(), "the outdated copy was written to");
        continued
    });
}

#[test]
fn volume_leaves_a_hung_disk() {
    let site = deploy(Site::new(Sandbox::with_disks("failover-hung", 3).unwrap())).unwrap();
    let before = step("the volume gets a replica", || protect(&site));

    step("the pod continues on the replica while the disk hangs", || {
        site.sandbox.chaos(&format!("hang-disk {}", before.owner))?;
        continues_on_replica(&site, &before)
    });

    step("the disk recovers, and its copy is set aside", || {
        site.sandbox.chaos("heal")?;
        site.becomes("get events --field-selector reason=VolumeCopySetAside", &[&before.owner])?;
        continues_on_replica(&site, &before)
    });
}

#[test]
fn volume_leaves_a_dead_runtime_with_every_write() {
    let site = start("failover-runtime", 3).unwrap();
    let before = step("the volume gets a replica", || protect(&site));
    let old_log = fs::File::open(site.dir("a").unwrap().join("log")).unwrap();

    step("the pod continues on the replica", || {
        site.sandbox.dev(&format!("kill {} --only containerd", before.owner))?;
        continues_on_replica(&site, &before)
    });

    step("the old pod is dead, and the new one started with all of its writes", || {
        let written = read_to_string(&old_log)?.lines().count();
        ensure!(site.count("a")? >= written, "the old pod wrote {written} lines");

        site.settle()?;
        ensure!(read_to_string(&old_log)?.is_empty(), "the old pod still writes");
        site.mesh("volume list").run()?.prints(&["!were lost"])
    });
}
