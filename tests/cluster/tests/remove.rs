//! Tests `mesh remove` on a permanently dead machine. Its vote, Node object and pods are removed. If it boots again, it
//! learns of its removal and disrupts nothing.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster::{Cluster, Kubectl, Launch, Load, Node, Program, Sandbox, becomes, eventually, mesh, named, row, step};
use serde_json::Value;

const PODS: &str = include_str!("remove/pods.yaml");

/// The machine that dies.
const DEAD: &str = "node-3";

/// The node that the test queries.
const OBSERVER: &str = "node-1";

/// The general timeout, for a busy machine. The pods of a deleted node wait 40 s.
const LIMIT: Duration = Duration::from_secs(120);

#[test]
fn removed_machine_cannot_disrupt_after_reboot() {
    let sandbox = Sandbox::start("remove", 3).unwrap();
    let kubectl = sandbox.newest(OBSERVER);
    let others: Vec<String> = sandbox.names().into_iter().filter(|name| name != DEAD).collect();
    let workload = sandbox.start_workload_on(&others, Load::default()).unwrap();

    step("pods run, including on the machine that will die", || {
        kubectl.prints("apply -f -", PODS, &["deployment.apps/web created", "pod/fixed created"])?;
        becomes("get pod fixed", &["Running"]).run(&kubectl, "")?;
        row("rollout status deployment/web --timeout=120s", &["successfully rolled out"]).run(&kubectl, "")
    });
    step("removing an unknown, live or local member fails with the reason", || rejected_removals(&sandbox));
    step("the machine loses power and is removed: two members remain, one of them a voter", || {
        sandbox.dev(&format!("kill {DEAD}"))?;
        eventually("the removal", LIMIT, || {
            sandbox.on(OBSERVER, &format!("remove {DEAD}")).run()?.prints(&["node node-3", "is removed"])
        })?;
        others.iter().try_for_each(|node| forgotten(&sandbox, node))
    });
    let before = cluster_status(&sandbox, OBSERVER).unwrap_or_default();
    step("the removed node's Node object is deleted", || {
        becomes("get nodes", &["node-1", "node-2", "!node-3"]).run(&kubectl, "")
    });
    step("when the machine boots again, it learns of its removal and exits", || {
        // Spawn it, because the command waits for readiness, which this node never reaches.
        let mut start = Program::new(mesh(), &format!("dev start {DEAD} --name {}", sandbox.name)).spawn()?;
        let cluster_status = eventually("the node logs its removal", LIMIT, || {
            let log = std::fs::read_to_string(sandbox.node_dir(DEAD).join("mesh.log"))?;
            ensure!(log.contains("was removed from this cluster permanently"), "the log does not mention the removal");
            Ok(())
        });
        start.kill()?;
        start.wait()?;
        cluster_status
    });
    step("restarting the removed node does not change the cluster", || undisturbed(&sandbox, &kubectl, &before));
    step("its pods are deleted, and replaced elsewhere where possible", || {
        row("rollout status deployment/web --timeout=120s", &["successfully rolled out"]).run(&kubectl, "")?;
        kubectl.becomes("get pods -o wide", &["web-", "!node-3"], LIMIT)?;
        Ok(())
    });
    step("no write is lost or applied twice, reads are linearizable, watches complete", || {
        println!("    {}", workload.finish()?);
        Ok(())
    });
}

#[test]
fn member_is_removed_or_replaced_only_once_it_is_confirmed_down() {
    let mut cluster = Cluster::start(1).unwrap();
    let mut member = Node::new(cluster.root(), "n2").unwrap();
    let twin = Node::new(&cluster.root().join("elsewhere"), "n2").unwrap();

    step("a member that has just joined is alive", || {
        member.start(Launch::Join(&cluster.join_command))?;
        cluster.nodes[0].command("remove n2").run()?.fails_with(&["is alive"])
    });
    step("a voter that has never reached a member waits for it", || {
        member.pause()?;
        cluster.nodes[0].kill9()?;
        cluster.restart(0)?;

        std::thread::scope(|scope| {
            let removal = scope.spawn(|| cluster.nodes[0].command("remove n2").run());
            let replacement = scope.spawn(|| twin.program(Launch::Join(&cluster.join_command), "--replace").run());
            eventually("the join has begun", LIMIT, || twin.command("machine-state").run()?.prints(&["joining"]))?;
            member.resume()?;

            for command in [removal, replacement] {
                command.join().expect("the thread does not panic")?.fails_with(&["is alive"])?;
            }
            Ok(())
        })
    });
    step("one command removes a member that has just crashed", || {
        member.kill9()?;
        cluster.nodes[0].command("remove n2").run()?.prints(&["is removed"])
    });
}

fn rejected_removals(sandbox: &Sandbox) -> Result<()> {
    let rows: [(&str, &[&str]); 3] = [
        ("remove node-9", &["member \"node-9\" not found", "node-1", "node-2", "node-3"]),
        ("remove node-1", &["is this node", "mesh leave"]),
        ("remove node-3", &["is alive", "mesh leave", "--force"]),
    ];
    for (command, parts) in rows {
        sandbox.on(OBSERVER, command).run()?.fails_with(parts)?;
    }
    Ok(())
}

fn cluster_status(sandbox: &Sandbox, node: &str) -> Result<Value> {
    Ok(serde_json::from_str(&sandbox.on(node, "status -o json").run()?.prints(&[])?)?)
}

/// Waits until a node reports two members, one voter and a leader.
fn forgotten(sandbox: &Sandbox, node: &str) -> Result<()> {
    eventually(&format!("{node} observes the removal"), LIMIT, || {
        let status = cluster_status(sandbox, node)?;
        let members = status["members"].as_array().map_or(0, Vec::len);
        let voters = named(&status, "voter");
        ensure!(members == 2 && voters.len() == 1, "{members} members, voters {voters:?}");
        ensure!(status["leader"].is_string(), "there is no leader");
        Ok(())
    })
}

/// Checks that the leader, term, members and nodes are unchanged.
fn undisturbed(sandbox: &Sandbox, kubectl: &Kubectl, before: &Value) -> Result<()> {
    let after = cluster_status(sandbox, OBSERVER)?;
    for what in ["leader", "term"] {
        ensure!(before[what] == after[what], "{what} changed from {} to {}", before[what], after[what]);
    }
    let ids = |status: &Value| -> Vec<Value> {
        status["members"].as_array().into_iter().flatten().map(|member| member["id"].clone()).collect()
    };
    ensure!(ids(before) == ids(&after), "members changed from {:?} to {:?}", ids(before), ids(&after));
    ensure!(named(before, "voter") == named(&after, "voter"), "the quorum changed");
    kubectl.prints("get nodes", "", &["node-1", "node-2", "!node-3"]).map(drop)
}
