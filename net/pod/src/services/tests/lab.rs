//! A test fixture: a node with pods and a neighbour, in network namespaces.

use std::io::{self, Read, Write};
use std::net::{IpAddr, Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use super::super::*;
use super::{node_network, topology};
use crate::pod::{PodNetwork, PodNetworkConfig};
use crate::testing::lab::{Machine, PACKET_TIMEOUT};

/// The addresses of the node and its neighbour on their shared link.
pub(crate) const NODE: &str = "192.0.2.1";
pub(crate) const NEIGHBOUR: &str = "192.0.2.2";
pub(crate) const NODE_V6: &str = "2001:db8::1";
const NEIGHBOUR_V6: &str = "2001:db8::2";

/// A node that serves Services.
pub(crate) struct Lab {
    pub(crate) node: Machine,
    pub(crate) neighbour: Machine,
    pub(crate) proxy: Proxy,
    network: PodNetwork,
    runtime: tokio::runtime::Runtime,
    _dir: tempfile::TempDir,
}

impl Lab {
    /// Panics if not running as root.
    pub(crate) fn start() -> Self {
        let node = Machine::new();
        let neighbour = Machine::new();
        node.connect(&neighbour, 1500, &[NODE, NODE_V6], &[NEIGHBOUR, NEIGHBOUR_V6]);

        let dir = tempfile::tempdir().unwrap();
        let state_dir = dir.path().join("state");
        let config = PodNetworkConfig { ranges: node_network().own_pods, state_dir, mtu: 1280 };
        let network = node.run(|| PodNetwork::open(config).unwrap());

        // Add the route to Services with the overlay source address, as the overlay would.
        for (range, own) in [("10.43.0.0/16", "10.42.0.1"), ("fd43::/112", "fd42:1::1")] {
            node.add_address("lo", own.parse().unwrap());
            let route = ["route", "replace", range, "dev", "lo", "src", own];
            node.run(|| assert!(std::process::Command::new("ip").args(route).status().unwrap().success()));
        }

        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let proxy = Proxy::new(Table::new(node_network(), topology()), Nft::default());
        Self { node, neighbour, proxy, network, runtime, _dir: dir }
    }

    /// Creates a pod and returns it with its IPv4 address.
    pub(crate) fn pod(&self, uid: &str) -> (Machine, IpAddr) {
        let (pod, addresses) = self.dual_pod(uid);
        (pod, addresses[0])
    }

    /// Creates a pod and returns it with its addresses, IPv4 first.
    pub(crate) fn dual_pod(&self, uid: &str) -> (Machine, Vec<IpAddr>) {
        let attached = self.runtime.block_on(self.network.attach(uid)).unwrap();
        (Machine::mounted(&attached.netns), attached.addresses)
    }

    /// Applies `change` to the table and the kernel. Returns the number of changed elements.
    pub(crate) fn change(&mut self, change: impl FnOnce(&mut Table)) -> usize {
        change(&mut self.proxy.table);
        let proxy = &mut self.proxy;
        self.node.run(|| block_on(proxy.sync()).unwrap())
    }

    /// Makes the proxy compare its table with the kernel's, as after a notification.
    pub(crate) fn repair(&mut self) -> usize {
        self.proxy.invalidate();
        self.change(|_| {})
    }

    /// Simulates a restarted process with no state.
    pub(crate) fn restart(&mut self) {
        self.proxy = Proxy::new(Table::new(node_network(), topology()), Nft::default());
    }

    /// Returns nft's text listing of the table.
    pub(crate) fn listing(&self) -> String {
        let list = || std::process::Command::new("nft").args(["list", "table", "inet", "mesh"]).output().unwrap();
        String::from_utf8(self.node.run(list).stdout).unwrap()
    }
}

pub(super) fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

impl Drop for Lab {
    fn drop(&mut self) {
        self.runtime.block_on(self.network.dismantle()).unwrap();
    }
}

/// Replies with `name client-address` to each datagram and to each byte on a TCP connection, until the process exits.
pub(crate) fn serve(machine: &Machine, name: &str, port: u16) {
    let listener = machine.run(|| TcpListener::bind(("::", port)).unwrap());
    let tcp = name.to_owned();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = stream.unwrap();
            let name = tcp.clone();
            std::thread::spawn(move || {
                let mut byte = [0];
                while let (Ok(1), Ok(peer)) = (stream.read(&mut byte), stream.peer_addr()) {
                    if writeln!(stream, "{name} {}", peer.ip().to_canonical()).is_err() {
                        return;
                    }
                }
            });
        }
    });

    let socket = machine.run(|| UdpSocket::bind(("::", port)).unwrap());
    let udp = name.to_owned();
    std::thread::spawn(move || {
        let mut byte = [0];
        while let Ok((_, peer)) = socket.recv_from(&mut byte) {
            let _ = socket.send_to(format!("{udp} {}\n", peer.ip().to_canonical()).as_bytes(), peer);
        }
    });
}

/// A connection that stays open.
pub(crate) struct Connection(TcpStream);

impl Connection {
    pub(crate) fn open(machine: &Machine, to: &str) -> io::Result<Self> {
        let to: SocketAddr = to.parse().unwrap();
        let stream = machine.attempt(|| TcpStream::connect_timeout(&to, PACKET_TIMEOUT))?;
        stream.set_read_timeout(Some(Duration::from_secs(2)))?;
        Ok(Self(stream))
    }

    /// Waits for a byte without sending anything.
    pub(crate) fn listen(&mut self) -> io::Result<()> {
        self.0.read_exact(&mut [0])
    }

    /// Sends a byte and reads the response line.
    pub(crate) fn query(&mut self) -> io::Result<String> {
        self.0.write_all(b"?")?;

        let mut response = String::new();
        let mut byte = [0];
        while self.0.read(&mut byte)? == 1 && byte[0] != b'\n' {
            response.push(byte[0].into());
        }
        Ok(response)
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let _ = self.0.shutdown(Shutdown::Both);
    }
}

/// Opens a new connection and makes one request.
pub(crate) fn query(machine: &Machine, to: &str) -> io::Result<String> {
    Connection::open(machine, to)?.query()
}

/// A UDP client that keeps its port.
pub(crate) struct Datagrams(UdpSocket);

impl Datagrams {
    pub(crate) fn open(machine: &Machine, to: &str) -> Self {
        let to: SocketAddr = to.parse().unwrap();
        let socket = machine.run(|| UdpSocket::bind(("0.0.0.0", 0)).unwrap());
        machine.run(|| socket.connect(to).unwrap());
        socket.set_read_timeout(Some(PACKET_TIMEOUT)).unwrap();
        Self(socket)
    }

    pub(crate) fn query(&self) -> io::Result<String> {
        self.0.send(b"?")?;
        let mut response = [0; 64];
        let length = self.0.recv(&mut response)?;
        Ok(String::from_utf8_lossy(&response[..length]).trim().to_owned())
    }
}
