//! Signs of life between members: a few bytes sealed under a key that a QUIC connection exports, which nobody acknowledges: one packet,
//! where a frame on a stream and its answer take three or four. Main types: [`Sealer`] and [`Openers`]. Why so: ADR 084.
//!
//! Only who dialed a connection sends them beside it: the peer that he proved to be says them.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use quinn::Connection;

use crate::{
    KeyFingerprint, NodeId, Protocol,
    cipher::{HEADER, Header, Key, Kind, OVERHEAD},
};

/// What exported secrets are for. Another layout or cipher gets another label.
const LABEL: &[u8] = b"EXPORTER-mesh-pulse-1";

/// A word within what is around it.
const LENGTH: usize = OVERHEAD + size_of::<u64>();

/// A pulse that stands for another does so for so long: a leader's come oftener.
const STANDS: Duration = Duration::from_millis(300);

/// Whose pulses those of a protocol make needless: who shows that he leads shows that he lives.
pub(crate) fn stands_for(protocol: Protocol) -> Option<Protocol> {
    (protocol == Protocol::Raft).then_some(Protocol::Gossip)
}

/// Pulses that were sent, and stand for others.
#[derive(Debug, Default)]
pub(crate) struct Spared(Mutex<HashMap<(NodeId, Protocol), Instant>>);

impl Spared {
    /// Whether this one has to be sent, as it then is.
    pub(crate) fn is_due(&self, to: NodeId, protocol: Protocol, now: Instant) -> bool {
        let mut spared = self.0.lock();
        spared.retain(|_, until| now < *until);
        spared.extend(stands_for(protocol).map(|other| ((to, other), now + STANDS)));
        !spared.contains_key(&(to, protocol))
    }
}

/// The key of a connection, and the id by which the other end finds it.
fn exported(connection: &Connection) -> Option<(u32, Key)> {
    let mut id = [0; 4];
    connection.export_keying_material(&mut id[1..], LABEL, b"id").ok()?;
    Some((u32::from_be_bytes(id), Key::export(connection, LABEL, b"key")?))
}

/// Seals what is said beside a connection that this node dialed.
#[derive(Debug)]
pub(crate) struct Sealer {
    id: u32,
    key: Key,
    sent: AtomicU64,
}

impl Sealer {
    /// Beside this connection.
    pub(crate) fn of(connection: &Connection) -> Option<Self> {
        let (id, key) = exported(connection)?;
        Some(Self { id, key, sent: AtomicU64::new(0) })
    }

    /// A datagram that says this.
    pub(crate) fn seal(&self, word: u64) -> [u8; LENGTH] {
        let counter = self.sent.fetch_add(1, Ordering::Relaxed) + 1;
        let mut datagram = [0; LENGTH];
        datagram[HEADER..][..size_of::<u64>()].copy_from_slice(&word.to_be_bytes());
        self.key.seal(Header { kind: Kind::Pulse, id: self.id, counter }, &mut datagram);
        datagram
    }
}

/// Who says what beside a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Heard {
    /// The key that the peer proved.
    pub(crate) from: KeyFingerprint,
    /// The connection's.
    pub(crate) protocol: Protocol,
    /// What it says.
    pub(crate) word: u64,
}

#[derive(Debug)]
struct Opener {
    key: Key,
    /// Counter of the newest that came: older ones are late, or sent again by somebody else.
    newest: AtomicU64,
    from: KeyFingerprint,
    protocol: Protocol,
}

impl Opener {
    fn open(&self, header: Header, mut datagram: [u8; LENGTH]) -> Option<Heard> {
        self.key.open(header, &mut datagram)?;
        let is_news = self.newest.fetch_max(header.counter, Ordering::Relaxed) < header.counter;
        let word = u64::from_be_bytes(*datagram[HEADER..].first_chunk()?);
        is_news.then_some(Heard { from: self.from, protocol: self.protocol, word })
    }
}

/// Opens what peers say beside connections that they dialed. Two of these may have one id.
#[derive(Debug, Default)]
pub(crate) struct Openers(Mutex<HashMap<u32, Vec<Arc<Opener>>>>);

/// Ends with a connection.
pub(crate) struct Opened(Arc<Openers>, u32, Arc<Opener>);

impl Drop for Opened {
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
    /// Opens what comes beside this connection, until the result is dropped.
    pub(crate) fn add(
        self: &Arc<Self>,
        connection: &Connection,
        protocol: Protocol,
        from: KeyFingerprint,
    ) -> Option<Opened> {
        let (id, key) = exported(connection)?;
        let opener = Arc::new(Opener { key, newest: AtomicU64::new(0), from, protocol });
        self.0.lock().entry(id).or_default().push(opener.clone());
        Some(Opened(self.clone(), id, opener))
    }

    /// What a datagram says that is none of QUIC's; nothing where no peer sealed it, or it came before.
    pub(crate) fn open(&self, datagram: &[u8]) -> Option<Heard> {
        let datagram: [u8; LENGTH] = datagram.try_into().ok()?;
        let header = Header::read(&datagram).filter(|header| header.kind == Kind::Pulse)?;
        let openers = self.0.lock().get(&header.id).cloned()?;
        openers.iter().find_map(|opener| opener.open(header, datagram))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: [u8; 28] = [3; 28];

    #[test]
    fn a_leaders_pulse_spares_that_of_gossip_for_a_moment() {
        use Protocol::{Gossip, Raft};
        let (spared, start) = (Spared::default(), Instant::now());
        let rows = [
            (0, 1, Gossip, true),
            (0, 1, Raft, true),
            (100, 1, Raft, true),
            (399, 1, Gossip, false),
            (399, 2, Gossip, true),
            (400, 1, Gossip, true),
        ];
        for (at, to, protocol, expect) in rows {
            assert_eq!(spared.is_due(NodeId(to), protocol, start + Duration::from_millis(at)), expect, "{at} {to}");
        }
    }

    fn opener(secret: u8) -> Arc<Opener> {
        let (key, newest) = (Key::new(&[secret; 28]).expect("a key"), AtomicU64::new(0));
        Arc::new(Opener { key, newest, from: KeyFingerprint([secret; 32]), protocol: Protocol::Raft })
    }

    #[test]
    fn each_word_is_heard_once_and_no_older_one_after_it() {
        let sealer = Sealer { id: 7, key: Key::new(&SECRET).expect("a key"), sent: AtomicU64::new(0) };
        // Two connections may have one id.
        let openers = Openers(Mutex::new(HashMap::from([(7, vec![opener(9), opener(3)])])));
        let [first, second, third] = [70, 80, 90].map(|word| sealer.seal(word));
        let heard = |word| Some(Heard { from: KeyFingerprint([3; 32]), protocol: Protocol::Raft, word });
        for (place, (datagram, expect)) in
            [(&first, heard(70)), (&third, heard(90)), (&second, None), (&third, None)].into_iter().enumerate()
        {
            assert_eq!(openers.open(datagram), expect, "{place}");
        }
        let next = sealer.seal(100);
        for place in 0..LENGTH {
            let mut other = next;
            other[place] ^= 1;
            assert_eq!(openers.open(&other), None, "byte {place}");
        }
        assert_eq!(openers.open(&next[1..]), None);
        assert_eq!(openers.open(&next), heard(100));
    }
}
