//! What the monitor does differently on a connection that it dialed to a member of release 0.2.0. Such a member keeps
//! its own connections alive, so those are not monitored.

use std::time::Duration;

use quinn::Connection;

use super::pair::Progress;
use crate::Protocol;

/// The peer closes a connection after 6 s without a packet.
const KEEP_ALIVE: Duration = Duration::from_millis(2500);

/// Returns whether the peer closes this connection when it is idle, and sends no digests.
pub(super) fn is_legacy(connection: &Connection) -> bool {
    !crate::tls::is_monitored(connection.handshake_data())
}

pub(super) fn needs_keep_alive(progress: &Progress) -> bool {
    progress.idle >= KEEP_ALIVE
}

/// Ranks a connection for carrying heartbeats; lower is better. Only voters count those beside an RPC connection, and
/// Raft would take the payload for a term.
pub(super) fn heartbeat_rank(protocol: Protocol) -> Option<usize> {
    [Protocol::Gossip, Protocol::Rpc].iter().position(|usable| *usable == protocol)
}
