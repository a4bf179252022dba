//! Heartbeat datagrams between members. See ADR 084 for the rationale.
//!
//! A heartbeat is a few unacknowledged bytes, encrypted with a key that a QUIC connection exports. It takes one packet,
//! whereas a stream frame and its response take three or four.
//!
//! Only the side that dialed a connection sends heartbeats alongside it. They are attributed to the peer that the
//! connection authenticated.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quinn::Connection;

use crate::cipher::{HEADER, Header, Key, Kind, OVERHEAD};
use crate::{KeyFingerprint, NodeId, Protocol};

/// The TLS exporter label. A different layout or cipher must use a different label.
const LABEL: &[u8] = b"EXPORTER-mesh-pulse-1";

/// Datagram size: the payload plus header and tag.
const LENGTH: usize = OVERHEAD + size_of::<u64>();

/// How long one heartbeat suppresses the one that it implies. A leader sends heartbeats more often than this.
const SUPPRESS_FOR: Duration = Duration::from_millis(300);

/// Returns the protocol whose heartbeat is implied by one of `protocol`. A Raft leader's heartbeat also proves liveness
/// to gossip.
pub(crate) fn implied_protocol(protocol: Protocol) -> Option<Protocol> {
    (protocol == Protocol::Raft).then_some(Protocol::Gossip)
}

/// Tracks which heartbeats are redundant because another one implied them.
#[derive(Debug, Default)]
pub(crate) struct Suppression(Mutex<HashMap<(NodeId, Protocol), Instant>>);

impl Suppression {
    /// Returns whether this heartbeat must be sent, and records that it was.
    pub(crate) fn is_due(&self, to: NodeId, protocol: Protocol, now: Instant) -> bool {
        let mut suppressed = self.0.lock();
        suppressed.retain(|_, until| now < *until);
        suppressed.extend(implied_protocol(protocol).map(|other| ((to, other), now + SUPPRESS_FOR)));
        !suppressed.contains_key(&(to, protocol))
    }
}

/// Derives a connection's key ID and key.
fn exported(connection: &Connection) -> Option<(u32, Key)> {
    let mut id = [0; 4];
    connection.export_keying_material(&mut id[1..], LABEL, b"id").ok()?;
    Some((u32::from_be_bytes(id), Key::export(connection, LABEL, b"key")?))
}

/// Encrypts heartbeats for a connection that this node dialed.
#[derive(Debug)]
pub(crate) struct Sealer {
    id: u32,
    key: Key,
    sent: AtomicU64,
}

impl Sealer {
    /// Derives the sealer for a connection.
    pub(crate) fn of(connection: &Connection) -> Option<Self> {
        let (id, key) = exported(connection)?;
        Some(Self { id, key, sent: AtomicU64::new(0) })
    }

    /// Builds a heartbeat datagram.
    pub(crate) fn seal(&self, payload: u64) -> [u8; LENGTH] {
        let counter = self.sent.fetch_add(1, Ordering::Relaxed) + 1;
        let mut datagram = [0; LENGTH];
        datagram[HEADER..][..size_of::<u64>()].copy_from_slice(&payload.to_be_bytes());
        self.key.seal(Header { kind: Kind::Heartbeat, id: self.id, counter }, &mut datagram);
        datagram
    }
}

/// A received heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReceivedHeartbeat {
    /// The sender's authenticated key.
    pub(crate) from: KeyFingerprint,
    /// The connection's protocol.
    pub(crate) protocol: Protocol,
    /// A protocol-specific value.
    pub(crate) payload: u64,
}

#[derive(Debug)]
struct Opener {
    key: Key,
    /// The highest counter received. Lower ones are late or replayed.
    newest: AtomicU64,
    from: KeyFingerprint,
    protocol: Protocol,
}

impl Opener {
    fn open(&self, header: Header, mut datagram: [u8; LENGTH]) -> Option<ReceivedHeartbeat> {
        self.key.open(header, &mut datagram)?;
        let is_new = self.newest.fetch_max(header.counter, Ordering::Relaxed) < header.counter;
        let payload = u64::from_be_bytes(*datagram[HEADER..].first_chunk()?);
        is_new.then_some(ReceivedHeartbeat { from: self.from, protocol: self.protocol, payload })
    }
}

