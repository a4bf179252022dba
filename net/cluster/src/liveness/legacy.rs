//! What a member of release 0.2.0 needs in order to see this node as alive. It keeps the control connections that it
//! dialed alive itself, so those are not monitored.

use std::time::Duration;

use quinn::Connection;

use super::pair::Progress;
use crate::{Pace, Protocol};

/// The peer expects heartbeats at the pace of a LAN, wherever it is.
pub const PACE: Pace = Pace::Local;

/// The peer closes a connection after 6 s without a packet.
const KEEP_ALIVE: Duration = Duration::from_millis(2500);

/// Returns whether the other end of a pooled connection or a tunnel runs release 0.2.0.
pub fn is_legacy(connection: &Connection) -> bool {
    !crate::crypto::tls::is_monitored(connection.handshake_data())
}

pub(super) fn needs_keep_alive(progress: &Progress) -> bool {
    progress.idle >= KEEP_ALIVE
}

/// Ranks a connection for carrying heartbeats; lower is better. Only voters count those beside an RPC connection, and
/// Raft would take the payload for a term.
pub(super) fn heartbeat_rank(protocol: Protocol) -> Option<usize> {
    [Protocol::Gossip, Protocol::Rpc].iter().position(|usable| *usable == protocol)
}
