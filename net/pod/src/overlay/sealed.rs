//! The sealed way to a peer, beside the QUIC connection that it lives by. Main types: [`Sealed`], out of here, and [`Opener`], in.
//!
//! Each side greets with the id under which it knows the key that it opens with, see [`Offer`]. One that greets without it is of an older
//! release, and gets QUIC datagrams.

use std::{
    collections::HashMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Instant,
};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use quinn::{Connection, Side};
use tokio::sync::Notify;

use super::{
    peers::Slot,
    port::Way,
    probe::{Probe, Question},
    transport::SHORTEST,
    tunnel::Tunnel,
    window::Window,
};
use net_cluster::cipher::{self, Header, Key, Kind, OVERHEAD};

/// What exported secrets are for. Another layout or cipher gets another label.
const LABEL: &[u8] = b"EXPORTER-mesh-pods-1";

/// What this side of a connection seals with.
fn exported(connection: &Connection, sender: Side) -> Option<Key> {
    let context: &[u8] = if sender.is_client() { b"dialer" } else { b"listener" };
    Key::export(connection, LABEL, context)
}

/// Bytes that one key seals at most: 2^28 packets of 2^11 bytes (RFC 9001 §B.1.1), and fewer of longer ones.
const BYTES_PER_KEY: u64 = 1 << 39;

/// Packets that one key seals at most, where none is longer than this.
pub(super) fn packets_per_key(longest: u16) -> u64 {
    BYTES_PER_KEY / u64::from(longest.max(2048)).next_power_of_two()
}

/// What a side tells of itself when it greets: the layout's number (1), the key's id (3), the longest packet it takes (2), big-endian. Zeros
/// where it opens nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Offer {
    /// What to write into headers.
    pub(super) id: u32,
    /// In bytes.
    pub(super) longest: u16,
}

/// The number of the one layout there is; a later one will have to be understood, too.
const LAYOUT: u8 = 1;

impl Offer {
    /// Its bytes in a greeting.
    pub(super) const LENGTH: usize = 6;

    pub(super) fn to_bytes(self) -> [u8; Self::LENGTH] {
        let ([_, a, b, c], [d, e]) = (self.id.to_be_bytes(), self.longest.to_be_bytes());
        [LAYOUT, a, b, c, d, e]
    }

    /// Of what follows the instance in a greeting.
    pub(super) fn read(bytes: &[u8]) -> Option<Self> {
        let [layout, a, b, c, d, e] = *bytes.first_chunk()?;
        (layout >= LAYOUT).then_some(Self { id: u32::from_be_bytes([0, a, b, c]), longest: u16::from_be_bytes([d, e]) })
    }
}

/// Seals what goes to a peer.
#[derive(Debug)]
pub(super) struct Sealed {
    key: Key,
    id: u32,
    way: Mutex<Way>,
    /// Whether the peer dialed: only then may its address change (RFC 9000 §9).
    may_move: bool,
    sealed: AtomicU64,
    most: u64,
    /// Told when the connection should be replaced by a fresh one.
    worn: Arc<Notify>,
    probe: Mutex<Probe>,
    /// The probe's word, for whoever sends.
    limit: AtomicUsize,
    /// When the probe wants to ask, in ms since the beginning.
    due: AtomicU64,
    began: Instant,
}

impl Sealed {
    /// To a peer that made this offer, over whose connection packets of `limit` bytes passed. `longest` is ours.
    pub(super) fn new(
        connection: &Connection,
        offer: Offer,
        limit: usize,
        longest: u16,
        worn: Arc<Notify>,
        most: u64,
    ) -> Option<Self> {
        let key = exported(connection, connection.side())?;
        let (began, wanted) = (Instant::now(), usize::from(longest.min(offer.longest)));
        let probe = Probe::new(usize::from(SHORTEST) - OVERHEAD, limit, wanted, began);
        let limit = AtomicUsize::new(probe.limit());
        Some(Self {
            key,
            id: offer.id,
            way: Mutex::new(Way { to: connection.remote_address(), from: connection.local_ip() }),
            may_move: connection.side().is_server(),
            sealed: AtomicU64::new(0),
            most,
            worn,
            probe: Mutex::new(probe),
            limit,
            due: AtomicU64::new(0),
            began,
        })
    }

    /// Where the peer is.
    pub(super) fn way(&self) -> Way {
        *self.way.lock()
    }

    /// The peer's newest packet came this way. QUIC would follow, too, but says next to nothing beside sealed packets, and what it says is
    /// lost where they fill the way.
    fn follow(&self, way: Way) {
        if self.may_move {
            *self.way.lock() = way;
        }
    }

    /// The longest packet that is sent now, in bytes.
    pub(super) fn limit(&self) -> usize {
        self.limit.load(Ordering::Relaxed)
    }

    /// Whether the key may seal no more; a fresh one is on its way.
    pub(super) fn is_used_up(&self) -> bool {
        self.sealed.load(Ordering::Relaxed) + SPARE >= self.most
    }

    /// Seals a datagram, see [`Key::seal`].
    pub(super) fn seal(&self, kind: Kind, datagram: &mut [u8]) {
        let counter = self.sealed.fetch_add(1, Ordering::Relaxed) + 1;
        if counter == self.most / 2 {
            self.worn.notify_one();
        }
        self.key.seal(Header { kind, id: self.id, counter }, datagram);
    }

