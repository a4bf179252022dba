//! Heartbeat datagrams between members. See ADR 094 for the rationale.
//!
//! A heartbeat is a few unacknowledged bytes, encrypted with a key that a QUIC connection exports. It takes one packet,
//! whereas a stream frame and its response take three or four.
//!
//! A heartbeat is attributed to the peer that its connection authenticated.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use quinn::udp::Transmit;
use quinn::{AsyncUdpSocket, Connection, Side};

use crate::crypto::cipher::{HEADER, Header, Key, Kind, OVERHEAD};
use crate::{KeyFingerprint, Protocol};

/// The TLS exporter label. A different layout or cipher must use a different label.
const LABEL: &[u8] = b"EXPORTER-mesh-pulse-1";

/// Datagram size: the payload plus header and tag.
const LENGTH: usize = OVERHEAD + size_of::<u64>();

/// The recipient of a heartbeat. Each purpose and direction of a connection has its own key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The handler of the connection's protocol. Only the side that dialed sends these.
    Protocol(Protocol),
    /// The [`crate::liveness::Monitor`]. Both sides send these.
    Liveness,
}

/// Derives the key ID and key that `sender` uses.
fn exported(connection: &Connection, purpose: Purpose, sender: Side) -> Option<(u32, Key)> {
    let prefix = match (purpose, sender) {
        (Purpose::Protocol(_), _) => "",
        (Purpose::Liveness, Side::Client) => "dialer ",
        (Purpose::Liveness, Side::Server) => "listener ",
    };

    // A key ID has three bytes, so the first stays zero.
    let mut id = [0; 4];
    connection.export_keying_material(&mut id[1..], LABEL, format!("{prefix}id").as_bytes()).ok()?;
    let key = Key::export(connection, LABEL, format!("{prefix}key").as_bytes())?;
    Some((u32::from_be_bytes(id), key))
}

/// Returns a random number that both ends of a connection share.
pub(crate) fn connection_id(connection: &Connection) -> u64 {
    let mut id = [0; 8];
    // The exporter fails only during the handshake.
    let _ = connection.export_keying_material(&mut id, LABEL, b"connection");
    u64::from_be_bytes(id)
}

/// Encrypts heartbeats. A second sealer for the same connection and purpose would reuse nonces.
#[derive(Debug)]
pub(crate) struct Sealer {
    id: u32,
    key: Key,
    sent: AtomicU64,
}

impl Sealer {
    /// Derives the sealer for a connection.
    pub(crate) fn of(connection: &Connection, purpose: Purpose) -> Option<Self> {
        let (id, key) = exported(connection, purpose, connection.side())?;
        Some(Self { id, key, sent: AtomicU64::new(0) })
    }

    /// Sends a heartbeat on the connection's current path.
    pub(crate) fn send(&self, socket: &dyn AsyncUdpSocket, connection: &Connection, payload: u64) {
        // A failed send is like any lost datagram.
        let _ = socket.try_send(&Transmit {
            destination: connection.remote_address(),
            ecn: None,
            contents: &self.seal(payload),
            segment_size: None,
            src_ip: connection.local_ip(),
        });
    }

    fn seal(&self, payload: u64) -> [u8; LENGTH] {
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
    pub(crate) purpose: Purpose,
    /// Its meaning depends on the purpose.
    pub(crate) payload: u64,
}

#[derive(Debug)]
struct Opener {
    key: Key,
    /// The highest counter received. Lower ones are late or replayed.
    newest: AtomicU64,
    from: KeyFingerprint,
    purpose: Purpose,
}

impl Opener {
    /// Decrypts a heartbeat. Returns `None` if it is not authentic, or not newer than all earlier ones.
    fn open(&self, header: Header, mut datagram: [u8; LENGTH]) -> Option<ReceivedHeartbeat> {
        self.key.open(header, &mut datagram)?;

        let newest = self.newest.fetch_max(header.counter, Ordering::Relaxed);
        if header.counter <= newest {
            return None;
        }

        let payload = u64::from_be_bytes(*datagram[HEADER..].first_chunk()?);
        Some(ReceivedHeartbeat { from: self.from, purpose: self.purpose, payload })
    }
}

/// Decrypts heartbeats. Key IDs may collide.
#[derive(Debug, Default)]
pub(crate) struct Openers(Mutex<HashMap<u32, Vec<Arc<Opener>>>>);

/// Unregisters an opener when dropped.
#[derive(Debug)]
pub(crate) struct OpenerGuard {
    openers: Arc<Openers>,
    id: u32,
    opener: Arc<Opener>,
}

impl Drop for OpenerGuard {
    fn drop(&mut self) {
        let mut openers = self.openers.0.lock();
        let Some(with_same_id) = openers.get_mut(&self.id) else { return };

        with_same_id.retain(|opener| !Arc::ptr_eq(opener, &self.opener));
        if with_same_id.is_empty() {
            openers.remove(&self.id);
        }
    }
}

impl Openers {
    /// Accepts heartbeats for this connection until the returned guard is dropped.
    pub(crate) fn add(
        self: &Arc<Self>,
        connection: &Connection,
        purpose: Purpose,
        from: KeyFingerprint,
    ) -> Option<OpenerGuard> {
        let (id, key) = exported(connection, purpose, !connection.side())?;
        let opener = Arc::new(Opener { key, newest: AtomicU64::new(0), from, purpose });
        self.0.lock().entry(id).or_default().push(opener.clone());
        Some(OpenerGuard { openers: self.clone(), id, opener })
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

    fn opener(secret: u8) -> Arc<Opener> {
        let key = Key::new(&[secret; 28]).expect("a key");
        let newest = AtomicU64::new(0);
        Arc::new(Opener { key, newest, from: KeyFingerprint([secret; 32]), purpose: Purpose::Liveness })
    }

    #[test]
    fn rejects_replayed_and_reordered_heartbeats() {
        let sealer = Sealer { id: 7, key: Key::new(&SECRET).expect("a key"), sent: AtomicU64::new(0) };
        // Two connections may share a key ID.
        let openers = Openers(Mutex::new(HashMap::from([(7, vec![opener(9), opener(3)])])));
        let [first, second, third] = [70, 80, 90].map(|payload| sealer.seal(payload));

        let expected_heartbeat =
            |payload| Some(ReceivedHeartbeat { from: KeyFingerprint([3; 32]), purpose: Purpose::Liveness, payload });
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
