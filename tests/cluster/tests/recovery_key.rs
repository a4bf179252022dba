//! Tests new, lost and imported recovery keys, in a cluster of two nodes that loses its voter.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster::{Cluster, Node, eventually, step};

/// The general timeout, for a busy machine.
const LIMIT: Duration = Duration::from_secs(90);

const VOTER: usize = 0;
const STANDBY: usize = 1;

#[test]
fn keys_are_replaced_lost_and_imported() {
    let mut cluster = Cluster::start(2).unwrap();
    cluster.settle().unwrap();
    let mut keys = Vec::new();

    step("a new key keeps the earlier one available", || {
        let voter = &cluster.nodes[VOTER];
        keys.push(key(voter, "")?);
        keys.push(key(voter, "--new")?);

        ensure!(keys[0] != keys[1]);
        voter.command("backup key --generation 2").run()?.fails_with(&["the current one is 1"])?;
        ensure!(key(&cluster.nodes[STANDBY], "")? == keys[1]);
        has_keys(voter, &keys)
    });

    step("the keys outlast a rotation of the cluster key", || {
        let voter = &cluster.nodes[VOTER];
        voter.command("rotate begin").run()?.prints(&[])?;
        voter.command("rotate finish --force").run()?.prints(&[])?;
        has_keys(voter, &keys)
    });

    step("a recovered standby starts a new generation by itself", || {
        cluster.settle()?;
        cluster.nodes[VOTER].kill9()?;
        cluster.nodes[STANDBY].kill9()?;
        cluster.nodes[STANDBY].command("recover --yes-lose-data").run()?.prints(&[])?;
        cluster.restart(STANDBY)?;

        let survivor = &cluster.nodes[STANDBY];
        eventually("the loss is reported", LIMIT, || {
            ensure!(survivor.log().contains("the recovery key of generation 1 is lost"));
            Ok(())
        })?;
        survivor.command("backup key --generation 0").run()?.fails_with(&["is lost", "--import FILE"])?;
        keys.push(key(survivor, "")?);
        Ok(())
    });

    step("importing the last lost key recovers the earlier one too", || {
        let survivor = &cluster.nodes[STANDBY];
        let import = |content: &str| survivor.command("backup key --import -").input(content).run();

        import("a note")?.fails_with(&["no recovery key"])?;
        import(&format!("mesh-recovery-other-{}", "0".repeat(64)))?.fails_with(&["belongs to cluster other"])?;
        import(&format!("# production\r\n{}", keys[1]))?.prints(&[])?;
        has_keys(survivor, &keys)
    });

    step("a backup of the state has every key, even if it is restored with new CAs", || {
        let backup = cluster.root().join("cluster.backup");
        let survivor = &mut cluster.nodes[STANDBY];
        survivor.command(&format!("backup -o {}", backup.display())).run()?.prints(&[])?;
        survivor.kill9()?;
        fs::remove_dir_all(&survivor.dir)?;

        survivor.command(&format!("restore {} --rotate-ca --name n2", backup.display())).run()?.prints(&[])?;
        cluster.restart(STANDBY)?;
        has_keys(&cluster.nodes[STANDBY], &keys)
    });
}

fn key(node: &Node, options: &str) -> Result<String> {
    node.command(&format!("backup key {options}")).run()?.prints(&["mesh-recovery-"])
}

/// Checks that a voter has exactly these generations, and the last one in its key file.
fn has_keys(voter: &Node, keys: &[String]) -> Result<()> {
    for (generation, expected) in keys.iter().enumerate() {
        ensure!(key(voter, &format!("--generation {generation}"))? == *expected, "generation {generation} differs");
    }

    let current = key(voter, "")?;
    ensure!(keys.last() == Some(&current));
    ensure!(fs::read_to_string(voter.dir.join("recovery.key"))?.trim() == current.trim());
    Ok(())
}