    /// What is to be asked of the peer now, if anything.
    pub(super) fn ask(&self) -> Option<Question> {
        let now = Instant::now();
        let passed = now.duration_since(self.began).as_millis() as u64;
        if passed < self.due.load(Ordering::Relaxed) {
            return None;
        }
        self.probe(|probe| probe.ask(now))
    }

    /// Works on what is known of the way's width.
    pub(super) fn probe<T>(&self, work: impl FnOnce(&mut Probe) -> T) -> T {
        let mut probe = self.probe.lock();
        let result = work(&mut probe);
        self.limit.store(probe.limit(), Ordering::Relaxed);
        self.due.store(probe.due().duration_since(self.began).as_millis() as u64, Ordering::Relaxed);
        result
    }
}

/// Packets that may still be sealed when the key is found used up: what all threads have in hand.
const SPARE: u64 = 1 << 10;

/// Opens what comes from a peer.
#[derive(Debug)]
pub(super) struct Opener {
    /// Whose it is.
    pub(super) slot: Arc<Slot>,
    /// Whom answers go to.
    pub(super) tunnel: Weak<Tunnel>,
    key: Key,
    window: Mutex<Window>,
    /// The counter from which on the connection should be replaced.
    worn_at: u64,
    is_worn: AtomicBool,
}

/// Why a datagram counts for nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unopened {
    /// It names no key that is known here: one of the process before, as a rule.
    Strange,
    /// Nobody with the key sealed it.
    Forged,
    /// It came already, or far too late.
    Replayed,
}

impl Opener {
    /// Opens a datagram in its place, see [`Key::open`].
    pub(super) fn open(&self, header: Header, datagram: &mut [u8]) -> Result<usize, Unopened> {
        let mut window = self.window.lock();
        if !window.is_new(header.counter) {
            return Err(Unopened::Replayed);
        }
        let length = self.key.open(header, datagram).ok_or(Unopened::Forged)?;
        window.note(header.counter);
        if header.counter >= self.worn_at && !self.is_worn.swap(true, Ordering::Relaxed) {
            self.tunnel.upgrade().inspect(|tunnel| tunnel.worn().notify_one());
        }
        Ok(length)
    }

    /// What was just opened came this way: the peer lives, and unless it was overtaken it tells where.
    pub(super) fn hear(&self, header: Header, way: Way) {
        self.slot.hear();
        let tunnel = self.tunnel.upgrade().filter(|_| self.window.lock().top == header.counter);
        if let Some(sealed) = tunnel.as_deref().and_then(Tunnel::sealed) {
            sealed.follow(way);
        }
    }
}

/// All openers by the ids that peers were told.
#[derive(Debug, Default)]
pub(super) struct Openers(ArcSwap<HashMap<u32, Arc<Opener>>>);

impl Openers {
    /// Opens what this peer seals from now on; tells the id. `most`: packets per key.
    pub(super) fn add(&self, slot: &Arc<Slot>, tunnel: &Arc<Tunnel>, most: u64) -> Option<u32> {
        let connection = tunnel.connection();
        let opener = Arc::new(Opener {
            slot: slot.clone(),
            tunnel: Arc::downgrade(tunnel),
            key: exported(connection, !connection.side())?,
            window: Mutex::new(Window::new()),
            worn_at: most / 2,
            is_worn: AtomicBool::new(false),
        });
        let mut id = rand::random::<u32>() >> (u32::BITS - cipher::ID_BITS);
        self.0.rcu(|openers| {
            let mut openers = HashMap::clone(openers);
            // Those whose tunnel never came into use.
            openers.retain(|_, opener| opener.tunnel.strong_count() > 0);
            while openers.contains_key(&id) {
                id = rand::random::<u32>() >> (u32::BITS - cipher::ID_BITS);
            }
            openers.insert(id, opener.clone());
            openers
        });
        Some(id)
    }

    /// Takes nothing more over a tunnel that ended.
    pub(super) fn remove(&self, tunnel: &Arc<Tunnel>) {
        self.0.rcu(|openers| {
            let mut openers = HashMap::clone(openers);
            openers.retain(|_, opener| !std::ptr::eq(opener.tunnel.as_ptr(), Arc::as_ptr(tunnel)));
            openers
        });
    }

    /// The opener of this id.
    pub(super) fn get(&self, id: u32) -> Option<Arc<Opener>> {
        self.0.load().get(&id).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_release_offers_nothing() {
        let offer = Offer { id: 0x12_3456, longest: 8914 };
        let [layout, rest @ ..] = offer.to_bytes();
        assert_eq!(Offer::read(&offer.to_bytes()), Some(offer));
        assert_eq!(Offer::read(&[&[layout + 1], &rest[..]].concat()), Some(offer), "a later one speaks ours, too");
        assert_eq!([Offer::read(&[0; 100]), Offer::read(&[1; 5])], [None, None]);
    }

    #[test]
    fn a_key_seals_no_more_than_the_standard_says() {
        assert_eq!([1280, 1414, 2048, 8914].map(packets_per_key), [1 << 28, 1 << 28, 1 << 28, 1 << 25]);
    }
}
