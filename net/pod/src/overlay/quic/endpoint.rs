//! Opens QUIC connections, and finds the connection of each received packet.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use bytes::BytesMut;
use net_cluster::pool::ConnectError;
use net_cluster::tls::SERVER_NAME;
use parking_lot::Mutex;
use quinn::udp::RecvMeta;
use quinn_proto::{
    ClientConfig, ConnectionEvent, ConnectionHandle, DatagramEvent, EndpointConfig, Incoming, ServerConfig, Transmit,
    VarInt,
};
use tokio::sync::{Notify, mpsc};

use super::connection::{Connection, Received, Shared};
use crate::overlay::port::{Port, UdpPath};

/// Maximum packets that wait for the main thread. Further ones are dropped, as by a full socket buffer.
const HANDSHAKE_QUEUE: usize = 1024;

/// This bit is set in the first byte of handshake packets (RFC 9000 §17.2).
const LONG_HEADER: u8 = 0x80;

/// A packet that the receive thread leaves to the main thread, because handshakes are slow and open to anyone.
enum Deferred {
    Handshake(BytesMut, UdpPath),
    /// A packet that must not overtake its connection's handshake.
    Early(Arc<Shared>, ConnectionEvent),
}

/// Consecutive packets of one connection.
struct Run {
    handle: ConnectionHandle,
    connection: Arc<Shared>,
    packets: Vec<ConnectionEvent>,
}

/// Both fields change under one lock, because quinn reuses handles.
struct Table {
    quic: quinn_proto::Endpoint,
    connections: HashMap<ConnectionHandle, Arc<Shared>>,
    is_closed: bool,
}

/// The QUIC side of the overlay's port.
pub(in crate::overlay) struct Endpoint {
    table: Mutex<Table>,
    port: Arc<Port>,
    is_ipv6: bool,
    defer: mpsc::Sender<Deferred>,
    deferred: tokio::sync::Mutex<mpsc::Receiver<Deferred>>,
    connection_ended: Notify,
}

impl Endpoint {
    pub(in crate::overlay) fn new(
        config: EndpointConfig,
        server: ServerConfig,
        port: Arc<Port>,
    ) -> io::Result<Arc<Self>> {
        let allow_mtu_discovery = true;
        let quic = quinn_proto::Endpoint::new(Arc::new(config), Some(Arc::new(server)), allow_mtu_discovery, None);
        let (defer, deferred) = mpsc::channel(HANDSHAKE_QUEUE);

        Ok(Arc::new(Self {
            table: Mutex::new(Table { quic, connections: HashMap::new(), is_closed: false }),
            is_ipv6: port.local_address()?.is_ipv6(),
            port,
            defer,
            deferred: deferred.into(),
            connection_ended: Notify::new(),
        }))
    }

    /// Handles a receive buffer of QUIC packets, and returns the datagrams of authorized peers.
    pub(in crate::overlay) fn receive(&self, buffer: &[u8], meta: &RecvMeta) -> Vec<Received> {
        let mut received = Vec::new();
        for Run { connection, packets, .. } in self.split(buffer, meta) {
            if connection.is_handshaking() {
                for packet in packets {
                    let _ = self.defer.try_send(Deferred::Early(connection.clone(), packet));
                }
            } else {
                received.extend(connection.receive(packets));
            }
        }
        received
    }

    /// Groups packets by connection, and defers those of handshakes.
    fn split(&self, buffer: &[u8], meta: &RecvMeta) -> Vec<Run> {
        let now = Instant::now();
        let path = UdpPath { to: meta.addr, from: meta.dst_ip };
        let step = meta.stride.max(1);
        let mut rest = BytesMut::from(buffer);
        let mut runs: Vec<Run> = Vec::new();
        let mut locked = None;

        while !rest.is_empty() {
            let packet = rest.split_to(step.min(rest.len()));
            if packet[0] & LONG_HEADER != 0 {
                let _ = self.defer.try_send(Deferred::Handshake(packet, path));
                continue;
            }

            // The lock is taken at the first packet that needs it, and held for the rest of the buffer.
            let table = locked.get_or_insert_with(|| self.table.lock());
            let Some(DatagramEvent::ConnectionEvent(handle, event)) = self.route(table, now, packet, path) else {
                continue;
            };

            if let Some(run) = runs.last_mut().filter(|run| run.handle == handle) {
                run.packets.push(event);
            } else if let Some(connection) = table.connections.get(&handle).cloned() {
                let mut packets = Vec::with_capacity(1 + rest.len().div_ceil(step));
                packets.push(event);
                runs.push(Run { handle, connection, packets });
            }
        }
        runs
    }

    /// Finds a packet's connection. Sends quinn's response, such as a stateless reset, if there is none.
    fn route(&self, table: &mut Table, now: Instant, packet: BytesMut, path: UdpPath) -> Option<DatagramEvent> {
        let mut response = Vec::new();
        let event = table.quic.handle(now, path.to, path.from, None, packet, &mut response);
        if let Some(DatagramEvent::Response(transmit)) = &event {
            self.respond(transmit, &response);
        }
        event
    }

