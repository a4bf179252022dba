//! Measures queries per second and CPU time per query for the cluster zone. Prints one line per case. Client and server
//! share a process, so network cost is excluded.
//!
//! Run with `cargo run --release -p dns --example bench`.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use api_json::json;
use dns::{Change, Object, Server, ServerConfig, Upstream};
use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RecordType};
use tokio::net::UdpSocket;

/// Services in the zone, the cluster size targeted by the first release.
const SERVICES: usize = 5000;

/// Concurrent clients, each with one query in flight.
const CLIENTS: usize = 32;

/// Queries per client.
const QUERIES: usize = 5000;

/// Returns the `/proc` directory of the thread that serves UDP, once it has started.
fn server_thread() -> Option<PathBuf> {
    let mut threads = std::fs::read_dir("/proc/self/task").ok()?.flatten().map(|entry| entry.path());
    threads.find(|thread| std::fs::read(thread.join("comm")).is_ok_and(|name| name == b"dns\n"))
}

/// Returns the CPU time of the thread with this `/proc` directory.
fn cpu(thread: &Path) -> Duration {
    let stat = std::fs::read_to_string(thread.join("schedstat")).unwrap_or_default();
    Duration::from_nanos(stat.split(' ').next().and_then(|nanos| nanos.parse().ok()).unwrap_or_default())
}

async fn start() -> Server {
    let listen = vec![SocketAddr::from((Ipv4Addr::LOCALHOST, 0))];
    let config = ServerConfig { listen, domain: "cluster.local".into(), upstream: Upstream::default() };
    let server = Server::start(config).await.expect("a free port");
    let this_thread = Path::new("/proc/thread-self");
    let started = cpu(this_thread);
    for n in 0..SERVICES {
        let ip = format!("10.43.{}.{}", n / 250, n % 250 + 1);
        let service = json!({ "spec": { "type": "ClusterIP", "clusterIPs": [ip], "ports": [] } });
        let name = format!("s{n}");
        server.zone().apply(Change { kind: Object::Service, namespace: "a", name: &name, object: Some(&service) });
    }
    println!("apply: {:?} per Service, {SERVICES} Services", (cpu(this_thread) - started) / SERVICES as u32);
    server
}

fn question(host: &str) -> Vec<u8> {
    let mut message = Message::query();
    message.add_query(Query::query(Name::from_ascii(host).expect("a name"), RecordType::A));
    message.to_vec().expect("encodes")
}

async fn client(server: SocketAddr, host: &'static str) {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a socket");
    socket.connect(server).await.expect("an address");
    let packet = question(host);
    let mut buffer = [0; 1500];
    for _ in 0..QUERIES {
        socket.send(&packet).await.expect("sent");
        socket.recv(&mut buffer).await.expect("an answer");
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let server = start().await;
    let server_cpu = || server_thread().map(|thread| cpu(&thread)).unwrap_or_default();
    let queries = CLIENTS * QUERIES;

    for host in ["s7.a.svc.cluster.local.", "none.a.svc.cluster.local.", "s7.a.svc.cluster.local.a.svc.cluster.local."]
    {
        let started = Instant::now();
        let cpu_before = server_cpu();
        futures::future::join_all((0..CLIENTS).map(|_| client(server.addresses()[0], host))).await;

        let rate = queries as f64 / started.elapsed().as_secs_f64();
        println!("{host} {rate:.0} queries/s");
        println!("  server: {:?} CPU per query", (server_cpu() - cpu_before) / queries as u32);
    }
}
