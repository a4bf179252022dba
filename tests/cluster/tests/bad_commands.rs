//! Tests invalid command lines. `mesh` must exit with a message that names the bad value and the fix, and must change
//! nothing.

use std::net::{TcpListener, UdpSocket};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{Cluster, Launch, Node, Program, ProgramOutput, eventually, mesh, step};

/// Command lines that need no cluster, and the expected parts of their errors.
const LINES: &[(&str, &[&str])] = &[
    ("", &["Usage:", "Run this machine:", "join"]),
    ("up --no-such-flag", &["--no-such-flag", "--help"]),
    ("uup", &["uup", "up"]),
    ("up --listen nowhere", &["nowhere", "--listen"]),
    ("up --listen 127.0.0.1:99999", &["127.0.0.1:99999", "--listen"]),
    ("up --listen 127.0.0.1:0 --data-dir DIR/a", &["127.0.0.1:0", "specify fixed ports"]),
    ("up --voter maybe", &["maybe", "auto", "never"]),
    ("up --name Not_A_Name --data-dir DIR/a", &["Not_A_Name", "lower case"]),
    ("up --config DIR/missing.yaml", &["missing.yaml", "No such file"]),
    ("up --config DIR", &["DIR", "directory"]),
    ("up --config DIR/unknown.yaml", &["unknown.yaml", "unknown field", "`nmae`", "`name`"]),
    ("up --config DIR/broken.yaml", &["broken.yaml"]),
    ("up --config DIR/type.yaml", &["type.yaml", "many"]),
    ("up --config DIR/even.yaml", &["maxVoters: 4", "1, 3 or 5"]),
    ("up --config DIR/range.yaml --data-dir DIR/a", &["podRanges", "10.0.0.0/25"]),
    ("up --no-pods --data-dir DIR/file", &["DIR/file"]),
    (
        "up --data-dir DIR/none --containerd-socket DIR/none.sock",
        &["DIR/none.sock", "--containerd-socket", "--no-pods"],
    ),
    ("join", &["ADDRESS:PORT", "--token"]),
    ("join 127.0.0.1:1 --token nonsense --data-dir DIR/a", &["mesh1.", "mesh token create"]),
    ("join no.such.host.invalid:7443 --token TOKEN --data-dir DIR/a", &["no.such.host.invalid:7443"]),
    ("status --data-dir DIR/a", &["mesh is not running", "!mesh up", "--data-dir"]),
    ("token create --ttl soon", &["soon", "30m"]),
    ("token create --ttl 0s", &["0s", "30m"]),
    ("kubeconfig --server http://x --data-dir DIR/a", &["http://x", "https://HOST:PORT"]),
];

const FILES: &[(&str, &str)] = &[
    ("unknown.yaml", "nmae: n1\n"),
    ("broken.yaml", "name: [\n"),
    ("type.yaml", "maxVoters: many\n"),
    ("even.yaml", "maxVoters: 4\n"),
    ("range.yaml", "podRanges: [10.0.0.0/25]\n"),
    ("file", "not a folder"),
];

/// A join token for an unknown cluster.
const FOREIGN: &str = "mesh1.utylbb4ad2uhox5d2rq33iea6a.bpr3p4vz.3pyxwjyh2niuh5xq3bftu5tfh4";

#[test]
fn bad_command_line_names_value_and_fix() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().display().to_string();
    for (name, text) in FILES {
        std::fs::write(root.path().join(name), text).unwrap();
    }

    for (line, parts) in LINES {
        step(&format!("mesh {line}"), || {
            let fill = |text: &str| text.replace("DIR", &dir).replace("TOKEN", FOREIGN);
            let parts: Vec<_> = parts.iter().map(|part| fill(part)).collect();
            let parts: Vec<_> = parts.iter().map(String::as_str).collect();
            Program::new(mesh(), &fill(line)).limit(Duration::from_secs(20)).run()?.fails_with(&parts)?;
            ensure!(!root.path().join("a").exists(), "the data directory was created");
            Ok(())
        });
    }
}