    fn respond(&self, transmit: &Transmit, response: &[u8]) {
        self.port.post(UdpPath { to: transmit.destination, from: transmit.src_ip }, &response[..transmit.size]);
    }

    /// Advances all handshakes, including dialed ones, until a peer starts a new one. The caller must accept, retry or
    /// refuse it.
    pub(in crate::overlay) async fn next_incoming(&self) -> Option<Incoming> {
        let mut deferred = self.deferred.lock().await;
        loop {
            match deferred.recv().await? {
                Deferred::Early(connection, packet) => connection.handle(packet),
                Deferred::Handshake(packet, path) => {
                    if let Some(incoming) = self.handle_handshake(packet, path) {
                        return Some(incoming);
                    }
                }
            }
        }
    }

    /// Passes a handshake packet to its connection. Returns a value only if the packet starts a new connection.
    fn handle_handshake(&self, packet: BytesMut, path: UdpPath) -> Option<Incoming> {
        let mut table = self.table.lock();
        match self.route(&mut table, Instant::now(), packet, path)? {
            DatagramEvent::NewConnection(incoming) => Some(incoming),
            DatagramEvent::ConnectionEvent(handle, event) => {
                let connection = table.connections.get(&handle)?.clone();
                drop(table);
                connection.handle(event);
                None
            }
            DatagramEvent::Response(_) => None,
        }
    }

    /// Continues a peer's handshake. Returns `None` if its first packet is unacceptable.
    pub(in crate::overlay) fn accept(self: &Arc<Self>, incoming: Incoming) -> Option<Connection> {
        let mut response = Vec::new();
        let mut table = self.table.lock();

        match table.quic.accept(incoming, Instant::now(), &mut response, None) {
            Ok((handle, quic)) => Some(self.register(&mut table, handle, quic)),
            Err(error) => {
                self.respond(&error.response?, &response);
                None
            }
        }
    }

    /// Asks a peer to prove its address first.
    pub(in crate::overlay) fn retry(&self, incoming: Incoming) {
        let mut response = Vec::new();
        let retried = self.table.lock().quic.retry(incoming, &mut response);

        match retried {
            Ok(transmit) => self.respond(&transmit, &response),
            Err(error) => self.refuse(error.into_incoming()),
        }
    }

    pub(in crate::overlay) fn refuse(&self, incoming: Incoming) {
        let mut response = Vec::new();
        let transmit = self.table.lock().quic.refuse(incoming, &mut response);
        self.respond(&transmit, &response);
    }

    /// Dials an address, without a timeout.
    pub(in crate::overlay) async fn connect(
        self: &Arc<Self>,
        config: ClientConfig,
        address: SocketAddr,
    ) -> Result<Connection, ConnectError> {
        let connection = self.dial(config, address)?;
        Ok(connection.established().await?)
    }

    fn dial(self: &Arc<Self>, config: ClientConfig, address: SocketAddr) -> Result<Connection, quinn::ConnectError> {
        // The address must be spelled as the socket will report it in the responses.
        let address = match address {
            SocketAddr::V4(v4) if self.is_ipv6 => (v4.ip().to_ipv6_mapped(), v4.port()).into(),
            SocketAddr::V6(_) if !self.is_ipv6 => return Err(quinn::ConnectError::InvalidRemoteAddress(address)),
            _ => address,
        };

        let mut table = self.table.lock();
        if table.is_closed {
            return Err(quinn::ConnectError::EndpointStopping);
        }

        let (handle, quic) = table.quic.connect(Instant::now(), config, address, SERVER_NAME)?;
        Ok(self.register(&mut table, handle, quic))
    }

    /// Adds a connection to the table, and starts the task that runs its timers.
    fn register(
        self: &Arc<Self>,
        table: &mut Table,
        handle: ConnectionHandle,
        quic: quinn_proto::Connection,
    ) -> Connection {
        let connection = Shared::new(quic, self.port.clone());
        table.connections.insert(handle, connection.clone());
        tokio::spawn(self.clone().maintain(handle, connection.clone()));
        Connection(connection)
    }

    /// Runs a connection's timers and issues its connection IDs, until it has drained.
    async fn maintain(self: Arc<Self>, handle: ConnectionHandle, connection: Arc<Shared>) {
        loop {
            for event in connection.run_timers().await {
                let is_drained = event.is_drained();
                let mut table = self.table.lock();
                let response = table.quic.handle_event(handle, event);
                if is_drained {
                    table.connections.remove(&handle);
                    self.connection_ended.notify_one();
                    return;
                }

                drop(table);
                if let Some(response) = response {
                    connection.handle(response);
                }
            }
        }
    }

    /// Closes all connections, and waits until they have drained.
    pub(in crate::overlay) async fn close(&self, code: VarInt, reason: &str) {
        self.table.lock().is_closed = true;

        let connections: Vec<_> = self.table.lock().connections.values().cloned().collect();
        for connection in connections {
            connection.close(code, reason);
        }

        while !self.table.lock().connections.is_empty() {
            self.connection_ended.notified().await;
        }
    }
}
