//! Treats a pod's two volumes as one application, and lets nodes leave that hold its backups and unclaimed data.

use std::fs;

use anyhow::{Context, Result, ensure};
use cluster::{eventually, step};

use super::{LIMIT, Site};

/// A StatefulSet `a` that appends each number to `/wal/log` and then to `/data/log`. At its start, it writes the
/// difference between their lengths to `/tmp/lag`.
const JOURNAL: &str = include_str!("journal.yaml");

#[test]
fn volumes_of_a_pod_stay_together_and_survive_leaving_nodes() {
    let site = Site::start("application", 3).unwrap();

    step("the application runs on node-1, and node-3 stores its backups", || {
        site.run("label node node-3 local.mesh.dev/backup-target=true")?;
        site.run("cordon node-2 node-3")?;
        site.kubectl().prints("apply -f -", JOURNAL, &[])?;
        site.count("a")?;
        site.run("uncordon node-2 node-3")?;
        eventually("a backup", LIMIT, || site.mesh("volume backup data-a-0").run()?.prints(&["on node node-3"]))
    });

    step("a cancelled move leaves both volumes in place", || {
        site.run("create pdb a --selector app=a --min-available 1")?;
        let mut moving = site.mesh("volume move data-a-0 --to node-2").spawn()?;
        eventually("the move waits", LIMIT, || site.mesh("volume list").run()?.prints(&["waiting to stop pod"]))?;

        site.mesh("volume cancel data-a-0").run()?.prints(&["data-a-0: cancelled", "wal-a-0: cancelled"])?;
        ensure!(!moving.wait()?.success());
        site.run("delete pdb a")?;
        site.settle()
    });

    let backup = step("the peer hands over the backups before it leaves", || {
        let backup = site.volume("a")?["targets"][0]["backups"][0]["id"].as_str().context("no backup")?.to_owned();
        site.sandbox.on("node-3", "leave").run()?.fails_with(&["this node stores its backups", "backup-target"])?;

        site.run("label node node-3 local.mesh.dev/backup-target-")?;
        site.sandbox.on("node-3", "leave").limit(LIMIT).run()?.prints(&["has left"])?;
        Ok(backup)
    });

    step("restoring one volume restores both, to one instant", || {
        use_voter(&site)?;
        site.run("exec a-0 -- touch /data/late /wal/late")?;

        let restore = site.mesh(&format!("volume restore data-a-0 --force --to node-2 --backup {backup}")).run()?;
        restore.prints(&["data-a-0: Restored", "wal-a-0: Restored", "!same instant"])?;
        is_consistent(&site, "!late")
    });

    step("the displaced copies stop a leave, and can be adopted", || {
        site.settle()?;
        site.sandbox.on("node-1", "leave").run()?.fails_with(&["is a copy that was set aside"])?;
        site.mesh("volume list").run()?.prints(&["UNCLAIMED", "node-1:volumes/.set-aside/pvc-"])?;

        for copy in site.volumes()?.iter().filter(|volume| volume["unclaimed"].is_object()) {
            let adopt = format!("volume adopt {}", copy["name"].as_str().context("no name")?);
            site.mesh(&adopt).run()?.fails_with(&["--force"])?;

            let kubeconfig = site.sandbox.kubeconfig("node-1");
            site.mesh(&format!("{adopt} --force")).arg("--kubeconfig").arg(kubeconfig).run()?.prints(&["Adopted"])?;
        }
        is_consistent(&site, "late")
    });

    step("backups that vanish are reported", || {
        let data = site.sandbox.node_dir("node-2").join("data");
        fs::rename(data.join("backups"), data.join("elsewhere"))?;
        site.mesh("volume list").run()?.prints(&["vanished from node node-2"])
    });
}

/// Two members have one voter, which may be either of them.
fn use_voter(site: &Site) -> Result<()> {
    eventually("one voter is left", LIMIT, || {
        let voters = cluster::named(&serde_json::from_str(&site.mesh("status -o json").run()?.stdout)?, "voter");
        ensure!(voters.len() == 1, "{voters:?}");
        site.via.replace(voters[0].clone());
        Ok(())
    })
}

fn is_consistent(site: &Site, file: &str) -> Result<()> {
    let lag = site.becomes("exec a-0 -- cat /tmp/lag", &["\n"])?;
    ensure!(["0", "1"].contains(&lag.trim()), "the logs are {lag} lines apart");

    for volume in ["/data", "/wal"] {
        site.kubectl().prints(&format!("exec a-0 -- ls {volume}"), "", &[file])?;
    }
    Ok(())
}
