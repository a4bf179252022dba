//! Encrypts ([`Sealer`]) and decrypts ([`Opener`]) the datagrams that are sent alongside a peer's QUIC connection.
//!
//! Each side's greeting includes an [`Offer`] with the ID of its decryption key. A peer that sends no offer runs an
//! older version and receives QUIC datagrams.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Instant;

use arc_swap::ArcSwap;
use net_cluster::cipher::{self, Header, Key, Kind, OVERHEAD};
use net_cluster::window::ReplayWindow;
use parking_lot::Mutex;
use quinn::{Connection, Side};
use tokio::sync::Notify;

use super::peers::Slot;
use super::port::UdpPath;
use super::probe::{Probe, ProbeRequest};
use super::transport::MIN_UDP_PAYLOAD;
use super::tunnel::Tunnel;

/// The TLS exporter label. A different layout or cipher must use a different label.
const LABEL: &[u8] = b"EXPORTER-mesh-pods-1";

/// Derives the key that `sender` encrypts with.
fn exported(connection: &Connection, sender: Side) -> Option<Key> {
    let context: &[u8] = if sender.is_client() { b"dialer" } else { b"listener" };
    Key::export(connection, LABEL, context)
}

/// Maximum bytes encrypted with one key: 2^28 packets of 2^11 bytes (RFC 9001 §B.1.1), or fewer larger packets.
const BYTES_PER_KEY: u64 = 1 << 39;

/// Returns how many packets of at most `longest` bytes one key may encrypt.
pub(super) fn packets_per_key(longest: u16) -> u64 {
    BYTES_PER_KEY / u64::from(longest.max(2048)).next_power_of_two()
}

/// A peer's offer to receive encrypted datagrams: layout version (1 byte), key ID (3) and maximum packet size (2),
/// big-endian. All zeros means no offer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Offer {
    /// The key ID to put in headers.
    pub(super) id: u32,
    /// The maximum packet size in bytes.
    pub(super) longest: u16,
}

/// The only layout version so far. Later versions must also support it.
const LAYOUT: u8 = 1;

impl Offer {
    /// Encoded size in a greeting.
    pub(super) const LENGTH: usize = 6;

    pub(super) fn to_bytes(self) -> [u8; Self::LENGTH] {
        let ([_, a, b, c], [d, e]) = (self.id.to_be_bytes(), self.longest.to_be_bytes());
        [LAYOUT, a, b, c, d, e]
    }

    /// Parses the bytes that follow the instance ID in a greeting.
    pub(super) fn read(bytes: &[u8]) -> Option<Self> {
        let [layout, a, b, c, d, e] = *bytes.first_chunk()?;
        (layout >= LAYOUT).then_some(Self { id: u32::from_be_bytes([0, a, b, c]), longest: u16::from_be_bytes([d, e]) })
    }
}

/// Encrypts datagrams for one peer.
#[derive(Debug)]
pub(super) struct Sealer {
    key: Key,
    id: u32,
    path: Mutex<UdpPath>,
    /// Whether the peer dialed. Only a client may change its address (RFC 9000 §9).
    may_move: bool,
    sealed: AtomicU64,
    max_packets: u64,
    /// Notified when the key should be rotated by opening a new connection.
    rekey_needed: Arc<Notify>,
    probe: Mutex<Probe>,
    /// A lock-free copy of the probe's limit, for senders.
    limit: AtomicUsize,
    /// When the next probe is due, in milliseconds since `began`.
    due: AtomicU64,
    began: Instant,
}

impl Sealer {
    /// Creates a sealer from the peer's offer. `limit` is the packet size that the connection is known to carry, and
    /// `longest` is the local MTU.
    pub(super) fn new(
        connection: &Connection,
        offer: Offer,
        limit: usize,
        longest: u16,
        rekey_needed: Arc<Notify>,
        max_packets: u64,
    ) -> Option<Self> {
        let key = exported(connection, connection.side())?;
        let (began, target) = (Instant::now(), usize::from(longest.min(offer.longest)));
        let probe = Probe::new(usize::from(MIN_UDP_PAYLOAD) - OVERHEAD, limit, target, began);
        let limit = AtomicUsize::new(probe.limit());
        Some(Self {
            key,
            id: offer.id,
            path: Mutex::new(UdpPath { to: connection.remote_address(), from: connection.local_ip() }),
            may_move: connection.side().is_server(),
            sealed: AtomicU64::new(0),
            max_packets,
            rekey_needed,
            probe: Mutex::new(probe),
            limit,
            due: AtomicU64::new(0),
            began,
        })
    }

    /// Returns the peer's current UDP path.
    pub(super) fn path(&self) -> UdpPath {
        *self.path.lock()
    }

    /// Switches to the path of the peer's latest packet. QUIC would also migrate, but it sends very little here, and
    /// its packets are lost when the path is saturated.
    fn migrate(&self, path: UdpPath) {
        if self.may_move {
            *self.path.lock() = path;
        }
    }

    /// Returns the current path MTU.
    pub(super) fn limit(&self) -> usize {
        self.limit.load(Ordering::Relaxed)
    }

    /// Returns whether the key has reached its packet limit. Rotation has already been requested by then.
    pub(super) fn is_exhausted(&self) -> bool {
        self.sealed.load(Ordering::Relaxed) + SPARE >= self.max_packets
    }

