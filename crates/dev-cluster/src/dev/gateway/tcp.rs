//! Relays TCP connections. The kernel in the switch's namespace is the client's peer, so there is no TCP stack here.
//!
//! A client's SYN is held until the host has connected to the server, so that a client sees a refused or unanswered
//! connection as it is. The SYN then goes back into the device, and nftables redirects it to the listener.

use std::collections::{HashSet, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use socket2::{Domain, SockRef, Socket, TcpKeepalive, Type};
use tokio::io::copy_bidirectional_with_sizes;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};
use tun_rs::AsyncDevice;

use super::packet::Endpoints;
use super::{inject, reject};

/// Maximum connections in any state. Further ones fail as if their host were unreachable.
const CONNECTIONS_MAX: usize = 4096;

/// Maximum connections that wait to be accepted.
const BACKLOG: i32 = 1024;

/// How long the host tries to connect. A client that is still waiting starts another attempt with its next SYN.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a client may take to finish its handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a connection may be idle before its client is probed. A killed node closes nothing.
const KEEPALIVE: Duration = Duration::from_secs(60);

/// The buffer for each direction of a connection.
const BUFFER_BYTES: usize = 32 << 10;

/// All outbound connections of a sandbox.
pub(super) struct Connections {
    device: Arc<AsyncDevice>,
    listener: TcpListener,
    /// The connections in `dials` and `connected`. Their repeated SYNs are ignored.
    pending: HashSet<Endpoints>,
    dials: JoinSet<Dial>,
    /// The connections whose client has not been accepted yet, oldest first.
    connected: VecDeque<Connected>,
    relays: JoinSet<()>,
}

/// A finished attempt to connect to a server.
struct Dial {
    endpoints: Endpoints,
    syn: Vec<u8>,
    /// `None` after a timeout.
    server: Option<io::Result<TcpStream>>,
}

struct Connected {
    endpoints: Endpoints,
    server: TcpStream,
    deadline: Instant,
}

impl Connections {
    pub(super) fn new(device: Arc<AsyncDevice>, listener: TcpListener) -> Self {
        Self {
            device,
            listener,
            pending: HashSet::new(),
            dials: JoinSet::new(),
            connected: VecDeque::new(),
            relays: JoinSet::new(),
        }
    }

    /// Starts to connect to the destination of a SYN.
    pub(super) fn dial(&mut self, endpoints: Endpoints, syn: &[u8]) -> io::Result<()> {
        if self.pending.contains(&endpoints) {
            return Ok(());
        }
        if self.pending.len() + self.relays.len() >= CONNECTIONS_MAX {
            return Err(io::ErrorKind::QuotaExceeded.into());
        }

        self.pending.insert(endpoints);
        let syn = syn.to_vec();
        self.dials.spawn(async move {
            let server = timeout(CONNECT_TIMEOUT, TcpStream::connect(endpoints.destination)).await.ok();
            Dial { endpoints, syn, server }
        });
        Ok(())
    }

    /// Waits for the next event of any connection, and handles it. Cancel safe.
    pub(super) async fn advance(&mut self) {
        let deadline = self.connected.front().map(|oldest| oldest.deadline);
        tokio::select! {
            Some(Ok(dial)) = self.dials.join_next() => self.on_dial(dial),
            accepted = self.listener.accept() => {
                // Accepting fails if the client has already reset its connection.
                if let Ok((client, address)) = accepted {
                    self.on_client(client, address);
                }
            }
            Some(_) = self.relays.join_next() => {}
            () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => drop(self.take(0)),
        }
    }

    fn on_dial(&mut self, dial: Dial) {
        let Dial { endpoints, syn, server } = dial;
        match server {
            Some(Ok(server)) => {
                self.connected.push_back(Connected { endpoints, server, deadline: Instant::now() + HANDSHAKE_TIMEOUT });
                inject(&self.device, &syn);
                return;
            }
            Some(Err(error)) => reject(&self.device, endpoints, &syn, &error),
            None => {}
        }
        self.pending.remove(&endpoints);
    }

    fn on_client(&mut self, client: TcpStream, address: SocketAddr) {
        let destination = SockRef::from(&client).original_dst_v4().ok().and_then(|address| address.as_socket_ipv4());

        // NAT changes the client's port if it uses the same one for two servers. The port does not matter, because all
        // new connections to one server are alike.
        let is_match = |connected: &Connected| {
            let Endpoints { source, destination: server } = connected.endpoints;
            address.ip() == *source.ip() && destination == Some(server)
        };

        if let Some(server) = self.connected.iter().position(is_match).and_then(|index| self.take(index)) {
            self.relays.spawn(relay(client, server));
        }
    }

    /// Removes an entry of `connected`, and returns its connection to the server.
    fn take(&mut self, index: usize) -> Option<TcpStream> {
        let connected = self.connected.remove(index)?;
        self.pending.remove(&connected.endpoints);
        Some(connected.server)
    }
}

/// Opens a non-blocking listener in the calling thread's network namespace.
pub(super) fn listen(address: SocketAddr) -> io::Result<std::net::TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Copies in both directions until both ends have closed. If one end fails, the other is reset.
pub(super) async fn relay(mut client: TcpStream, mut server: TcpStream) {
    let copy = async {
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        SockRef::from(&client).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE))?;
        copy_bidirectional_with_sizes(&mut client, &mut server, BUFFER_BYTES, BUFFER_BYTES).await
    };

    if copy.await.is_err() {
        for stream in [&client, &server] {
            // Closing normally would make a truncated transfer look complete.
            let _ = SockRef::from(stream).set_linger(Some(Duration::ZERO));
        }
    }
}
