//! The overlay's QUIC endpoint, which runs quinn's state machines on the packet threads (ADR 145).
//!
//! The thread that reads a pod's packets also encrypts and sends them, and the thread that reads the socket also
//! decrypts. Handshakes and timers run on the overlay's main thread.

mod batch;
mod connection;
mod endpoint;
mod lock;
mod state;

pub(super) use connection::{Connection, Received};
pub(super) use endpoint::Endpoint;

/// The most that a packet adds to its only datagram: type (1), connection ID (8), packet number (4), frame type (1),
/// frame length (2) and tag (16).
pub(super) const PACKET_OVERHEAD: usize = 32;
