//! Tests that nodes with 256 MiB for each process serve other clients while one address floods their ports.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster::{Program, Sandbox, eventually};

const MEMORY_BYTES: usize = 256 << 20;
const TIMEOUT: Duration = Duration::from_secs(90);

/// The voter, and a member that relays API connections to it.
const NODES: [&str; 2] = ["node-1", "node-2"];

/// A flooded port, and the node from which another client uses it.
struct Target {
    address: SocketAddr,
    visitor_namespace: String,
}

impl Target {
    fn visit(&self) -> Result<()> {
        let scheme = if matches!(self.address.port(), 80 | 10256) { "http" } else { "https" };
        let curl = format!("curl -sSik --noproxy * -m 8 {scheme}://{}/healthz", self.address);
        run("nsenter", &format!("--net=/run/netns/{} {curl}", self.visitor_namespace)).map(drop)
    }

    /// Opens connections that send `sent` and then nothing, and holds each until the node closes it.
    fn flood(&self, thousands: usize, sent: &[u8]) -> Result<()> {
        let mut held = Vec::new();
        for _ in 0..thousands {
            for _ in 0..1000 {
                let mut stream = self.connect()?;
                // The node may have shed the connection already.
                if stream.write_all(sent).is_ok() {
                    stream.set_nonblocking(true)?;
                    held.push(stream);
                }
            }

            self.visit()?;
            held.retain_mut(is_open);
        }
        Ok(())
    }

    /// Retries sooner than the kernel, which waits a second when the listen backlog is full.
    fn connect(&self) -> Result<TcpStream> {
        eventually("a connection", TIMEOUT, || {
            Ok(TcpStream::connect_timeout(&self.address, Duration::from_millis(20))?)
        })
    }
}

fn is_open(stream: &mut TcpStream) -> bool {
    stream.read_to_end(&mut Vec::new()).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

fn run(program: &str, arguments: &str) -> Result<String> {
    Program::new(Path::new(program), arguments).run()?.prints(&[])
}

/// Caps the heap of a node's Mesh processes, which abort beyond it. Returns their IDs.
fn limit_memory(sandbox: &Sandbox, node: &str) -> Result<Vec<String>> {
    let mut limited = Vec::new();
    for pid in run("ip", &format!("netns pids {}", sandbox.namespace(node)))?.lines() {
        if std::fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name.starts_with("mesh")) {
            run("prlimit", &format!("--pid {pid} --data={MEMORY_BYTES} --core=0"))?;
            limited.push(pid.to_owned());
        }
    }

    ensure!(limited.len() >= 2, "found only the processes {limited:?} on {node}");
    Ok(limited)
}

#[test]
fn other_clients_are_served_during_a_flood() -> Result<()> {
    connection_budget::raise_open_file_limit();
    let sandbox = Sandbox::start("fairness", NODES.len())?;
    let kubectl = sandbox.newest(NODES[0]);
    kubectl.prints("create ingress web --rule=a.test/*=web:80,tls", "", &["created"])?;

    let processes = [limit_memory(&sandbox, NODES[0])?, limit_memory(&sandbox, NODES[1])?].concat();
    let mut watches = Vec::new();
    for node in NODES {
        let watch = sandbox.newest(node).follow("get namespaces --watch")?;
        watch.wait_for_line("default")?;
        watches.push(watch);
    }

    let large_head = [b"GET / HTTP/1.1\r\nx: ", &[b'a'; 60_000][..]].concat();
    // An unfinished HEADERS frame, in which each byte stands for a whole header.
    let compressed_head =
        [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\0\x05\0\x01\0\0\0\0\x01", &[0x95; 0x500][..]].concat();

    for (node, port) in [(0, 80), (0, 443), (0, 6443), (1, 6443), (0, 10250), (0, 10256)] {
        let address = SocketAddr::new(sandbox.address(NODES[node])?.parse()?, port);
        let target = Target { address, visitor_namespace: sandbox.namespace(NODES[1 - node]) };
        eventually("the port to open", TIMEOUT, || target.visit())?;

        target.flood(20, b"")?;
        if port == 80 {
            target.flood(6, &large_head)?;
            target.flood(6, &compressed_head)?;
        }
    }

    kubectl.prints("create namespace afterwards", "", &["created"])?;
    for watch in watches {
        watch.wait_for_line("afterwards")?;
    }
    for pid in processes {
        ensure!(Path::new(&format!("/proc/{pid}/exe")).exists(), "process {pid} has exited");
    }

    kubectl.prints("get --raw /metrics", "", &["mesh_connections_shed_total{listener=\"kubelet\""])?;
    Ok(())
}