/// Decrypts heartbeats for the connections that peers dialed. Key IDs may collide.
#[derive(Debug, Default)]
pub(crate) struct Openers(Mutex<HashMap<u32, Vec<Arc<Opener>>>>);

/// Unregisters an opener when dropped.
pub(crate) struct OpenerGuard(Arc<Openers>, u32, Arc<Opener>);

impl Drop for OpenerGuard {
    fn drop(&mut self) {
        let mut openers = self.0.0.lock();
        let others = openers.get_mut(&self.1).map_or(0, |same| {
            same.retain(|opener| !Arc::ptr_eq(opener, &self.2));
            same.len()
        });
        if others == 0 {
            openers.remove(&self.1);
        }
    }
}

impl Openers {
    /// Accepts heartbeats for this connection until the returned guard is dropped.
    pub(crate) fn add(
        self: &Arc<Self>,
        connection: &Connection,
        protocol: Protocol,
        from: KeyFingerprint,
    ) -> Option<OpenerGuard> {
        let (id, key) = exported(connection)?;
        let opener = Arc::new(Opener { key, newest: AtomicU64::new(0), from, protocol });
        self.0.lock().entry(id).or_default().push(opener.clone());
        Some(OpenerGuard(self.clone(), id, opener))
    }

    /// Decrypts a non-QUIC datagram. Returns `None` if it is not authentic or is a replay.
    pub(crate) fn open(&self, datagram: &[u8]) -> Option<ReceivedHeartbeat> {
        let datagram: [u8; LENGTH] = datagram.try_into().ok()?;
        let header = Header::read(&datagram).filter(|header| header.kind == Kind::Heartbeat)?;
        let openers = self.0.lock().get(&header.id).cloned()?;
        openers.iter().find_map(|opener| opener.open(header, datagram))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: [u8; 28] = [3; 28];

    #[test]
    fn leader_heartbeat_briefly_suppresses_gossip_heartbeat() {
        use Protocol::{Gossip, Raft};
        let (suppressed, start) = (Suppression::default(), Instant::now());
        let rows = [
            (0, 1, Gossip, true),
            (0, 1, Raft, true),
            (100, 1, Raft, true),
            (399, 1, Gossip, false),
            (399, 2, Gossip, true),
            (400, 1, Gossip, true),
        ];
        for (at, to, protocol, expect) in rows {
            assert_eq!(suppressed.is_due(NodeId(to), protocol, start + Duration::from_millis(at)), expect, "{at} {to}");
        }
    }

    fn opener(secret: u8) -> Arc<Opener> {
        let (key, newest) = (Key::new(&[secret; 28]).expect("a key"), AtomicU64::new(0));
        Arc::new(Opener { key, newest, from: KeyFingerprint([secret; 32]), protocol: Protocol::Raft })
    }

    #[test]
    fn rejects_replayed_and_reordered_heartbeats() {
        let sealer = Sealer { id: 7, key: Key::new(&SECRET).expect("a key"), sent: AtomicU64::new(0) };
        // Two connections may share a key ID.
        let openers = Openers(Mutex::new(HashMap::from([(7, vec![opener(9), opener(3)])])));
        let [first, second, third] = [70, 80, 90].map(|payload| sealer.seal(payload));
        let expected_heartbeat =
            |payload| Some(ReceivedHeartbeat { from: KeyFingerprint([3; 32]), protocol: Protocol::Raft, payload });
        for (index, (datagram, expect)) in
            [(&first, expected_heartbeat(70)), (&third, expected_heartbeat(90)), (&second, None), (&third, None)]
                .into_iter()
                .enumerate()
        {
            assert_eq!(openers.open(datagram), expect, "{index}");
        }
        let next = sealer.seal(100);
        for index in 0..LENGTH {
            let mut other = next;
            other[index] ^= 1;
            assert_eq!(openers.open(&other), None, "byte {index}");
        }
        assert_eq!(openers.open(&next[1..]), None);
        assert_eq!(openers.open(&next), expected_heartbeat(100));
    }
}
