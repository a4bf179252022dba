//! Announcements on the local subnet, by which members find each other after all their addresses changed.
//!
//! An announcement is one datagram to the control port: kind (1 byte), flags (1), the sender's control port (2), its node id
//! (8), and a truncated HMAC-SHA256 (16). The HMAC is keyed with the cluster id and the sender's key fingerprint, and covers
//! the source IP. It keeps clusters on one subnet apart and stops replays from other addresses. It is not a proof of
//! identity: the result is only a hint.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, SocketAddrV6, UdpSocket};
use std::ops::Range;
use std::time::Duration;

use ipnet::IpNet;
use ring::hmac;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::Instant;
use tracing::debug;

use super::Source;
use crate::crypto::key::sha256;
use crate::os::host::{self, LocalAddress};
use crate::{Endpoint, KeyFingerprint, NodeId, Role};

/// The first byte. It continues the numbering of the encrypted datagram kinds and does not have QUIC's fixed bit set.
const KIND: u8 = 9;

/// The positions of the fields that follow the kind.
const FLAGS: usize = 1;
const PORT: Range<usize> = 2..4;
const NODE: Range<usize> = 4..HEADER;

/// Bytes before the tag.
const HEADER: usize = 12;

/// Bytes of an announcement.
const LENGTH: usize = HEADER + 16;

/// Flag: the receiver should send its own announcement back.
const WANTS_REPLY: u8 = 1;

/// Maximum number of control ports that an announcement is sent to. Nearly every cluster uses one.
const PORTS_MAX: usize = 8;

/// In a cluster with more members than this, only voters reply.
const ALL_REPLY_MAX: usize = 32;

/// Minimum interval between replies to one member.
const REPLY_INTERVAL: Duration = Duration::from_millis(500);

/// All nodes on the link (RFC 4291 §2.7.1).
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

/// A datagram that has the shape of an announcement. Its tag is not verified yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Announcement([u8; LENGTH]);

impl Announcement {
    fn new(cluster: &str, node: NodeId, key: KeyFingerprint, from: SocketAddr, flags: u8) -> Self {
        let mut bytes = [0; LENGTH];
        bytes[0] = KIND;
        bytes[FLAGS] = flags;
        bytes[PORT].copy_from_slice(&from.port().to_be_bytes());
        bytes[NODE].copy_from_slice(&node.0.to_be_bytes());

        let secret = sha256(&[b"mesh announcement 1", &key.0, cluster.as_bytes()]);
        let mut tag = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, &secret));
        tag.update(&bytes[..HEADER]);
        match from.ip().to_canonical() {
            IpAddr::V4(ip) => tag.update(&ip.octets()),
            IpAddr::V6(ip) => tag.update(&ip.octets()),
        }

        bytes[HEADER..].copy_from_slice(&tag.sign().as_ref()[..LENGTH - HEADER]);
        Self(bytes)
    }

    pub(crate) fn parse(datagram: &[u8]) -> Option<Self> {
        let bytes: [u8; LENGTH] = datagram.try_into().ok()?;
        (bytes[0] == KIND).then_some(Self(bytes))
    }

    pub(crate) fn node(&self) -> NodeId {
        NodeId(u64::from_be_bytes(self.0[NODE].try_into().expect("the field has 8 bytes")))
    }

    fn port(&self) -> u16 {
        u16::from_be_bytes(self.0[PORT].try_into().expect("the field has 2 bytes"))
    }

    fn wants_reply(&self) -> bool {
        self.0[FLAGS] & WANTS_REPLY != 0
    }

    /// Returns the sender's control address, if the member with this key made the announcement for this source IP.
    pub(crate) fn verify(&self, cluster: &str, key: KeyFingerprint, source: IpAddr) -> Option<SocketAddr> {
        let from = SocketAddr::new(source.to_canonical(), self.port());
        let expected = Self::new(cluster, self.node(), key, from, self.0[FLAGS]);
        (expected == *self).then_some(from)
    }
}

/// Sends and receives the announcements of one member.
#[derive(Debug)]
pub struct Discovery {
    endpoint: Endpoint,
    cluster: String,
}

impl Discovery {
    /// Creates the discovery service for a member of the cluster with this ID.
    pub fn new(endpoint: Endpoint, cluster: String) -> Self {
        Self { endpoint, cluster }
    }

    /// Announces this node on the subnet of each of its control addresses. Addresses that are not on a broadcast
    /// interface of this machine are skipped.
    pub fn announce(&self, control_addresses: &[SocketAddr]) {
        let peers = self.endpoint.hints().peers.load();
        let ports: BTreeSet<u16> = peers.iter().flat_map(|peer| &peer.addresses).map(SocketAddr::port).collect();

        for local in host::local_addresses() {
            let Some(from) = control_addresses.iter().find(|address| address.ip() == local.network.addr()) else {
                continue;
            };
            for to in ports.iter().take(PORTS_MAX).filter_map(|port| link_broadcast_address(&local, *port)) {
                self.send(*from, to, WANTS_REPLY);
            }
        }
    }