    /// Encrypts a datagram. See [`Key::seal`].
    pub(super) fn seal(&self, kind: Kind, datagram: &mut [u8]) {
        let counter = self.sealed.fetch_add(1, Ordering::Relaxed) + 1;
        if counter == self.max_packets / 2 {
            self.rekey_needed.notify_one();
        }
        self.key.seal(Header { kind, id: self.id, counter }, datagram);
    }

    /// Returns the path MTU probes that are due, if any.
    pub(super) fn due_probes(&self) -> Option<ProbeRequest> {
        let now = Instant::now();
        let passed = now.duration_since(self.began).as_millis() as u64;
        if passed < self.due.load(Ordering::Relaxed) {
            return None;
        }
        self.probe(|probe| probe.poll(now))
    }

    /// Runs `work` on the path MTU discovery state.
    pub(super) fn probe<T>(&self, work: impl FnOnce(&mut Probe) -> T) -> T {
        let mut probe = self.probe.lock();
        let result = work(&mut probe);
        self.limit.store(probe.limit(), Ordering::Relaxed);
        self.due.store(probe.due().duration_since(self.began).as_millis() as u64, Ordering::Relaxed);
        result
    }
}

/// Packets reserved below the key's limit for those that other threads are already encrypting.
const SPARE: u64 = 1 << 10;

/// Decrypts datagrams from one peer.
#[derive(Debug)]
pub(super) struct Opener {
    /// The peer.
    pub(super) slot: Arc<Slot>,
    /// The tunnel for sending acknowledgements.
    pub(super) tunnel: Weak<Tunnel>,
    key: Key,
    window: Mutex<ReplayWindow>,
    /// The counter value at which the key should be rotated.
    rekey_at: u64,
    rekey_requested: AtomicBool,
}

/// Why a datagram was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OpenError {
    /// The key ID is unknown. It usually belongs to a previous process.
    UnknownKey,
    /// Authentication failed.
    Forged,
    /// A duplicate, or older than the replay window.
    Replayed,
}

impl Opener {
    /// Decrypts a datagram in place. See [`Key::open`].
    pub(super) fn open(&self, header: Header, datagram: &mut [u8]) -> Result<usize, OpenError> {
        let mut window = self.window.lock();
        if !window.is_new(header.counter) {
            return Err(OpenError::Replayed);
        }
        let length = self.key.open(header, datagram).ok_or(OpenError::Forged)?;
        window.record(header.counter);
        if header.counter >= self.rekey_at && !self.rekey_requested.swap(true, Ordering::Relaxed) {
            self.tunnel.upgrade().inspect(|tunnel| tunnel.rekey_needed().notify_one());
        }
        Ok(length)
    }

    /// Marks the peer alive after an authenticated packet, and updates its path unless the packet was reordered.
    pub(super) fn on_authenticated(&self, header: Header, path: UdpPath) {
        self.slot.mark_alive();
        let tunnel = self.tunnel.upgrade().filter(|_| self.window.lock().top == header.counter);
        if let Some(sealed) = tunnel.as_deref().and_then(Tunnel::sealer) {
            sealed.migrate(path);
        }
    }
}

/// All openers, by key ID.
#[derive(Debug, Default)]
pub(super) struct Openers(ArcSwap<HashMap<u32, Arc<Opener>>>);

impl Openers {
    /// Registers an opener for a peer and returns its key ID. `max_packets` is the limit per key.
    pub(super) fn add(&self, slot: &Arc<Slot>, tunnel: &Arc<Tunnel>, max_packets: u64) -> Option<u32> {
        let connection = tunnel.connection();
        let opener = Arc::new(Opener {
            slot: slot.clone(),
            tunnel: Arc::downgrade(tunnel),
            key: exported(connection, !connection.side())?,
            window: Mutex::new(ReplayWindow::new()),
            rekey_at: max_packets / 2,
            rekey_requested: AtomicBool::new(false),
        });
        let mut id = rand::random::<u32>() >> (u32::BITS - cipher::ID_BITS);
        self.0.rcu(|openers| {
            let mut openers = HashMap::clone(openers);
            // Drop the openers of tunnels that were never used.
            openers.retain(|_, opener| opener.tunnel.strong_count() > 0);
            while openers.contains_key(&id) {
                id = rand::random::<u32>() >> (u32::BITS - cipher::ID_BITS);
            }
            openers.insert(id, opener.clone());
            openers
        });
        Some(id)
    }

    /// Removes the opener of a closed tunnel.
    pub(super) fn remove(&self, tunnel: &Arc<Tunnel>) {
        self.0.rcu(|openers| {
            let mut openers = HashMap::clone(openers);
            openers.retain(|_, opener| !std::ptr::eq(opener.tunnel.as_ptr(), Arc::as_ptr(tunnel)));
            openers
        });
    }

    pub(super) fn get(&self, id: u32) -> Option<Arc<Opener>> {
        self.0.load().get(&id).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_version_sends_no_offer() {
        let offer = Offer { id: 0x12_3456, longest: 8914 };
        let [layout, rest @ ..] = offer.to_bytes();
        assert_eq!(Offer::read(&offer.to_bytes()), Some(offer));
        assert_eq!(
            Offer::read(&[&[layout + 1], &rest[..]].concat()),
            Some(offer),
            "a later layout version also supports ours"
        );
        assert_eq!([Offer::read(&[0; 100]), Offer::read(&[1; 5])], [None, None]);
    }

    #[test]
    fn packets_per_key_respects_rfc_limit() {
        assert_eq!([1280, 1414, 2048, 8914].map(packets_per_key), [1 << 28, 1 << 28, 1 << 28, 1 << 25]);
    }
}
