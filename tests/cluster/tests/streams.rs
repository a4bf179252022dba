//! Tests that kubectl's streams survive a short network drop, and that a broken one never looks like a success.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{BUSYBOX, BackgroundKubectl, Direction, Kubectl, Sandbox, eventually, pod_on, step};
use serde_json::json;

/// One voter.
const CONFIG: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/streams/one_voter.yaml");

const VOTER: &str = "node-1";
const NON_VOTER: &str = "node-2";
const POD_NODE: &str = "node-3";
const POD: &str = "talker-node-3";

/// Prints the name of the test's current phase, so that a line shows that a stream still works.
const TALK: &str = "while sleep 0.5; do cat /dev/shm/phase; done";

/// The promised 8 s, less the time that adding and removing the rules takes.
const DROP: Duration = Duration::from_millis(7500);

/// How long a stream may take to fail, or a node to serve again, on a busy machine.
const LIMIT: Duration = Duration::from_secs(60);

#[test]
fn streams_survive_a_short_drop_and_fail_when_they_break() {
    let sandbox = Sandbox::start_as(cluster::mesh(), "streams", &format!("--nodes 3 --config {CONFIG}")).unwrap();
    let kubectl = sandbox.newest(VOTER);

    step("a pod prints lines and serves HTTP", || {
        let script = format!("echo start > /dev/shm/phase; httpd -p 8080 -h /dev/shm; {TALK}");
        let pod = pod_on(POD_NODE, "talker", json!({ "image": BUSYBOX, "command": ["sh", "-c", script] }));
        kubectl.prints("create -f -", &pod.to_string(), &["created"])?;
        kubectl.becomes(&format!("get pod {POD}"), &["1/1"], LIMIT).map(drop)
    });

    for node in [POD_NODE, NON_VOTER, VOTER] {
        step(&format!("streams and forwarded connections survive a drop of {node}"), || survive_drop(&sandbox, node));
    }

    // With SPDY, the death of the API server closes the connection just as the end of a command does.
    for node in [POD_NODE, VOTER] {
        step(&format!("streams fail if the control process of {node} is killed"), || {
            let streams = open_streams(&sandbox, "killed")?;
            sandbox.control_kill(node)?;
            all_fail(streams)?;
            sandbox.dev(&format!("start {node}")).map(drop)
        });
    }

    step("streams fail if the pod's node is stopped", || {
        let streams = open_streams(&sandbox, "stopped")?;
        sandbox.stop(POD_NODE, LIMIT)?;
        all_fail(streams)?;
        sandbox.dev(&format!("start {POD_NODE}")).map(drop)
    });

    step("streams fail if the pod's node dies", || {
        let streams = open_streams(&sandbox, "dead")?;
        sandbox.dev(&format!("kill {POD_NODE}"))?;
        all_fail(streams)
    });
}

/// Returns a client for each transport, through the voter and through another member.
fn clients(sandbox: &Sandbox) -> Vec<Kubectl> {
    let mut clients = Vec::new();
    for node in [VOTER, NON_VOTER] {
        for uses_websockets in ["true", "false"] {
            let kubectl = sandbox.newest(node).env("KUBECTL_REMOTE_COMMAND_WEBSOCKETS", uses_websockets);
            clients.push(kubectl.env("KUBECTL_PORT_FORWARD_WEBSOCKETS", uses_websockets));
        }
    }
    clients
}

fn set_phase(sandbox: &Sandbox, phase: &str) -> Result<()> {
    let command = format!("exec {POD} -- sh -c 'echo {phase} > /dev/shm/phase'");
    eventually("every node reaches the pod", LIMIT, || {
        [VOTER, NON_VOTER].iter().try_for_each(|node| sandbox.newest(node).prints(&command, "", &[]).map(drop))
    })
}

/// Starts `logs -f`, `exec` and `attach` with every client, and waits until each has printed `phase`.
fn open_streams(sandbox: &Sandbox, phase: &str) -> Result<Vec<BackgroundKubectl>> {
    set_phase(sandbox, phase)?;

    let commands =
        [format!("logs -f --tail=0 {POD}"), format!("exec {POD} -- sh -c '{TALK}'"), format!("attach {POD}")];
    let mut streams = Vec::new();
    for kubectl in clients(sandbox) {
        for command in &commands {
            streams.push(kubectl.follow(command)?);
        }
    }

    streams.iter().try_for_each(|stream| stream.wait_for_line(phase).map(drop))?;
    Ok(streams)
}

fn all_fail(streams: Vec<BackgroundKubectl>) -> Result<()> {
    for (index, stream) in streams.into_iter().enumerate() {
        let message = stream.wait_for_failure(LIMIT).with_context(|| format!("stream {index}"))?;
        println!("    {message}");
    }
    Ok(())
}

fn survive_drop(sandbox: &Sandbox, node: &str) -> Result<()> {
    let streams = open_streams(sandbox, "before")?;
    let forwards: Vec<_> = clients(sandbox).iter().map(Forward::start).collect::<Result<_>>()?;

    let mut connections: Vec<_> = forwards.iter().map(Forward::connect).collect::<Result<_>>()?;
    for forward in &forwards {
        // The connections are forwarded in order, so the idle one is established once a later one has worked.
        fetch_phase(forward.connect()?, "before")?;
    }

    let others: Vec<_> = sandbox.names().into_iter().filter(|name| name != node).collect();
    sandbox.cut(node, &others, Direction::Both)?;
    for forward in &forwards {
        connections.push(forward.connect()?);
    }

    // awaited: the duration of the fault
    std::thread::sleep(DROP);
    sandbox.heal()?;

    set_phase(sandbox, "after")?;
    streams.iter().try_for_each(|stream| stream.wait_for_line("after").map(drop))?;
    connections.into_iter().try_for_each(|connection| fetch_phase(connection, "after"))
}

/// A running `kubectl port-forward` to the pod's HTTP server.
struct Forward {
    _kubectl: BackgroundKubectl,
    address: String,
}

impl Forward {
    fn start(kubectl: &Kubectl) -> Result<Self> {
        let kubectl = kubectl.follow(&format!("port-forward --address 127.0.0.1 {POD} :8080"))?;
        let line = kubectl.wait_for_line("Forwarding from")?;
        let address = line.split_whitespace().nth(2).context("the line has no address")?.to_owned();
        Ok(Self { _kubectl: kubectl, address })
    }

    fn connect(&self) -> Result<TcpStream> {
        Ok(TcpStream::connect(&self.address)?)
    }
}

fn fetch_phase(mut connection: TcpStream, expected: &str) -> Result<()> {
    connection.set_read_timeout(Some(LIMIT))?;
    connection.write_all(b"GET /phase HTTP/1.0\r\n\r\n")?;

    let mut response = String::new();
    connection.read_to_string(&mut response)?;
    ensure!(response.trim_end().ends_with(expected), "the response is {response:?}");
    Ok(())
}
