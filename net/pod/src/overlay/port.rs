//! The overlay's UDP port. QUIC and encrypted datagrams share one socket, so that firewalls need only one rule.
//!
//! The receive thread reads both. It distinguishes them by QUIC's fixed bit,
//! which peers keep set unless greasing is negotiated (RFC 9287). Packets are batched with `UDP_SEGMENT` and `UDP_GRO`
//! where those work.

use std::io::{self, ErrorKind, IoSliceMut};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use net_cluster::router::{self, DetourFlag, Router, is_virtual};
use net_cluster::socket::udp::{SendState, register_fd};
use nix::sys::socket::{setsockopt, sockopt};
use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::timeout;
use tracing::{info, warn};

/// How long to wait for space in the send buffer before dropping packets.
const SEND_TIMEOUT: Duration = Duration::from_millis(20);

/// The addresses for sending to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct UdpPath {
    /// The peer's address.
    pub(super) to: SocketAddr,
    /// The local address that the peer sent to, if known. Its firewall or NAT accepts replies only from that address.
    pub(super) from: Option<IpAddr>,
}

/// The overlay's UDP socket.
#[derive(Debug)]
pub(super) struct Port {
    shared: Arc<SendState>,
    state: UdpSocketState,
    /// Whether to send with GSO.
    offload: AtomicBool,
    /// The kernel's limit for a GSO batch. Quinn permanently lowers its own copy to 1 after `EINVAL`, which older kernels
    /// also return for a batch that merely exceeds the MTU.
    gso_segments: usize,
    /// Handles virtual addresses and detours. It sends through this port in turn.
    router: OnceLock<(Weak<Router>, DetourFlag)>,
}

impl Port {
    /// Wraps a bound socket. `offload` enables GSO and GRO.
    pub(super) fn new(socket: UdpSocket, offload: bool) -> io::Result<Self> {
        let state = UdpSocketState::new((&socket).into())?;
        if !offload {
            setsockopt(&socket, sockopt::UdpGroSegment, &false)?;
        }

        let gso_segments = state.max_gso_segments();
        Ok(Self {
            shared: SendState::of(socket),
            state,
            offload: offload.into(),
            gso_segments,
            router: OnceLock::new(),
        })
    }

    pub(super) fn set_router(&self, router: &Arc<Router>) {
        let _ = self.router.set((Arc::downgrade(router), router.detour_flag()));
    }

    /// Passes datagrams to the router if `to` is a virtual address or has a detour, and returns whether it did.
    fn reroute(&self, to: SocketAddr, datagrams: &[u8], step: usize) -> bool {
        // Without a router, datagrams for a virtual address are dropped.
        let Some((router, has_detours)) = self.router.get() else { return is_virtual(to) };
        if !is_virtual(to) {
            return has_detours.is_set() && router.upgrade().is_some_and(|router| router.divert(to, datagrams, step));
        }

        if let Some(router) = router.upgrade() {
            router.send(to, datagrams, step);
        }
        true
    }

    /// Returns a readiness handle. Call this on the runtime that awaits it.
    pub(super) fn readable(&self) -> io::Result<AsyncFd<UdpSocket>> {
        register_fd(self.shared.socket.try_clone()?, Interest::READABLE)
    }

    /// Reads available datagrams without blocking.
    pub(super) fn receive(&self, buffers: &mut [IoSliceMut<'_>], meta: &mut [RecvMeta]) -> io::Result<usize> {
        self.state.recv((&self.shared.socket).into(), buffers, meta)
    }

    pub(super) fn local_address(&self) -> io::Result<SocketAddr> {
        self.shared.socket.local_addr()
    }

    /// Like [`Port::try_send`], but waits briefly if the send buffer is full.
    pub(super) async fn send(&self, path: UdpPath, datagrams: &[u8], step: usize) -> io::Result<()> {
        let mut rest = datagrams;
        match self.send_from(path, &mut rest, step) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                timeout(SEND_TIMEOUT, self.shared.writable()).await.map_err(|_| error)??;
                self.send_from(path, &mut rest, step)
            }
            sent => sent,
        }
    }

    /// Sends datagrams of `step` bytes each, without blocking. The last may be shorter.
    pub(super) fn try_send(&self, path: UdpPath, mut datagrams: &[u8], step: usize) -> io::Result<()> {
        self.send_from(path, &mut datagrams, step)
    }

    /// Sends datagrams through the router or the socket. After an error, `rest` holds those that were not sent.
    fn send_from(&self, path: UdpPath, rest: &mut &[u8], step: usize) -> io::Result<()> {
        if self.reroute(path.to, rest, step) {
            return Ok(());
        }

        self.send_directly(path, rest, step)
    }

    /// Sends datagrams on the socket as one GSO batch, or one at a time if the batch is rejected. After an error,
    /// `rest` holds those that were not sent.
    fn send_directly(&self, path: UdpPath, rest: &mut &[u8], step: usize) -> io::Result<()> {
        let mut lacks_gso = false;
        if rest.len() > step && router::Socket::max_segments(self) > 1 {
            match self.transmit(path, rest, Some(step)) {
                Err(error) if error.kind() != ErrorKind::WouldBlock && !is_too_long(&error) => {
                    lacks_gso = matches!(error.raw_os_error(), Some(nix::libc::EIO | nix::libc::EINVAL));
                }
                sent => return sent,
            }
        }

        for datagram in rest.chunks(step) {
            self.transmit(path, datagram, None)?;
            *rest = &rest[datagram.len()..];
        }

        // The same datagrams have passed singly, so the device rejects batches. The kernel reports that only on send.
        if lacks_gso {
            self.disable_gso();
        }
        Ok(())
    }

    fn transmit(&self, path: UdpPath, contents: &[u8], segment_size: Option<usize>) -> io::Result<()> {
        let transmit = Transmit { destination: path.to, ecn: None, contents, segment_size, src_ip: path.from };
        self.state.try_send((&self.shared.socket).into(), &transmit)
    }

    /// Sends one datagram without blocking, or drops it.
    pub(super) fn post(&self, path: UdpPath, contents: &[u8]) {
        let _ = self.try_send(path, contents, contents.len());
    }

    /// Disables GSO.
    pub(super) fn disable_gso(&self) {
        if self.offload.swap(false, Ordering::Relaxed) {
            info!("the NIC drops GSO packets; sending packets individually from now on");
        }
    }

    /// Disables GRO.
    pub(super) fn disable_gro(&self) {
        let set = setsockopt(&self.shared.socket, sockopt::UdpGroSegment, &false);
        warn!(?set, "cannot decrypt packets coalesced by the kernel; disabling GRO");
    }
}

/// Returns whether a send failed because the packet exceeds the outgoing device's MTU.
pub(super) fn is_too_long(error: &io::Error) -> bool {
    error.raw_os_error() == Some(nix::libc::EMSGSIZE)
}

impl router::Socket for Port {
    fn send(&self, transmit: &Transmit<'_>) {
        let path = UdpPath { to: transmit.destination, from: transmit.src_ip };
        let mut datagrams = transmit.contents;
        let step = transmit.segment_size.unwrap_or(datagrams.len()).max(1);
        let _ = self.send_directly(path, &mut datagrams, step);
    }

    fn max_segments(&self) -> usize {
        if self.offload.load(Ordering::Relaxed) { self.gso_segments } else { 1 }
    }

    fn send_with_hop_limit(&self, to: SocketAddr, hops: u8) {
        self.shared.send_with_hop_limit(to, hops);
    }
}
