//! Tests leaving the cluster permanently, single-use join tokens and reusing node names.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{Cluster, Kubectl, Launch, Node, Program, Sandbox, becomes, eventually, fails, named, row, step};

/// Servers with a disruption budget, and a pod without a controller.
const PODS: &str = include_str!("leave/pods.yaml");

/// How long the cluster may take to remove a member on a busy machine.
const FORGET_LIMIT: Duration = Duration::from_secs(30);

#[test]
fn cluster_continues_after_node_leaves() {
    let mut cluster = Cluster::start(3).unwrap();

    let saved_dir = cluster.root().join("kept");
    step("an object is stored", || {
        cluster.newest(2).prints("create configmap before -n default --from-literal=k=v", "", &["created"]).map(drop)
    });
    step("a copy of the node's data directory is saved", || {
        cluster.nodes[2].stop()?;
        copy(&cluster.nodes[2].dir, &saved_dir)?;
        cluster.restart(2)
    });
    step("the third node leaves", || leave(&mut cluster, 2));
    step("the other two nodes keep working", || works(&cluster, "after"));
    step("a node that left cannot rejoin with its old data", || cannot_rejoin(&cluster, &saved_dir));
    step("the same machine joins as a new node", || join_as_new_node(&mut cluster));
    step("the leader leaves", || {
        let leader = cluster.leader()?;
        leave(&mut cluster, leader)
    });
    step("the other nodes keep working without the former leader", || works(&cluster, "later"));
    step("a single-use token admits one node", || once(&cluster));
}

#[test]
fn only_voter_leaves_only_with_a_successor() {
    let mut cluster = Cluster::start(1).unwrap();
    let join = |name: &str, flags: &str| -> Result<Node> {
        let mut node = Node::new(cluster.root(), name)?;
        node.start(Launch::Join(&format!("{} {flags}", cluster.join_command)))?;
        node.ready()?;
        Ok(node)
    };
    let is_rejected = |reason: &str| {
        for command in ["leave", "leave --no-drain --delete-volume-data"] {
            cluster.nodes[0].command(command).run()?.fails_with(&["is the only voter", reason])?;
        }
        cluster.nodes[0].ready().map(drop)
    };

    let worker = join("worker", "--voter never").unwrap();
    step("a worker cannot take over", || is_rejected("no other member may vote"));

    let successor = join("successor", "").unwrap();
    step("neither can an unreachable member", || {
        successor.pause()?;
        eventually("the voter notices", FORGET_LIMIT, || {
            cluster.nodes[0].command("status").run()?.prints(&["2 of 3 members reachable"])
        })?;
        is_rejected("reaches no member")?;

        successor.resume()?;
        eventually("the voter reaches it again", FORGET_LIMIT, || {
            cluster.nodes[0].command("status").run()?.prints(&["3 of 3 members reachable"])
        })
    });

    step("the voter hands over, and leaves", || {
        cluster.nodes[0].command("leave").run()?.prints(&["has left the cluster"])?;
        cluster.nodes[0].wait_for_exit()?;

        eventually("the worker follows the successor", FORGET_LIMIT, || {
            let voters = named(&worker.status()?, "voter");
            ensure!(voters == ["successor"], "the voters are {voters:?}");
            Ok(())
        })
    });
}

#[test]
fn only_voter_leaves_as_soon_as_another_node_has_joined() {
    let mut cluster = Cluster::start(1).unwrap();
    let mut successor = Node::new(cluster.root(), "n2").unwrap();

    step("the voter leaves", || {
        successor.start(Launch::Join(&cluster.join_command))?;
        cluster.nodes[0].command("leave").run()?.prints(&["has left the cluster"])?;
        ensure!(std::fs::read_dir(&cluster.nodes[0].dir)?.count() == 0, "success was reported too early");
        cluster.nodes[0].wait_for_exit()
    });
    step("the new member has taken over", || successor.command("token create").run()?.prints(&["mesh join"]));
}

