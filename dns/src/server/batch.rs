//! Receives and sends several UDP packets with one system call (recvmmsg(2) and sendmmsg(2)).

use std::array;
use std::io::{IoSlice, IoSliceMut};
use std::net::UdpSocket;
use std::os::fd::AsRawFd;

use nix::sys::socket::{MsgFlags, MultiHeaders, SockaddrStorage, recvmmsg, sendmmsg};

/// Receive buffer size, larger than any query.
pub(super) const PACKET_MAX: usize = 4096;

/// Maximum packets per system call. Each needs a receive buffer for as long as the server runs.
const BATCH_SIZE: usize = 8;

/// The receive buffers of one socket.
pub(super) struct Queries {
    headers: MultiHeaders<SockaddrStorage>,
    buffers: [Vec<u8>; BATCH_SIZE],
    /// The size and sender of each received packet.
    received: Vec<(usize, Option<SockaddrStorage>)>,
}

impl Queries {
    pub(super) fn new() -> Self {
        Self {
            headers: MultiHeaders::preallocate(BATCH_SIZE, None),
            buffers: array::from_fn(|_| vec![0; PACKET_MAX]),
            received: Vec::new(),
        }
    }

    /// Waits for one packet, and also takes those that are queued behind it.
    pub(super) fn receive(&mut self, socket: &UdpSocket) -> nix::Result<()> {
        self.received.clear();

        let mut slices = self.buffers.each_mut().map(|buffer| [IoSliceMut::new(buffer)]);
        let packets = recvmmsg(socket.as_raw_fd(), &mut self.headers, &mut slices, MsgFlags::MSG_WAITFORONE, None)?;
        self.received.extend(packets.map(|packet| (packet.bytes, packet.address)));
        Ok(())
    }

    /// Returns the received packets and their senders.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], &SockaddrStorage)> {
        let packets = self.buffers.iter().zip(&self.received);
        packets.filter_map(|(buffer, (size, client))| Some((&buffer[..*size], client.as_ref()?)))
    }
}

/// The responses to one batch of queries.
pub(super) struct Responses {
    headers: MultiHeaders<SockaddrStorage>,
    buffers: [Vec<u8>; BATCH_SIZE],
    clients: Vec<Option<SockaddrStorage>>,
}

impl Responses {
    pub(super) fn new() -> Self {
        Self { headers: MultiHeaders::preallocate(BATCH_SIZE, None), buffers: Default::default(), clients: Vec::new() }
    }

    /// Returns the buffer for the next response.
    pub(super) fn next_buffer(&mut self) -> &mut Vec<u8> {
        &mut self.buffers[self.clients.len()]
    }

    /// Queues the contents of [`Self::next_buffer`].
    pub(super) fn push(&mut self, client: SockaddrStorage) {
        self.clients.push(Some(client));
    }

    /// Sends the queued responses without blocking. Returns how many could not be sent.
    pub(super) fn send(&mut self, socket: &UdpSocket) -> u64 {
        let slices = self.buffers.each_ref().map(|buffer| [IoSlice::new(buffer)]);
        let mut next = 0;
        let mut dropped = 0;

        while next < self.clients.len() {
            let clients = &self.clients[next..];
            match sendmmsg(socket.as_raw_fd(), &mut self.headers, &slices[next..], clients, [], MsgFlags::MSG_DONTWAIT)
            {
                Ok(sent) => next += sent.count(),
                // The error is that of the first packet. One unreachable client must not cost the others their responses.
                Err(_) => {
                    next += 1;
                    dropped += 1;
                }
            }
        }

        self.clients.clear();
        dropped
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;

    #[test]
    fn each_client_gets_its_response_when_another_cannot_be_sent() {
        const FAILING: u8 = 2;

        for address in ["127.0.0.1:0", "[::1]:0"] {
            let bind = || UdpSocket::bind(address.parse::<SocketAddr>().unwrap()).unwrap();
            let server = bind();
            let clients: Vec<_> = (0..20u8).map(|id| (id, bind())).collect();
            for (id, client) in &clients {
                client.send_to(&[*id], server.local_addr().unwrap()).unwrap();
            }

            let mut queries = Queries::new();
            let mut responses = Responses::new();
            let mut handled = 0;
            let mut dropped = 0;
            while handled < clients.len() {
                queries.receive(&server).unwrap();
                for (packet, client) in queries.iter() {
                    // No datagram can have 70,000 bytes.
                    *responses.next_buffer() = packet.repeat(if packet == [FAILING] { 70_000 } else { 2 });
                    responses.push(*client);
                    handled += 1;
                }
                dropped += responses.send(&server);
            }
            assert_eq!(dropped, 1);

            for (id, client) in clients.iter().filter(|(id, _)| *id != FAILING) {
                let mut buffer = [0; 8];
                let size = client.recv(&mut buffer).unwrap();
                assert_eq!(buffer[..size], [*id; 2]);
            }
        }
    }
}
