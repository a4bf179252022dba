//! Tests that a worker without any path to a voter follows the membership through its neighbors.

use cluster::Program;
use serde_json::Value;

use super::*;

/// One voter, and no relays.
const CONFIG: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/partition/neighbors.yaml");

const VOTER: &str = "node-1";
const NEWCOMER: &str = "node-5";

#[test]
fn worker_learns_of_a_join_and_a_removal_from_its_neighbor() {
    let sandbox = Sandbox::start_as(cluster::mesh(), "neighbors", &format!("--nodes 5 --config {CONFIG}")).unwrap();

    // `mesh dev up` adds a machine only while all others are ready, so the newcomer's is prepared first.
    step("a node leaves, and is switched off", || {
        sandbox.on(NEWCOMER, "leave").run()?.prints(&[])?;
        eventually("its data directory is empty", LIMIT, || {
            ensure!(fs::read_dir(sandbox.node_dir(NEWCOMER).join("data"))?.next().is_none(), "it has files");
            Ok(())
        })?;
        sandbox.dev(&format!("kill {NEWCOMER}")).map(drop)
    });
    let (worker, leaver) = &eventually("two standbys and a worker", LIMIT, || {
        let status = status(&sandbox, VOTER)?;
        let mut standbys = cluster::named(&status, "standby");
        ensure!(standbys.len() == 2, "the standbys are {standbys:?}");
        Ok((cluster::named(&status, "worker").remove(0), standbys.remove(0)))
    })
    .unwrap();

    step("the CA is replaced, and the members take the new one from the voter", || {
        let authority = |node: &str| -> Result<Value> {
            let member: Value = serde_json::from_slice(&fs::read(sandbox.node_dir(node).join("data/member.json"))?)?;
            Ok(member["authority"].clone())
        };
        let old = authority(VOTER)?;

        sandbox.on(VOTER, "rotate begin").run()?.prints(&[])?;
        sandbox.on(VOTER, "rotate finish --force").run()?.prints(&[])?;
        eventually("every node has the new CA", LIMIT, || {
            for node in others(&sandbox, NEWCOMER) {
                ensure!(authority(&node)? != old, "{node} has the old CA");
            }
            Ok(())
        })
    });
    step("the worker and a standby lose the voter, and still reach each other", || {
        sandbox.cut(VOTER, &[worker.clone(), leaver.clone()], Direction::Both)?;
        sees(&sandbox, worker, VOTER, Listing::Unreachable)?;
        sees(&sandbox, leaver, VOTER, Listing::Unreachable)?;
        sees(&sandbox, leaver, worker, Listing::Reachable)
    });
    step("the worker restarts while it is cut off", || {
        sandbox.dev(&format!("kill {worker}"))?;

        // The command would wait for the node to be ready, which needs a voter.
        let mut start =
            Program::new(cluster::mesh(), &format!("dev start {worker} --name {}", sandbox.name)).spawn()?;
        let started = sees(&sandbox, worker, leaver, Listing::Reachable);
        start.kill()?;
        start.wait()?;
        started
    });
    step("a node joins: both learn of it, and talk to it", || {
        sees(&sandbox, worker, NEWCOMER, Listing::NoMember)?;
        sandbox.dev(&format!("start {NEWCOMER}"))?;
        sees(&sandbox, leaver, NEWCOMER, Listing::Reachable)?;
        sees(&sandbox, worker, NEWCOMER, Listing::Reachable)?;
        eventually("the worker reaches it over the pod network", LIMIT, || {
            sandbox.on(worker, &format!("ping {NEWCOMER} -c 1")).run()?.prints(&[])
        })
    });
    step("the standby is removed while it runs: the worker learns of it, and refuses it", || {
        sandbox.on(VOTER, &format!("remove {leaver} --force")).run()?.prints(&[])?;
        sees(&sandbox, worker, leaver, Listing::NoMember)?;
        sees(&sandbox, leaver, worker, Listing::Unreachable)?;
        sees(&sandbox, worker, VOTER, Listing::Unreachable)
    });
    step("the worker saves both for its next start", || {
        eventually("the removal is saved", LIMIT, || {
            let saved = fs::read_to_string(sandbox.node_dir(worker).join("data/member.json"))?;
            ensure!(saved.contains(NEWCOMER) && !saved.contains(leaver.as_str()), "{saved}");
            Ok(())
        })
    });
}

/// How one node's status lists another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Listing {
    NoMember,
    Unreachable,
    Reachable,
}

fn status(sandbox: &Sandbox, node: &str) -> Result<Value> {
    Ok(serde_json::from_str(&sandbox.on(node, "status -o json").run()?.stdout)?)
}

fn sees(sandbox: &Sandbox, observer: &str, node: &str, expected: Listing) -> Result<()> {
    eventually(&format!("{observer} sees {node} as {expected:?}"), LIMIT, || {
        let status = status(sandbox, observer)?;
        let members = status["members"].as_array().context("no list of members")?;

        let seen = match members.iter().find(|member| member["name"] == node) {
            None => Listing::NoMember,
            Some(member) if member["heard"] == true => Listing::Reachable,
            Some(_) => Listing::Unreachable,
        };
        ensure!(seen == expected, "it is {seen:?}");
        Ok(())
    })
}
