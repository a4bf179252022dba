//! Tests volumes across sites: behind a NAT, with a round trip of 200 ms and a slow disk.

use std::fs;

use anyhow::{Context, ensure};
use cluster::{Program, Sandbox, eventually, mesh, step};

use super::faults::{add_ballast, is_intact};
use super::{LIMIT, Site};

/// One round trip or sync for each of this many files would take longer than [`LIMIT`].
const FILES: usize = 1000;

#[test]
fn volumes_and_the_state_come_back_from_another_site() {
    let site = Site::new(Sandbox::with_sites("distant", "public:2,home:1 --site-delay 100ms").unwrap());
    let far = "node-3";
    site.run(&format!("cordon {far}")).unwrap();
    let home = site.counter("a", "").unwrap();
    site.run(&format!("uncordon {far}")).unwrap();
    add_ballast(&site).unwrap();
    let many = site.dir("a").unwrap().join("many");
    for index in 0..FILES {
        fs::create_dir_all(many.join(index.to_string())).unwrap();
        fs::write(many.join(format!("{index}/file")), index.to_string()).unwrap();
    }
    let has_all_files = || {
        let many = site.dir("a")?.join("many");
        (0..FILES).try_for_each(|index| {
            ensure!(fs::read_to_string(many.join(format!("{index}/file")))? == index.to_string());
            Ok(())
        })
    };
    step("backups go to the other site", || {
        site.sandbox.chaos(&format!("slow-disk {far} --delay 150ms"))?;
        site.run("annotate pvc data-a-0 local.mesh.dev/backup=peer local.mesh.dev/max-pause=1m")?;
        site.mesh("volume backup data-a-0").run()?.prints(&[&format!("on node {far}")]).map(drop)
    });
    step("a restore reads from it", || {
        site.mesh(&format!("volume restore data-a-0 --force --to {home}")).run()?.prints(&["Restored the volume"])?;
        is_intact(&site, 0).and_then(|()| has_all_files())
    });
    step("the volume moves there", || {
        let before = site.count("a")?;
        site.mesh(&format!("volume move data-a-0 --to {far}")).run()?.prints(&["Moved the volume"])?;
        is_intact(&site, before).and_then(|()| has_all_files())
    });
    step("the recovery key from before a CA rotation restores the state from a member", || {
        let key = site.sandbox.root().join("key");
        let restored = site.sandbox.root().join("restored");
        fs::write(&key, site.mesh("backup key").run()?.stdout)?;
        site.sandbox.chaos("heal")?;
        site.mesh("rotate begin").run()?.prints(&[])?;
        eventually("the rotation ends", LIMIT, || site.mesh("rotate finish --force").run()?.prints(&[]))?;
        let saved = site.mesh("backup now").run()?.prints(&[&format!("on node {far}")])?;
        let cluster = fs::read_dir(site.sandbox.node_dir(far).join("data/backups"))?.next().context(saved)??.path();
        let restore = Program::new(mesh(), "restore --name restored --listen 127.0.0.1:7443 --no-pods --data-dir");
        let restore = restore.arg(restored).arg("--recovery-key-file").arg(key).arg(cluster.join("cluster"));
        restore.run()?.prints(&["only member"]).map(drop)
    });
}