#[test]
fn failed_start_explains_and_changes_nothing() {
    let cluster = Cluster::start(1).unwrap();
    let root = tempfile::tempdir().unwrap();

    step("a UDP port in use", || {
        let node = Node::new(root.path(), "udp")?;
        let _taken = UdpSocket::bind(node.ports.control)?;
        fails_to_start(&node, Launch::Up, &[&node.ports.control.to_string(), "in use", "--listen"])
    });
    step("a TCP port in use", || {
        let node = Node::new(root.path(), "tcp")?;
        let _taken = TcpListener::bind(node.ports.api)?;
        fails_to_start(&node, Launch::Up, &[&node.ports.api.to_string(), "in use", "--api-listen"])
    });
    step("a data directory in use", || in_use(&cluster));
    step("invalid join tokens", || tokens(&cluster, root.path()));
    step("a node name in use", || {
        let node = Node::new(root.path(), "n1")?;
        let parts = ["\"n1\"", "--name", "--replace"];
        node.program(Launch::Join(&cluster.join_command), "").run()?.fails_with(&parts)?;
        members(&cluster, 1)
    });
    step("the data directory of another cluster", || {
        let mut second = Cluster::start(1)?;
        let node = &mut second.nodes[0];
        let id = node.status()?["id"].clone();
        node.stop()?;
        let parts = ["holds a node of cluster", "mesh leave", "--data-dir"];
        expect_failure(node.program(Launch::Join(&cluster.join_command), "").run()?, &parts)?;
        node.start(Launch::Up)?;
        ensure!(node.ready()?["id"] == id, "the node's identity changed");
        members(&cluster, 1)
    });
}

#[test]
fn join_to_unreachable_address_names_it() {
    let root = tempfile::tempdir().unwrap();
    let node = Node::new(root.path(), "lonely").unwrap();
    let unused_address = Node::new(root.path(), "nobody").unwrap().ports.control.to_string();
    let line = format!("mesh join {unused_address} --token {FOREIGN}");
    let ended = node.program(Launch::Join(&line), "").limit(Duration::from_secs(20)).run().unwrap();
    expect_failure(ended, &["no member responds", &unused_address, "its UDP port is open", "7443 by default"]).unwrap();
}

fn expect_failure(ended: ProgramOutput, parts: &[&str]) -> Result<()> {
    ended.fails_with(parts).map(drop)
}

/// Checks that the node fails to start and does not become a member.
fn fails_to_start(node: &Node, launch: Launch<'_>, parts: &[&str]) -> Result<()> {
    expect_failure(node.program(launch, "").run()?, parts)?;
    ensure!(!node.dir.join("member.json").exists(), "the node became a member");
    Ok(())
}

fn in_use(cluster: &Cluster) -> Result<()> {
    let twin = Node::new(cluster.root(), "n1")?;
    expect_failure(twin.program(Launch::Up, "").run()?, &["in use", &cluster.nodes[0].dir.display().to_string()])?;
    cluster.nodes[0].status().map(drop)
}

fn members(cluster: &Cluster, expect: usize) -> Result<()> {
    let found = cluster.nodes[0].status()?["members"].as_array().map_or(0, Vec::len);
    ensure!(found == expect, "{found} members instead of {expect}");
    Ok(())
}

fn tokens(cluster: &Cluster, root: &Path) -> Result<()> {
    let first = &cluster.nodes[0];
    let make = |arguments: &str| -> Result<String> {
        let line = first.command(&format!("token create {arguments}")).run()?.prints(&["mesh join", "mesh1."])?;
        Ok(line.trim().to_owned())
    };
    let rejects = |line: &str, parts: &[&str]| fails_to_start(&Node::new(root, "stranger")?, Launch::Join(line), parts);
    let wrong_secret = {
        let (head, secret) = cluster.join_command.rsplit_once('.').context("no secret")?;
        let other = make("")?;
        let (_, other) = other.rsplit_once('.').context("no secret")?;
        ensure!(other != secret, "two tokens share a secret");
        format!("{head}.{other}")
    };
    rejects(&wrong_secret, &["token", "wrong secret", "mesh token create"])?;
    let foreign = format!("mesh join {} --token {FOREIGN}", first.ports.control);
    rejects(&foreign, &["does not match the token", "CA key hash", "mesh token create"])?;
    let cut = &cluster.join_command[..cluster.join_command.len() - 3];
    rejects(cut, &["token has an invalid", "paste it again"])?;
    let brief = make("--ttl 1s")?;
    eventually("the token expires", Duration::from_secs(10), || {
        first.command("token list").run()?.prints(&["expired"])
    })?;
    rejects(&brief, &["has expired", "mesh token create"])?;
    let revoked = make("")?;
    let id = revoked.split('.').rev().nth(1).context("no id")?.to_owned();
    first.command("token list").run()?.prints(&[&id])?;
    let token = revoked.split_whitespace().last().context("no token")?;
    first.command(&format!("token revoke {token}")).run()?.prints(&[&format!("token {id} revoked")])?;
    first.command("token list").run()?.prints(&[&format!("!{id}")])?;
    first.command(&format!("token revoke {id}")).run()?.fails_with(&[&id, "mesh token list"])?;
    rejects(&revoked, &[&id, "unknown or was revoked", "mesh token create"])?;
    members(cluster, 1)
}
