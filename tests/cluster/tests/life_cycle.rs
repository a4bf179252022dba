//! Runs each command in each state of a machine. `package/service.rs` has the main rows under systemd.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster::{Cluster, Launch, Node, eventually, step};

use self::Expected::{Fails, Prints};

const SOON: Duration = Duration::from_secs(30);

#[derive(Clone, Copy)]
enum Expected {
    Prints(&'static str),
    /// The command fails with this text, and leaves the state unchanged.
    Fails(&'static str),
}

/// The columns of [`ROWS`], each with the state that it leads to if it succeeds.
const COMMANDS: [(&str, &[&str]); 5] = [
    ("up", &["member"]),
    ("join", &["member"]),
    ("join --replace", &["member"]),
    ("restore", &["member"]),
    ("uninstall --yes", &["new", "uninstalled"]),
];

const CREATES: Expected = Prints("created a cluster");
const JOINS: Expected = Prints("joined the cluster");
const RESTORES: Expected = Prints("the only member");
const REMOVES: Expected = Prints("removed data");
const IS_MEMBER: Expected = Prints("already a member");
const NO_NODE: Expected = Fails("is not a node's data directory");
const NOT_EMPTY: Expected = Fails("is not empty");

/// The command fails with the state's explanation.
const EXPLAINS: Expected = Fails("");

/// Each state, a part of its explanation, and the outcome of each command.
const ROWS: [(&str, &str, [Expected; 5]); 11] = [
    ("new", "holds no member", [CREATES, JOINS, JOINS, RESTORES, NO_NODE]),
    ("creating", "has not finished", [CREATES, JOINS, JOINS, RESTORES, REMOVES]),
    ("joining", "has not finished joining", [EXPLAINS, JOINS, JOINS, RESTORES, REMOVES]),
    ("restoring", "interrupted restore", [EXPLAINS, EXPLAINS, JOINS, RESTORES, NO_NODE]),
    ("member", "is stopped", [Prints("restarted"), IS_MEMBER, IS_MEMBER, NOT_EMPTY, REMOVES]),
    ("data-missing", "is its disk mounted?", [EXPLAINS, EXPLAINS, JOINS, RESTORES, NO_NODE]),
    ("left", "has left cluster", [EXPLAINS, JOINS, JOINS, RESTORES, REMOVES]),
    ("former-member", "but no member.json", [EXPLAINS, EXPLAINS, JOINS, RESTORES, REMOVES]),
    ("uninstalled", "holds no member", [CREATES, JOINS, JOINS, RESTORES, REMOVES]),
    ("orphaned-data", "data in volumes", [EXPLAINS, JOINS, JOINS, RESTORES, NO_NODE]),
    ("foreign", "move photos", [EXPLAINS, EXPLAINS, EXPLAINS, NOT_EMPTY, NO_NODE]),
];

/// A cluster to join, and a backup to restore.
struct Lab {
    cluster: Cluster,
    /// Joins as a worker, so that stopped nodes do not cost the cluster its quorum.
    join: String,
    backup: PathBuf,
}

impl Lab {
    fn start() -> Result<Self> {
        let cluster = Cluster::start(1)?;
        let backup = cluster.root().join("backup");
        cluster.nodes[0].command("backup").arg("-o").arg(&backup).run()?.prints(&[])?;

        Ok(Self { join: format!("{} --voter never", cluster.join_command), cluster, backup })
    }

    fn prepare(&self, node: &mut Node, state: &str) -> Result<()> {
        match state {
            "new" => fs::create_dir_all(node.dir.join("volumes/lost+found"))?,
            "creating" => {
                fs::create_dir_all(node.dir.join("identity"))?;
                create_files(&node.dir, &["begun", "cluster.key", "disk.key", "raft/partial"])?;
            }
            "joining" => self.interrupt_join(node)?,
            "restoring" => create_files(&node.dir, &["restoring/disk.key"])?,
            "uninstalled" => create_files(&node.dir, &["begun", "volumes/pvc-1/orders"])?,
            "orphaned-data" => create_files(&node.dir, &["volumes/pvc-1/orders"])?,
            "foreign" => create_files(&node.dir, &["photos"])?,
            _ => self.prepare_from_member(node, state)?,
        }
        is_in(node, &[state])
    }

    fn prepare_from_member(&self, node: &mut Node, state: &str) -> Result<()> {
        node.start(Launch::Join(&self.join))?;
        node.ready()?;

        if state == "left" {
            node.command("leave").run()?.prints(&["has left"])?;
            return node.wait_for_exit().map(drop);
        }

        node.stop()?;
        match state {
            "data-missing" => fs::rename(&node.dir, node.dir.with_extension("unmounted"))?,
            "former-member" => fs::remove_file(node.dir.join("member.json"))?,
            _ => {}
        }
        Ok(())
    }

    /// Kills a node while it waits for the cluster's response.
    fn interrupt_join(&self, node: &mut Node) -> Result<()> {
        self.cluster.nodes[0].pause()?;
        node.launch(Launch::Join(&self.join), "")?;
        eventually("the join has begun", SOON, || is_in(node, &["joining"]))?;

        node.kill9()?;
        self.cluster.nodes[0].resume()
    }

    fn run(&self, node: &mut Node, command: &str, expected: Expected) -> Result<()> {
        let join = command.strip_prefix("join").map(|flags| format!("{}{flags}", self.join));
        let launch = join.as_deref().map(Launch::Join).or((command == "up").then_some(Launch::Up));

        let program = match (launch, expected) {
            (Some(launch), Prints(part)) => {
                node.launch(launch, "")?;
                return node.wait_for_line(part).map(drop);
            }
            (Some(launch), Fails(_)) => node.program(launch, ""),
            (None, _) if command == "restore" => node.command("restore --name restored").arg(&self.backup),
            (None, _) => node.command(command).arg("--state-dir").arg(node.dir.with_extension("state")),
        };

        match expected {
            Prints(part) => program.run()?.prints(&[part]).map(drop),
            Fails(part) => program.run()?.fails_with(&[part]).map(drop),
        }
    }
}

fn create_files(dir: &Path, names: &[&str]) -> Result<()> {
    for path in names.iter().map(|name| dir.join(name)) {
        fs::create_dir_all(path.parent().unwrap_or(dir))?;
        fs::write(path, "data")?;
    }
    Ok(())
}

fn is_in(node: &Node, states: &[&str]) -> Result<()> {
    let state = node.command("machine-state").run()?.prints(&[])?;
    ensure!(states.contains(&state.trim()), "the state is {state:?} instead of {states:?}");
    Ok(())
}

#[test]
fn each_command_in_each_state() {
    let lab = Lab::start().unwrap();

    for (state, explanation, outcomes) in ROWS {
        for (column, ((command, states_after), expected)) in COMMANDS.into_iter().zip(outcomes).enumerate() {
            step(&format!("{state}: mesh {command}"), || {
                let mut node = Node::new(lab.cluster.root(), &format!("{state}-{column}"))?;
                lab.prepare(&mut node, state)?;
                let volume = node.dir.join("volumes/pvc-1/orders");
                let had_volume = volume.exists();

                for needs_node in ["status", "leave"] {
                    node.command(needs_node).run()?.fails_with(&["mesh is not running", explanation])?;
                }
                lab.run(&mut node, "down", Prints("mesh is not running"))?;

                let expected = if matches!(expected, Fails("")) { Fails(explanation) } else { expected };
                lab.run(&mut node, command, expected)?;

                ensure!(volume.exists() == had_volume, "the volume is gone");
                match expected {
                    Prints(_) => is_in(&node, states_after),
                    Fails(_) => is_in(&node, &[state]),
                }
            });
        }
    }
}

#[test]
fn join_that_was_interrupted_after_its_admission_can_be_repeated() {
    let lab = Lab::start().unwrap();

    // Of a node that never received the response, only the identity is known to the cluster.
    let admitted = |name: &str| -> Result<Node> {
        let mut node = Node::new(lab.cluster.root(), name)?;
        lab.prepare(&mut node, "member")?;

        let identity = node.dir.join("identity");
        node.dir.set_extension("interrupted");
        create_files(&node.dir, &["joining", "begun"])?;
        fs::rename(identity, node.dir.join("identity"))?;
        Ok(node)
    };

    step("the node keeps the name under which it was admitted", || {
        let mut node = admitted("first")?;
        node.name = "second".into();
        lab.run(&mut node, "join", Prints("Node first joined"))
    });
    step("a node that was removed meanwhile gets a new identity", || {
        let mut node = admitted("removed")?;
        lab.cluster.nodes[0].command("remove removed --force").run()?.prints(&[])?;
        lab.run(&mut node, "join", Fails("run the same command again"))?;
        lab.run(&mut node, "join", JOINS)
    });
}
