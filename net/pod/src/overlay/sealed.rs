//! Encrypts ([`Sealer`]) and decrypts ([`Opener`]) the datagrams that are sent alongside a peer's QUIC connection.
//!
//! They carry heartbeats and path MTU probes, and also pod packets unless those are QUIC datagrams.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Instant;

use arc_swap::ArcSwap;
use net_cluster::cipher::{self, Cipher, Header, Key, Kind};
use net_cluster::window::ReplayWindow;
use parking_lot::Mutex;
use quinn::Side;
use tokio::sync::Notify;

use super::peers::Slot;
use super::port::UdpPath;
use super::probe::{Probe, ProbeRequest};
use super::quic::Connection;
use super::tunnel::Tunnel;

/// Derives the key that `sender` encrypts with.
fn exported(quic: &quinn_proto::Connection, sender: Side, cipher: Cipher) -> Option<Key> {
    // A different layout or cipher must use a different label.
    let label: &[u8] = match cipher {
        Cipher::Aes => b"EXPORTER-mesh-pods-1",
        Cipher::ChaCha20 => b"EXPORTER-mesh-pods-chacha20-1",
    };
    let context: &[u8] = if sender.is_client() { b"dialer" } else { b"listener" };

    Key::derive(cipher, |secret| quic.crypto_session().export_keying_material(secret, label, context))
}

/// Returns the ID of a cipher's key, given the ID in a greeting. Each cipher has its own, because a peer's first packets
/// can arrive before its greeting has been read.
fn key_id(announced: u32, cipher: Cipher) -> u32 {
    match cipher {
        Cipher::Aes => announced,
        // The two IDs differ in the lowest bit.
        Cipher::ChaCha20 => announced ^ 1,
    }
}

/// Maximum bytes encrypted with one key: 2^28 packets of 2^11 bytes (RFC 9001 §B.1.1), or fewer larger packets.
const BYTES_PER_KEY: u64 = 1 << 39;

/// Returns how many packets of at most `longest` bytes one key may encrypt.
pub(super) fn packets_per_key(longest: u16) -> u64 {
    BYTES_PER_KEY / u64::from(longest.max(2048)).next_power_of_two()
}

/// Encrypts datagrams for one peer.
#[derive(Debug)]
pub(super) struct Sealer {
    key: Key,
    id: u32,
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
    /// Creates a sealer for the key ID in the peer's greeting.
    pub(super) fn new(
        connection: &Connection,
        cipher: Cipher,
        announced_id: u32,
        probe: Probe,
        rekey_needed: Arc<Notify>,
        max_packets: u64,
    ) -> Option<Self> {
        let limit = AtomicUsize::new(probe.limit());
        Some(Self {
            key: connection.inspect(|quic| exported(quic, quic.side(), cipher))?,
            id: key_id(announced_id, cipher),
            sealed: AtomicU64::new(0),
            max_packets,
            rekey_needed,
            probe: Mutex::new(probe),
            limit,
            due: AtomicU64::new(0),
            began: Instant::now(),
        })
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
    fn new(slot: &Arc<Slot>, tunnel: &Arc<Tunnel>, cipher: Cipher, max_packets: u64) -> Option<Arc<Self>> {
        Some(Arc::new(Self {
            slot: slot.clone(),
            tunnel: Arc::downgrade(tunnel),
            key: tunnel.connection().inspect(|quic| exported(quic, !quic.side(), cipher))?,
            window: Mutex::new(ReplayWindow::new()),
            rekey_at: max_packets / 2,
            rekey_requested: AtomicBool::new(false),
        }))
    }

    /// Decrypts a datagram in place. See [`Key::open`].
    pub(super) fn open(&self, header: Header, datagram: &mut [u8]) -> Result<usize, OpenError> {
        let mut window = self.window.lock();
        if !window.is_new(header.counter) {
            return Err(OpenError::Replayed);
        }

        let length = self.key.open(header, datagram).ok_or(OpenError::Forged)?;
        // Only an authenticated counter may move the window. A forged one could otherwise block the real packets.
        window.record(header.counter);

        // Only the side that dialed rotates keys, so it must also watch how far the peer has used its key.
        if header.counter >= self.rekey_at && !self.rekey_requested.swap(true, Ordering::Relaxed) {
            self.tunnel.upgrade().inspect(|tunnel| tunnel.rekey_needed().notify_one());
        }
        Ok(length)
    }

    /// Marks the peer alive after an authenticated packet, and updates its path unless the packet was reordered.
    pub(super) fn on_authenticated(&self, header: Header, path: UdpPath) {
        self.slot.mark_alive();
        let tunnel = self.tunnel.upgrade().filter(|_| self.window.lock().top == header.counter);
        if let Some(tunnel) = tunnel {
            tunnel.connection().migrate(path);
        }
    }
}

/// All openers, by key ID.
#[derive(Debug, Default)]
pub(super) struct Openers(ArcSwap<HashMap<u32, Arc<Opener>>>);

impl Openers {
    /// Registers an opener for each cipher, and returns the key ID to announce. `max_packets` is the limit per key.
    pub(super) fn add(&self, slot: &Arc<Slot>, tunnel: &Arc<Tunnel>, max_packets: u64) -> Option<u32> {
        let aes = Opener::new(slot, tunnel, Cipher::Aes, max_packets)?;
        let chacha20 = Opener::new(slot, tunnel, Cipher::ChaCha20, max_packets)?;

        let mut id = rand::random::<u32>() >> (u32::BITS - cipher::ID_BITS);
        self.0.rcu(|openers| {
            let mut openers = HashMap::clone(openers);
            // Drop the openers of tunnels that were never used.
            openers.retain(|_, opener| opener.tunnel.strong_count() > 0);

            // IDs are taken in pairs, so the other one is free too.
            while openers.contains_key(&id) {
                id = rand::random::<u32>() >> (u32::BITS - cipher::ID_BITS);
            }
            openers.insert(key_id(id, Cipher::Aes), aes.clone());
            openers.insert(key_id(id, Cipher::ChaCha20), chacha20.clone());
            openers
        });
        Some(id)
    }

    /// Removes the openers of a closed tunnel.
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
    fn packets_per_key_respects_rfc_limit() {
        assert_eq!([1280, 1414, 2048, 8914].map(packets_per_key), [1 << 28, 1 << 28, 1 << 28, 1 << 25]);
    }
}
