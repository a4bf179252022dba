//! The keys of a link, exported from a QUIC handshake between its two members.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use quinn::{Connection, Side};

use super::wire::{AUTHENTICATED, Addressing, Direction, ENVELOPE, Envelope, Signal, TAG};
use crate::NodeId;
use crate::crypto::cipher::{HEADER, Header, Key, Kind, OVERHEAD};
use crate::crypto::window::ReplayWindow;

/// The TLS exporter label. A different layout or cipher must use a different label.
const LABEL: &[u8] = b"EXPORTER-mesh-link-1";

/// Authenticates envelopes and encrypts signals. Both use the same counter, so no nonce repeats.
#[derive(Debug)]
pub(super) struct Session {
    outgoing: SessionKey,
    incoming: SessionKey,
    sent: AtomicU64,
    window: Mutex<ReplayWindow>,
}

/// The key of one direction.
#[derive(Debug)]
struct SessionKey {
    id: u32,
    key: Key,
}

/// Derives the ID and key that `sender` uses.
fn exported(connection: &Connection, sender: Side) -> Option<SessionKey> {
    let side = if sender.is_client() { "dialer" } else { "listener" };

    // A key ID has three bytes, so the first stays zero.
    let mut id = [0; 4];
    connection.export_keying_material(&mut id[1..], LABEL, format!("{side} id").as_bytes()).ok()?;
    let key = Key::export(connection, LABEL, format!("{side} key").as_bytes())?;
    Some(SessionKey { id: u32::from_be_bytes(id), key })
}

impl Session {
    pub(super) fn of(connection: &Connection) -> Option<Self> {
        let outgoing = exported(connection, connection.side())?;
        let incoming = exported(connection, !connection.side())?;
        Some(Self::new(outgoing, incoming))
    }

    fn new(outgoing: SessionKey, incoming: SessionKey) -> Self {
        Self { outgoing, incoming, sent: AtomicU64::new(0), window: Mutex::new(ReplayWindow::new()) }
    }

    /// Returns the key ID in the datagrams that the peer sends.
    pub(super) fn id(&self) -> u32 {
        self.incoming.id
    }

    fn next_counter(&self) -> u64 {
        self.sent.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Writes an envelope over the first [`ENVELOPE`] bytes of `datagram`.
    pub(super) fn stamp(&self, direction: Direction, addressing: Addressing, member: NodeId, datagram: &mut [u8]) {
        let counter = self.next_counter();
        let header = Envelope { direction, addressing, key: self.outgoing.id, counter, member }.to_bytes();
        let tag = self.outgoing.key.tag(counter, &header);

        datagram[..AUTHENTICATED].copy_from_slice(&header);
        datagram[AUTHENTICATED..ENVELOPE].copy_from_slice(&tag[..TAG]);
    }

    /// Returns whether the envelope at the start of `datagram` is authentic and not a replay.
    pub(super) fn verify(&self, envelope: Envelope, datagram: &[u8]) -> bool {
        let expected = self.incoming.key.tag(envelope.counter, &datagram[..AUTHENTICATED]);

        // No early exit, so that the time does not reveal how many bytes match.
        let difference = expected.iter().zip(&datagram[AUTHENTICATED..ENVELOPE]).fold(0, |bits, (a, b)| bits | (a ^ b));
        std::hint::black_box(difference) == 0 && self.window.lock().record(envelope.counter)
    }

    pub(super) fn seal(&self, signal: &Signal) -> Vec<u8> {
        let encoded = signal.encode();
        let mut datagram = vec![0; OVERHEAD + encoded.len()];
        datagram[HEADER..][..encoded.len()].copy_from_slice(&encoded);

        let header = Header { kind: Kind::Signal, id: self.outgoing.id, counter: self.next_counter() };
        self.outgoing.key.seal(header, &mut datagram);
        datagram
    }

    /// Decrypts a signal in place. Returns `None` if it is forged, replayed or malformed.
    pub(super) fn open(&self, header: Header, datagram: &mut [u8]) -> Option<Signal> {
        let length = self.incoming.key.open(header, datagram)?;
        let is_new = self.window.lock().record(header.counter);
        if !is_new {
            return None;
        }

        Signal::decode(&datagram[HEADER..][..length]).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_modified_replayed_and_reflected_datagrams() {
        let key = |byte| SessionKey { id: u32::from(byte), key: Key::new(&[byte; 28]).unwrap() };
        let near = Session::new(key(1), key(2));
        let far = Session::new(key(2), key(1));
        let accepts = |session: &Session, datagram: &[u8]| {
            Envelope::read(datagram).is_some_and(|envelope| session.verify(envelope, datagram))
        };
        let mut datagram = [7; ENVELOPE + 1];
        near.stamp(Direction::To, Addressing::Virtual, NodeId(9), &mut datagram);
        for index in 0..ENVELOPE {
            let mut other = datagram;
            other[index] ^= 1;
            assert!(!accepts(&far, &other), "byte {index}");
        }
        assert_eq!([&near, &far, &far].map(|session| accepts(session, &datagram)), [false, true, false]);
        let ping = Signal::ping([3; 8], true);
        let sealed = near.seal(&ping);
        let open = |session: &Session| session.open(Header::read(&sealed).unwrap(), &mut sealed.clone());
        assert_eq!([&near, &far, &far].map(open), [None, Some(ping), None]);
    }
}