#[test]
fn vote_does_not_go_to_a_member_that_has_just_crashed() {
    let mut cluster = Cluster::start(3).unwrap();
    let leader = cluster.leader().unwrap();

    // Of two equal followers, the one with the lower ID would become the only voter.
    let mut followers: Vec<usize> = (0..3).filter(|node| *node != leader).collect();
    followers.sort_by_cached_key(|node| cluster.nodes[*node].status().unwrap()["id"].to_string());
    cluster.nodes[followers[0]].kill9().unwrap();

    step("the leader leaves, and the running member can write", || {
        cluster.nodes[leader].command("leave").limit(FORGET_LIMIT * 4).run()?.prints(&["has left the cluster"])?;
        cluster.nodes[followers[1]].command("token create").run()?.prints(&["mesh join"])
    });
}

#[test]
fn leaving_node_drains_within_disruption_budget() {
    let sandbox = Sandbox::start("leave", 3).unwrap();
    let kubectl = sandbox.newest("node-1");

    step("one server runs on each node under a budget that allows no disruption, plus an unmanaged pod", || {
        kubectl.prints(
            "apply -f -",
            PODS,
            &["deployment.apps/web created", "poddisruptionbudget.policy/web created"],
        )?;
        row("rollout status deployment/web --timeout=120s", &["successfully rolled out"]).run(&kubectl, "")?;
        becomes("get pod fixed", &["Running"]).run(&kubectl, "")?;
        row("get pods -l app=web -o wide", &["node-1", "node-2", "node-3"]).run(&kubectl, "")
    });
    step("leave fails because of the unmanaged pod, and nothing changes", || {
        sandbox.on("node-3", "leave").run()?.fails_with(&["default/fixed", "--force", "has not left"])?;
        row("get node node-3", &["!SchedulingDisabled"]).run(&kubectl, "")
    });
    step("the budget is respected: the node is cordoned and stays, and its server keeps running", || {
        let output = sandbox.on("node-3", "leave --force --timeout 7s").run()?;
        output.fails_with(&["cannot evict pod", "disruption budget", "has not left", "default/web-", "uncordon"])?;
        row("get node node-3", &["SchedulingDisabled"]).run(&kubectl, "")?;
        row("get deployment web", &["3/3"]).run(&kubectl, "")
    });
    step("once the disruption budget allows it, the pod is evicted and the node leaves", || {
        kubectl.prints("patch pdb web --type=merge -p '{\"spec\":{\"minAvailable\":2}}'", "", &["patched"])?;
        let left = sandbox.on("node-3", "leave --force").run()?;
        ensure!(left.stderr.contains("evicting pod default/web-"), "{left}");
        left.prints(&["node node-3 has left the cluster"])?;
        gone(&sandbox, &kubectl, "node-3")?;
        fails("get pod fixed", "", &["NotFound"]).run(&kubectl, "")?;
        becomes("get deployment web", &["3/3"]).run(&kubectl, "")
    });
    step("a node leaves immediately on request, and none of its pods keep running", || {
        sandbox.on("node-2", "leave --no-drain").run()?.prints(&["node node-2 has left the cluster"])?;
        gone(&sandbox, &kubectl, "node-2")
    });
}

/// Checks that the node has no Node object, no containers and an empty data directory.
fn gone(sandbox: &Sandbox, kubectl: &Kubectl, node: &str) -> Result<()> {
    eventually("the node is cleaned up", FORGET_LIMIT, || {
        let data = std::fs::read_dir(sandbox.node_dir(node).join("data"))?.count();
        ensure!(data == 0, "its data directory has {data} entries");
        Ok(())
    })?;
    let socket = Path::new("/run/mesh-dev").join(&sandbox.name).join(node).join("containerd.sock");
    let containers = Program::new(Path::new("ctr"), &format!("-a {} -n mesh containers list -q", socket.display()));
    let containers = containers.run()?.prints(&[])?;
    ensure!(containers.trim().is_empty(), "containers are left: {containers}");
    kubectl.until("get nodes -o name", FORGET_LIMIT, |output| {
        let nodes = output.prints(&["node/node-1"])?;
        ensure!(!nodes.contains(node), "{nodes}");
        Ok(())
    })
}

