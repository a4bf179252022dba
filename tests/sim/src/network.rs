//! [`net_cluster::Dial`] and the serving side, over the simulated network.
//!
//! A channel is one stream whose first bytes identify the caller and the method. As with QUIC, a connection costs one
//! round trip per start of the callee, and opening a stream costs none. Identities are trusted here; authentication is
//! tested in `net`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Cursor};
use std::sync::Arc;

use futures::future::BoxFuture;
use net_cluster::rpc::Handlers;
use net_cluster::{Caller, Channel, Dial, DialError, Method, NodeId, Pace, Protocol, Role};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::sleep;

use crate::flaw::Flaw;
use crate::machine::machine_of;
use crate::network_faults::{FaultyReader, NetworkFaults, Recording};
use crate::stream::{Reader, Writer};
use crate::trace;
use crate::wire::Wire;

/// Size of a stream's preamble: protocol, method, caller and callee.
const PREAMBLE: usize = 19;

/// Protocol byte of a connection handshake.
const HANDSHAKE: u8 = u8::MAX;

/// Protocol byte of a heartbeat datagram, which is followed by its payload.
const HEARTBEAT: u8 = u8::MAX - 1;

/// Dials other nodes on behalf of one node.
pub struct SimDial {
    from: NodeId,
    pace: Pace,
    flaw: Option<Flaw>,
    network_faults: NetworkFaults,
    wire: Wire,
    /// For each connected machine, the start count at which the connection was made.
    connected: Mutex<BTreeMap<u64, u64>>,
    /// Peers that were unreachable once. Used by [`Flaw::ForgetPeers`] only.
    forgotten: Mutex<BTreeSet<NodeId>>,
}

impl SimDial {
    /// Creates a dialer for the node `from`.
    pub(crate) fn new(from: NodeId, pace: Pace, flaw: Option<Flaw>, network_faults: NetworkFaults, wire: Wire) -> Self {
        Self { from, pace, flaw, network_faults, wire, connected: Mutex::default(), forgotten: Mutex::default() }
    }

    async fn connect(&self, to: NodeId, protocol: Protocol, method: Method) -> io::Result<Channel> {
        let here = machine_of(self.from);
        let there = machine_of(to);
        let start_count = self.wire.start_count(there);
        if self.connected.lock().get(&there) != Some(&start_count) {
            let (mut reader, mut writer) = self.wire.open(here, there);
            writer.write_all(&[HANDSHAKE; PREAMBLE]).await?;
            reader.read_u8().await?;
            self.connected.lock().insert(there, start_count);
        }

        let (reader, mut writer) = self.wire.open(here, there);
        writer.write_all(&self.preamble(protocol as u8, method.number(), to)).await?;
        Ok(Channel::new(reader, writer))
    }

    fn preamble(&self, protocol: u8, method: u16, to: NodeId) -> [u8; PREAMBLE] {
        let mut preamble = [0; PREAMBLE];
        preamble[0] = protocol;
        preamble[1..3].copy_from_slice(&method.to_le_bytes());
        preamble[3..11].copy_from_slice(&self.from.0.to_le_bytes());
        preamble[11..].copy_from_slice(&to.0.to_le_bytes());
        preamble
    }
}

impl Dial for SimDial {
    fn pace(&self, _: NodeId) -> Pace {
        self.pace
    }

    fn send_heartbeat(&self, to: NodeId, _: Protocol, payload: u64) -> bool {
        let here = machine_of(self.from);
        let there = machine_of(to);
        if self.connected.lock().get(&there) != Some(&self.wire.start_count(there)) {
            return false;
        }

        // A datagram is lost on a broken link, whereas a stream is retransmitted.
        if self.wire.is_healthy(here, there) {
            let (_, mut writer) = self.wire.open(here, there);
            let preamble = self.preamble(HEARTBEAT, 0, to);
            tokio::spawn(async move { writer.write_all(&[&preamble[..], &payload.to_le_bytes()].concat()).await });
        }
        true
    }

    fn open(&self, to: NodeId, protocol: Protocol, method: Method) -> BoxFuture<'_, Result<Channel, DialError>> {
        Box::pin(async move {
            let delay = self.network_faults.open_delay();
            if !delay.is_zero() {
                sleep(delay).await;
            }

            let forgotten = self.forgotten.lock().contains(&to);
            let opened = if forgotten {
                Err(io::ErrorKind::NotConnected.into())
            } else {
                self.connect(to, protocol, method).await
            };
            if opened.is_err() && self.flaw == Some(Flaw::ForgetPeers) {
                self.forgotten.lock().insert(to);
            }

            opened.map_err(|error| DialError::Unreachable { node: to, reason: error.to_string() })
        })
    }
}

/// Serves this node's callers until it crashes. A call to one of the machine's former identities is closed.
pub(crate) async fn serve(id: NodeId, handlers: Arc<Handlers>, network_faults: NetworkFaults, wire: Wire) {
    let mut streams = wire.listen(machine_of(id));
    while let Some(stream) = streams.recv().await {
        let handlers = handlers.clone();
        let network_faults = network_faults.clone();
        tokio::spawn(async move {
            let _ = handle(stream, id, handlers, network_faults).await; // A broken stream is the caller's problem.
        });
    }
}

async fn handle(
    (mut inner, mut writer): (Reader, Writer),
    id: NodeId,
    handlers: Arc<Handlers>,
    network_faults: NetworkFaults,
) -> io::Result<()> {
    let mut preamble = [0; PREAMBLE];
    inner.read_exact(&mut preamble).await?;
    if preamble[0] == HANDSHAKE {
        return writer.write_u8(HANDSHAKE).await;
    }

    let method = u16::from_le_bytes([preamble[1], preamble[2]]);
    let node = |bytes: &[u8]| NodeId(bytes.iter().rev().fold(0, |id, byte| id << 8 | u64::from(*byte)));
    let from = node(&preamble[3..11]);
    if node(&preamble[11..]) != id || writer.wire.refuses(from) {
        return Err(io::ErrorKind::ConnectionRefused.into());
    }

    let caller = Caller::Member(from, Role::Voter);
    if preamble[0] == HEARTBEAT {
        handlers.on_heartbeat(caller, Protocol::Raft, inner.read_u64_le().await?);
        return Ok(());
    }

    let is_raft = preamble[0] == Protocol::Raft as u8;
    let protocol = if is_raft { Protocol::Raft } else { Protocol::Rpc };
    trace::record("call", preamble);
    // Duplicate only Raft calls, which must tolerate it. The guarantee that a rejected proposal is never applied relies
    // on at-most-once delivery.
    let duplicate_delay = network_faults.duplicate_delay().filter(|_| is_raft);
    let recording = duplicate_delay.map(|_| Recording::default());

    let authorize = || handlers.authorize(caller, protocol, method).map_err(io::Error::other);
    let reader = FaultyReader { inner, network_faults, recording: recording.clone() };
    authorize()?.serve(Channel::new(reader, writer)).await;

    if let (Some(delay), Some(recording)) = (duplicate_delay, recording) {
        sleep(delay).await;
        let again = Cursor::new(std::mem::take(&mut *recording.lock()));
        authorize()?.serve(Channel::new(again, tokio::io::sink())).await; // The response is discarded.
    }

    Ok(())
}
