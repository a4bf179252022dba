//! Relays datagrams through the host's sockets, with one socket for each flow.

use std::collections::HashMap;
use std::hash::Hash;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;

use socket2::{Domain, Protocol, SockRef, Socket, Type};
use tokio::net::UdpSocket;
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout};

/// Maximum flows in one table. Each DNS query is a flow, so the one that was idle for longest makes way for a new one.
const FLOWS_MAX: usize = 1024;

/// How long a flow waits for a reply. Conntrack keeps a UDP stream for as long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// A datagram must be shorter than this. It is twice the largest DNS response that resolvers request.
pub(super) const DATAGRAM_MAX: usize = 8 << 10;

/// The open flows by key.
pub(super) struct Flows<K> {
    flows: HashMap<K, Flow>,
}

struct Flow {
    /// The task owns the socket, which is closed when the task ends.
    socket: Weak<UdpSocket>,
    task: AbortHandle,
    last_sent: Instant,
}

impl Drop for Flow {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl<K> Default for Flows<K> {
    fn default() -> Self {
        Self { flows: HashMap::new() }
    }
}

impl<K: Copy + Eq + Hash> Flows<K> {
    /// Sends a datagram. A new flow gets its socket from `open`, and passes each reply or a final error to `on_reply`.
    pub(super) fn send(
        &mut self,
        key: K,
        payload: &[u8],
        open: impl FnOnce() -> io::Result<UdpSocket>,
        on_reply: impl Fn(io::Result<&[u8]>) + Send + 'static,
    ) -> io::Result<()> {
        if let Some(flow) = self.flows.get_mut(&key)
            && let Some(socket) = flow.socket.upgrade()
        {
            flow.last_sent = Instant::now();
            return send_or_drop(&socket, payload);
        }

        let socket = Arc::new(open()?);
        send_or_drop(&socket, payload)?;

        if self.flows.len() >= FLOWS_MAX
            && let Some((&oldest, _)) = self.flows.iter().min_by_key(|(_, flow)| flow.last_sent)
        {
            self.flows.remove(&oldest);
        }

        let weak = Arc::downgrade(&socket);
        let task = tokio::spawn(receive_replies(socket, on_reply)).abort_handle();
        self.flows.insert(key, Flow { socket: weak, task, last_sent: Instant::now() });
        Ok(())
    }
}

/// Sends without waiting. Tokio's `try_send` would drop the first datagram of a socket that it has not polled yet.
fn send_or_drop(socket: &UdpSocket, payload: &[u8]) -> io::Result<()> {
    match SockRef::from(socket).send(payload) {
        Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
        _ => Ok(()),
    }
}

async fn receive_replies(socket: Arc<UdpSocket>, on_reply: impl Fn(io::Result<&[u8]>)) {
    let mut buffer = vec![0; DATAGRAM_MAX];
    while let Ok(received) = timeout(IDLE_TIMEOUT, socket.recv(&mut buffer)).await {
        match received {
            // The kernel has truncated it.
            Ok(DATAGRAM_MAX) => {}
            Ok(length) => on_reply(Ok(&buffer[..length])),
            Err(error) => return on_reply(Err(error)),
        }
    }
}

/// Opens a UDP socket of the host.
pub(super) fn connect_udp(server: SocketAddr) -> io::Result<UdpSocket> {
    connect(Socket::new(Domain::for_address(server), Type::DGRAM, None)?, server)
}

/// Opens a raw socket of the host. It sends ICMP messages, and receives them with their IP header.
pub(super) fn connect_icmp(server: Ipv4Addr) -> io::Result<UdpSocket> {
    connect(Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::ICMPV4))?, SocketAddr::from((server, 0)))
}

fn connect(socket: Socket, server: SocketAddr) -> io::Result<UdpSocket> {
    socket.set_nonblocking(true)?;
    socket.connect(&server.into())?;
    UdpSocket::from_std(socket.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn full_table_closes_the_flow_that_was_idle_for_longest() {
        let server = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let open = || connect_udp(server.local_addr()?);
        let mut flows = Flows::default();

        // The entries of ended flows fill the table, so that the test needs few descriptors.
        flows.send(0, b"", open, |_| {}).unwrap();
        for key in 1..FLOWS_MAX {
            tokio::time::advance(Duration::from_millis(1)).await;
            let task = tokio::spawn(async {}).abort_handle();
            flows.flows.insert(key, Flow { socket: Weak::new(), task, last_sent: Instant::now() });
        }

        flows.send(0, b"", open, |_| {}).unwrap();
        flows.send(FLOWS_MAX, b"", open, |_| {}).unwrap();
        assert_eq!([0, 1, 2, FLOWS_MAX].map(|key| flows.flows.contains_key(&key)), [true, false, true, true]);
    }
}
