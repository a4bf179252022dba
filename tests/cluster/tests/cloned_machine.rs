//! Tests that a copy of a running node's data directory is rejected, and that the advice in the error works.

use std::path::Path;

use anyhow::{Result, ensure};
use cluster::{Cluster, Launch, Node, Program, step};

/// Node indexes.
const VOTER: usize = 1;
const STANDBY: usize = 3;

const REJECTED: &str = "another machine was already running as node";

#[test]
fn second_holder_of_an_identity_is_rejected() {
    let mut cluster = Cluster::start(3).unwrap();
    cluster.settle().unwrap();
    cluster.grow().unwrap();
    cluster.settle().unwrap();

    let mut voter_copy = copy_of(&mut cluster, VOTER, "voter-copy").unwrap();
    let mut standby_copy = copy_of(&mut cluster, STANDBY, "standby-copy").unwrap();

    step("copies are rejected under any name", || {
        voter_copy.program(Launch::Up, "--name n2").run()?.fails_with(&[REJECTED, "--name NEW-NAME"])?;
        standby_copy.program(Launch::Join(&cluster.join_command), "").run()?.fails_with(&[REJECTED])?;
        Ok(())
    });

    step("a rejected copy does not take over when its original restarts", || {
        cluster.nodes[VOTER].stop()?;
        voter_copy.program(Launch::Up, "").run()?.fails_with(&[REJECTED])?;
        cluster.restart(VOTER)
    });

    step("a copy replaces an unresponsive original on request, which then gives way", || {
        cluster.nodes[STANDBY].pause()?;
        std::fs::remove_file(standby_copy.dir.join("duplicate"))?;
        standby_copy.start(Launch::Up)?;
        wait_for_recorded_address(&cluster, &standby_copy)?;

        let original = &mut cluster.nodes[STANDBY];
        original.resume()?;
        let status = original.wait_for_exit()?;
        ensure!(!status.success() && original.log().contains(REJECTED), "{status}: {}", original.log());
        standby_copy.ready().map(drop)
    });

    step("a copy joins as a new node and keeps its data", || {
        let files = ["volumes/pvc-1/rows", "backups/other/config", "recovery.key.saved"];
        for directory in ["volumes/pvc-1", "backups/other"] {
            std::fs::create_dir_all(voter_copy.dir.join(directory))?;
        }
        for file in files {
            std::fs::write(voter_copy.dir.join(file), "data")?;
        }

        std::fs::remove_file(voter_copy.dir.join("member.json"))?;
        voter_copy.launch(Launch::Join(&cluster.join_command), "--replace")?;
        ensure!(voter_copy.ready()?["name"] == "voter-copy", "the copy kept its original's name");

        for file in files {
            ensure!(voter_copy.dir.join(file).exists(), "{file} is gone");
        }
        cluster.nodes[VOTER].ready().map(drop)
    });
}

/// Stops a node, copies its data directory and starts it again. Returns the stopped copy.
fn copy_of(cluster: &mut Cluster, original: usize, name: &str) -> Result<Node> {
    let copy = Node::new(cluster.root(), name)?;

    cluster.nodes[original].stop()?;
    Program::new(Path::new("cp"), "-a").arg(&cluster.nodes[original].dir).arg(&copy.dir).run()?.prints(&[])?;
    cluster.restart(original)?;

    Ok(copy)
}

fn wait_for_recorded_address(cluster: &Cluster, node: &Node) -> Result<()> {
    cluster::eventually("the new address is recorded", std::time::Duration::from_secs(90), || {
        let members = cluster.nodes[0].status()?["members"].to_string();
        ensure!(members.contains(&node.ports.control.to_string()), "{members}");
        Ok(())
    })
}
