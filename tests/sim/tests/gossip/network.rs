//! A network with a fixed delay, which counts bytes and can separate pairs of members.
//!
//! Like the real endpoint, each end uses only its own peer table to decide whom it dials and accepts.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use net_cluster::rpc::Handlers;
use net_cluster::{Channel, Dial, DialError, KeyFingerprint, Method, NodeId, PeerTable, Protocol};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::sync::watch;
use tokio::time::sleep;

/// The delay in each direction.
pub(crate) const DELAY: Duration = Duration::from_millis(25);

/// How much a stream carries in one [`DELAY`].
const WINDOW_BYTES: usize = 128 << 10;

/// What the network knows about a member.
#[derive(Clone)]
pub(crate) struct Host {
    pub(crate) key: KeyFingerprint,
    pub(crate) peers: Arc<PeerTable>,
    pub(crate) handlers: Arc<Handlers>,
}

#[derive(Default)]
pub(crate) struct Network {
    pub(crate) hosts: Mutex<BTreeMap<NodeId, Host>>,
    /// The pairs without a path, in both orders.
    pub(crate) cuts: watch::Sender<BTreeSet<[NodeId; 2]>>,
    /// The bytes that each member has sent and received.
    pub(crate) traffic: Mutex<BTreeMap<NodeId, usize>>,
}

impl Network {
    pub(crate) fn cut(&self, first: NodeId, second: NodeId) {
        self.cuts.send_modify(|cuts| cuts.extend([[first, second], [second, first]]));
    }

    pub(crate) fn has_path(&self, from: NodeId, to: NodeId) -> bool {
        !self.cuts.borrow().contains(&[from, to])
    }

    /// Returns the writing and the reading end of one direction of a stream.
    fn pipe(self: &Arc<Self>, from: NodeId, to: NodeId) -> (DuplexStream, DuplexStream) {
        let (writer, source) = duplex(WINDOW_BYTES);
        let (sink, reader) = duplex(WINDOW_BYTES);

        let network = self.clone();
        let peers = self.hosts.lock()[&to].peers.clone();
        tokio::spawn(async move {
            let mut cuts = network.cuts.subscribe();
            let mut members = peers.changes();
            tokio::select! {
                _ = network.carry([from, to], source, sink) => {}
                _ = cuts.wait_for(|cuts| cuts.contains(&[from, to])) => {}
                _ = members.wait_for(|_| peers.load().get(from).is_none()) => {}
            }
        });
        (writer, reader)
    }

    async fn carry(&self, ends: [NodeId; 2], mut source: DuplexStream, mut sink: DuplexStream) -> io::Result<()> {
        let mut buffer = Vec::with_capacity(WINDOW_BYTES);
        while source.read_buf(&mut buffer).await? > 0 {
            for member in ends {
                *self.traffic.lock().entry(member).or_default() += buffer.len();
            }

            sleep(DELAY).await;
            sink.write_all(&buffer).await?;
            buffer.clear();
        }
        Ok(())
    }
}

/// Dials on behalf of one member.
pub(crate) struct Dialer {
    pub(crate) network: Arc<Network>,
    pub(crate) from: NodeId,
}

impl Dial for Dialer {
    fn open(&self, to: NodeId, protocol: Protocol, method: Method) -> BoxFuture<'_, Result<Channel, DialError>> {
        Box::pin(async move {
            let [caller, callee] = [self.from, to].map(|id| self.network.hosts.lock()[&id].clone());
            caller.peers.load().get(to).ok_or(DialError::Unknown(to))?;

            // The handshake.
            sleep(DELAY * 2).await;
            if !self.network.has_path(self.from, to) {
                return Err(DialError::Unreachable { node: to, reason: "no path".into() });
            }

            let call = callee.handlers.authorize(callee.peers.load().caller(&caller.key), protocol, method.number());
            let call = call.map_err(|rejection| DialError::Unreachable { node: to, reason: rejection.to_string() })?;

            let (caller_writer, callee_reader) = self.network.pipe(self.from, to);
            let (callee_writer, caller_reader) = self.network.pipe(to, self.from);
            tokio::spawn(call.serve(Channel::new(callee_reader, callee_writer)));
            Ok(Channel::new(caller_reader, caller_writer))
        })
    }
}
