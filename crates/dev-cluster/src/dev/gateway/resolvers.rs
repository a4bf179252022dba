//! Makes the host's loopback name servers, such as systemd-resolved's 127.0.0.53, work on the nodes.
//!
//! A node reads the host's `/etc/resolv.conf`, but has its own loopback interface. The gateway listens there, and passes
//! each query to the same address on the host. Nodes therefore also resolve the names that only a VPN's server knows.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use dns::Upstream;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::datagrams::{self, DATAGRAM_MAX, Flows};
use super::tcp;
use crate::dev::{Sandbox, netns, visibility};

const RESOLV_CONF: &str = "/etc/resolv.conf";

/// Maximum TCP connections of one node to one server. Further ones wait to be accepted.
const CONNECTIONS_MAX: usize = 256;

/// How long a server on the same machine may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A name server's address on one node.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Listener {
    namespace: String,
    address: SocketAddr,
}

/// The listeners on all nodes.
#[derive(Default)]
pub(super) struct Resolvers {
    /// Dropping a set of tasks closes its sockets.
    tasks: BTreeMap<Listener, JoinSet<()>>,
    /// The problems that were last logged.
    problems: String,
}

impl Resolvers {
    /// Listens at each loopback name server's address on each node, and nowhere else. Returns a line for each failure.
    pub(super) fn reconcile(&mut self, sandbox: &Sandbox) -> String {
        let servers = loopback_servers(&fs::read_to_string(RESOLV_CONF).unwrap_or_default());
        let mut desired = BTreeSet::new();
        for node in sandbox.nodes().filter(|node| visibility::is_namespace(&node.namespace_file())) {
            desired.extend(servers.iter().map(|address| Listener { namespace: node.namespace(), address: *address }));
        }

        self.tasks.retain(|listener, _| desired.contains(listener));
        desired.retain(|listener| !self.tasks.contains_key(listener));

        let mut problems = String::new();
        for listener in desired {
            match serve(&listener) {
                Ok(tasks) => drop(self.tasks.insert(listener, tasks)),
                Err(error) => {
                    let Listener { namespace, address } = listener;
                    problems += &format!("cannot offer the host's name server {address} in {namespace}: {error:#}\n");
                }
            }
        }

        if problems != self.problems {
            problems.lines().for_each(|problem| eprintln!("{problem}"));
            self.problems.clone_from(&problems);
        }
        problems
    }
}

/// Returns the name servers in a `resolv.conf` that a node cannot reach through its default route.
fn loopback_servers(resolv_conf: &str) -> Vec<SocketAddr> {
    let mut servers = Upstream::from_resolv_conf(resolv_conf, &[]).servers;
    servers.retain(|server| server.ip().is_loopback());
    servers
}

fn serve(listener: &Listener) -> Result<JoinSet<()>> {
    let address = listener.address;
    let bind = || Ok((std::net::UdpSocket::bind(address)?, tcp::listen(address)?));
    let (socket, streams) = netns::within(&listener.namespace, bind)?;
    socket.set_nonblocking(true)?;

    let mut tasks = JoinSet::new();
    tasks.spawn(serve_udp(Arc::new(UdpSocket::from_std(socket)?), address));
    tasks.spawn(serve_tcp(TcpListener::from_std(streams)?, address));
    Ok(tasks)
}

async fn serve_udp(socket: Arc<UdpSocket>, server: SocketAddr) {
    let mut flows = Flows::default();
    let mut buffer = vec![0; DATAGRAM_MAX];

    // After any failure, the client repeats its query or times out.
    loop {
        let Ok((length, client)) = socket.recv_from(&mut buffer).await else { continue };
        let socket = socket.clone();
        let open = || datagrams::connect_udp(server);
        let _ = flows.send(client, &buffer[..length], open, move |reply| {
            let _ = reply.and_then(|reply| socket.try_send_to(reply, client));
        });
    }
}

async fn serve_tcp(listener: TcpListener, server: SocketAddr) {
    let mut relays = JoinSet::new();
    loop {
        tokio::select! {
            Some(_) = relays.join_next() => {}
            accepted = listener.accept(), if relays.len() < CONNECTIONS_MAX => {
                let Ok((client, _)) = accepted else { continue };
                relays.spawn(async move {
                    if let Ok(Ok(server)) = timeout(CONNECT_TIMEOUT, TcpStream::connect(server)).await {
                        tcp::relay(client, server).await;
                    }
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_servers_need_a_listener() {
        for (resolv_conf, expected) in [
            ("nameserver 127.0.0.53\noptions edns0 trust-ad\n", "[127.0.0.53:53]"),
            ("nameserver 192.0.2.53\nnameserver 127.0.1.1\nnameserver ::1\n", "[127.0.1.1:53, [::1]:53]"),
            ("nameserver 192.0.2.53\n", "[]"),
            ("", "[]"),
        ] {
            assert_eq!(format!("{:?}", loopback_servers(resolv_conf)), expected);
        }
    }
}
