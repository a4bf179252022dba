//! An abstract datagram transport, which lets the real endpoint run on a simulated network.

use std::fmt::Debug;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use ipnet::IpNet;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};

/// An unreliable datagram transport.
pub trait Datagrams: Send + Sync + Debug + 'static {
    /// Sends or drops one datagram. Must not block.
    ///
    /// # Errors
    /// Fails if the network is permanently gone.
    fn send(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()>;

    /// Polls for one datagram and returns its length and sender.
    fn poll_receive(&self, context: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<(usize, SocketAddr)>>;

    /// Returns the address at which peers reach this end.
    ///
    /// # Errors
    /// Fails if the address is unknown.
    fn local_address(&self) -> io::Result<SocketAddr>;

    /// Sends a datagram that expires after this many hops. A network without routers need not support that.
    fn send_with_hop_limit(&self, _to: SocketAddr, _hops: u8) {}

    /// Returns this end's addresses with their prefix lengths.
    fn local_networks(&self) -> Vec<IpNet> {
        self.local_address().iter().map(|address| address.ip().into()).collect()
    }
}

/// Adapts [`Datagrams`] to quinn's socket trait.
#[derive(Debug)]
pub(crate) struct Adapter(pub(crate) Arc<dyn Datagrams>);

/// Sending never blocks.
#[derive(Debug)]
pub(crate) struct AlwaysWritable;

impl UdpPoller for AlwaysWritable {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

impl AsyncUdpSocket for Adapter {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.0.send(transmit.contents, transmit.destination)
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let Some(buffer) = buffers.first_mut() else { return Poll::Ready(Ok(0)) };
        let Some(meta) = meta.first_mut() else { return Poll::Ready(Ok(0)) };

        let (length, from) = ready!(self.0.poll_receive(context, buffer))?;
        *meta = RecvMeta { addr: from, len: length, stride: length, ..RecvMeta::default() };
        Poll::Ready(Ok(1))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0.local_address()
    }
}

impl crate::router::Socket for Adapter {
    fn send(&self, transmit: &Transmit<'_>) {
        let _ = self.try_send(transmit);
    }

    fn max_segments(&self) -> usize {
        1
    }

    fn send_with_hop_limit(&self, to: SocketAddr, hops: u8) {
        self.0.send_with_hop_limit(to, hops);
    }

    fn local_networks(&self) -> Vec<IpNet> {
        self.0.local_networks()
    }
}

pub(crate) mod demux;
pub mod tcp;
#[cfg(test)]
mod tests;
pub mod udp;