fn leave(cluster: &mut Cluster, node: usize) -> Result<()> {
    let leaver = &mut cluster.nodes[node];
    let name = leaver.name.clone();
    leaver.command("leave").run()?.prints(&[&name, "has left the cluster"])?;
    ensure!(leaver.wait_for_exit()?.success(), "the node exited with an error: {}", leaver.log());
    let left = std::fs::read_dir(&leaver.dir)?.map(|entry| Ok(entry?.file_name())).collect::<Result<Vec<_>>>()?;
    ensure!(left.is_empty(), "its data directory still holds {left:?}");
    let rest: Vec<_> = cluster.nodes.iter().filter(|node| node.is_running()).collect();
    for node in rest {
        eventually("the member is removed", FORGET_LIMIT, || {
            let status = node.status()?;
            let members = status["members"].as_array().context("no members")?;
            ensure!(members.iter().all(|member| member["name"] != name.as_str()), "{name} is still a member");
            ensure!(status["leader"].is_string(), "no leader");
            Ok(())
        })?;
    }
    cluster.settle()
}

/// Checks that each running node accepts a write and that all others show it.
fn works(cluster: &Cluster, name: &str) -> Result<()> {
    let running: Vec<_> = (0..cluster.nodes.len()).filter(|node| cluster.nodes[*node].is_running()).collect();
    for node in &running {
        let make = format!("create configmap {name}-{node} -n default --from-literal=k=v");
        cluster.newest(*node).prints(&make, "", &["created"])?;
        for other in &running {
            let listed =
                cluster.newest(*other).prints("get configmaps -n default -o name", "", &["configmap/before"])?;
            ensure!(listed.contains(&format!("{name}-{node}")), "node {other} shows {listed}");
        }
    }
    Ok(())
}

/// Checks that a removed node that restarts reports its removal, exits and changes nothing.
fn cannot_rejoin(cluster: &Cluster, saved_dir: &Path) -> Result<()> {
    let mut ghost = Node::new(cluster.root(), "n3")?;
    ghost.dir = saved_dir.to_owned();
    let before = cluster.nodes[0].status()?;
    let parts = ["was removed from", "cluster permanently", "member.json", "join as a new node"];
    let restarted = ghost.program(Launch::Up, "").run()?;
    ensure!(!restarted.stdout.contains("restarted as a member"), "{restarted}");
    restarted.fails_with(&parts)?;
    ghost.command("status").run()?.fails_with(&["was removed from", "!is stopped"])?;
    ghost.program(Launch::Join(&cluster.join_command), "").run()?.fails_with(&parts)?;
    let after = cluster.nodes[0].status()?;
    for what in ["leader", "term"] {
        ensure!(before[what] == after[what], "{what} changed from {} to {}", before[what], after[what]);
    }
    ensure!(named(&before, "voter") == named(&after, "voter"), "the quorum changed");
    Ok(())
}

/// Joins through the standby of a two-member cluster, which redirects the machine to the voter.
fn join_as_new_node(cluster: &mut Cluster) -> Result<()> {
    let [founder, standby] = [0, 1 - cluster.leader()?].map(|node| cluster.nodes[node].ports.control.to_string());
    let line = cluster.join_command.replace(&founder, &standby);
    cluster.nodes[2].start(Launch::Join(&line))?;
    cluster.nodes[2].ready()?;
    cluster.settle()?;
    works(cluster, "anew")
}

fn once(cluster: &Cluster) -> Result<()> {
    let running = cluster.leader()?;
    let line = cluster.nodes[running].command("token create --once").run()?.prints(&["mesh join"])?;
    let mut first = Node::new(cluster.root(), "once")?;
    let second = Node::new(cluster.root(), "twice")?;
    first.start(Launch::Join(line.trim()))?;
    let parts = ["is single-use and has been used", "mesh token create"];
    second.program(Launch::Join(line.trim()), "").run()?.fails_with(&parts)?;
    cluster.nodes[running].command("token list").run()?.prints(&["used by once"])?;
    Ok(())
}

/// Copies a data directory, preserving file modes.
fn copy(from: &Path, to: &Path) -> Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let source = entry.path();
        let target = to.join(entry.file_name());
        match source.is_dir() {
            true => copy(&source, &target)?,
            false => drop(std::fs::copy(&source, &target)?),
        }
    }
    Ok(())
}