    /// Turns other members' announcements into hints and replies to them, for as long as the endpoint exists.
    /// `control_addresses` returns those of this node.
    pub async fn listen(&self, control_addresses: impl Fn() -> Vec<SocketAddr>) {
        let mut announcements = self.endpoint.announcements();
        let mut replied: HashMap<NodeId, Instant> = HashMap::new();

        loop {
            let (announcement, source) = match announcements.recv().await {
                Ok(received) => received,
                Err(RecvError::Lagged(_)) => continue,
                Err(RecvError::Closed) => return,
            };
            let Some(sender) = self.accept(&announcement, source) else { continue };

            replied.retain(|_, at| at.elapsed() < REPLY_INTERVAL);
            if !announcement.wants_reply() || !self.should_reply() || replied.contains_key(&announcement.node()) {
                continue;
            }
            replied.insert(announcement.node(), Instant::now());

            if let Some(from) = control_addresses().into_iter().find(|address| address.is_ipv4() == sender.is_ipv4()) {
                self.send(from, sender, 0);
            }
        }
    }

    /// Adds the hint of a valid announcement, and returns its sender's control address.
    fn accept(&self, announcement: &Announcement, source: IpAddr) -> Option<SocketAddr> {
        let hints = self.endpoint.hints();
        let peer = hints.peers.load().get(announcement.node()).cloned()?;
        if peer.id == self.endpoint.id() {
            return None;
        }

        let sender = announcement.verify(&self.cluster, peer.key, source)?;
        if !hints.is_valid(sender) {
            return None;
        }

        hints.add(peer.id, Source::Announced, &[sender]);
        Some(sender)
    }

    /// Returns whether this node replies to announcements. In a large cluster only voters do.
    fn should_reply(&self) -> bool {
        let peers = self.endpoint.hints().peers.load();
        peers.count() <= ALL_REPLY_MAX || peers.get(self.endpoint.id()).is_some_and(|local| local.role == Role::Voter)
    }

    fn send(&self, from: SocketAddr, to: SocketAddr, flags: u8) {
        let Some(key) = self.endpoint.hints().peers.load().get(self.endpoint.id()).map(|local| local.key) else {
            return;
        };
        let announcement = Announcement::new(&self.cluster, self.endpoint.id(), key, from, flags);

        // Not the control socket: with SO_BROADCAST on it, a hint could make this node dial a whole subnet.
        let send = || -> io::Result<usize> {
            let socket = UdpSocket::bind((from.ip(), 0))?;
            socket.set_nonblocking(true)?;
            socket.set_broadcast(flags & WANTS_REPLY != 0)?;
            socket.send_to(&announcement.0, to)
        };
        if let Err(error) = send() {
            debug!(%error, %from, %to, "failed to send an announcement");
        }
    }
}

/// Returns the address that reaches every host on this interface's link.
fn link_broadcast_address(local: &LocalAddress, port: u16) -> Option<SocketAddr> {
    let index = local.broadcast_interface?;
    match local.network {
        // A /31 or /32 has no broadcast address (RFC 3021).
        IpNet::V4(network) if network.prefix_len() >= 31 => None,
        IpNet::V4(network) => Some((network.broadcast(), port).into()),
        IpNet::V6(_) => Some(SocketAddrV6::new(ALL_NODES, port, 0, index).into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMBER: (NodeId, KeyFingerprint) = (NodeId(7), KeyFingerprint([3; 32]));

    #[test]
    fn announcement_is_bound_to_cluster_key_and_source() {
        let from: SocketAddr = "10.0.0.7:7443".parse().unwrap();
        let announcement = Announcement::new("c1", MEMBER.0, MEMBER.1, from, WANTS_REPLY);
        assert_eq!(announcement.0[..HEADER], [9, 1, 0x1d, 0x13, 0, 0, 0, 0, 0, 0, 0, 7]);
        assert!(!crate::crypto::cipher::is_quic(&announcement.0));
        let rows = [
            ("c1", MEMBER.1, "10.0.0.7", Some(from)),
            ("c1", MEMBER.1, "::ffff:10.0.0.7", Some(from)),
            ("c2", MEMBER.1, "10.0.0.7", None),
            ("c1", KeyFingerprint([4; 32]), "10.0.0.7", None),
            ("c1", MEMBER.1, "10.0.0.8", None),
        ];
        for (cluster, key, source, expected) in rows {
            assert_eq!(announcement.verify(cluster, key, source.parse().unwrap()), expected, "{cluster} {source}");
        }
        for index in 0..LENGTH {
            let mut bytes = announcement.0;
            bytes[index] ^= 1;
            let verified = Announcement::parse(&bytes).and_then(|changed| changed.verify("c1", MEMBER.1, from.ip()));
            assert_eq!(verified, None, "byte {index}");
            assert_eq!(Announcement::parse(&announcement.0[..index]), None);
        }
    }

    #[test]
    fn announcements_stay_on_the_link() {
        let rows = [
            ("10.0.3.7/22", Some(2), Some("10.0.3.255:7443")),
            ("fd00::7/64", Some(2), Some("[ff02::1%2]:7443")),
            ("10.0.0.7/32", Some(2), None),
            ("127.0.0.1/8", None, None),
        ];
        for (network, broadcast_interface, expected) in rows {
            let local = LocalAddress { network: network.parse().unwrap(), broadcast_interface };
            assert_eq!(link_broadcast_address(&local, 7443).map(|to| to.to_string()).as_deref(), expected, "{network}");
        }
    }
}
