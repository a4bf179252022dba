//! An in-process network: [`net_cluster::Dial`] over in-memory pipes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use net_cluster::rpc::Handlers;
use net_cluster::{Caller, Channel, Dial, DialError, Method, NodeId, Pace, Protocol, Role};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, DuplexStream, ReadBuf, ReadHalf};
use tokio::sync::watch;

/// Buffer size of each direction of a channel.
const PIPE: usize = 1 << 20;

/// Connects the nodes that are plugged in.
#[derive(Clone, Default)]
pub(crate) struct Switchboard {
    handlers: Arc<Mutex<BTreeMap<NodeId, Arc<Handlers>>>>,
    plugged: watch::Sender<BTreeSet<NodeId>>,
    /// Number of heartbeat datagrams delivered.
    pub(crate) heartbeats: Arc<AtomicUsize>,
    /// Number of times that a caller's data was delivered on a channel.
    pub(crate) requests: Arc<AtomicUsize>,
    /// Whether each node is at a site of its own.
    pub(crate) is_distant: Arc<AtomicBool>,
    /// The nodes to which Raft's connection opens no more channels until it is replaced. Datagrams still arrive.
    pub(crate) stuck: Arc<Mutex<BTreeSet<NodeId>>>,
}

/// One node's connection to the switchboard.
struct Line {
    board: Switchboard,
    from: NodeId,
}

impl Switchboard {
    pub(crate) fn plug(&self, node: &consensus::Node) {
        let handlers = Handlers::default();
        node.register(&handlers);

        self.handlers.lock().insert(node.id(), Arc::new(handlers));
        self.plugged.send_modify(|ids| _ = ids.insert(node.id()));
    }

    /// Makes a node unreachable and aborts its open channels.
    pub(crate) fn unplug(&self, id: NodeId) {
        self.handlers.lock().remove(&id);
        self.plugged.send_modify(|ids| _ = ids.remove(&id));
    }

    pub(crate) fn line(&self, from: NodeId) -> Arc<dyn Dial> {
        Arc::new(Line { board: self.clone(), from })
    }
}

/// Counts the reads that had to wait, which is once for each request on an otherwise idle channel.
struct CountingReader {
    reader: ReadHalf<DuplexStream>,
    count: Arc<AtomicUsize>,
    is_waiting: bool,
}

impl AsyncRead for CountingReader {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.reader).poll_read(context, buffer);
        if self.is_waiting && read.is_ready() {
            self.count.fetch_add(1, Ordering::Relaxed);
        }

        self.is_waiting = read.is_pending();
        read
    }
}

impl Line {
    /// Returns the handlers of `to`, if both nodes are plugged in.
    fn reach(&self, to: NodeId) -> Option<Arc<Handlers>> {
        let handlers = self.board.handlers.lock();
        handlers.get(&to).filter(|_| handlers.contains_key(&self.from)).cloned()
    }

    fn caller(&self) -> Caller {
        Caller::Member(self.from, Role::Voter)
    }
}

impl Dial for Line {
    fn pace(&self, _: NodeId) -> Pace {
        if self.board.is_distant.load(Ordering::Relaxed) { Pace::Distant } else { Pace::Local }
    }

    fn disconnect(&self, to: NodeId, _: Protocol) {
        self.board.stuck.lock().remove(&to);
    }

    fn send_heartbeat(&self, to: NodeId, protocol: Protocol, payload: u64) -> bool {
        self.reach(to).is_some_and(|handlers| {
            handlers.on_heartbeat(self.caller(), protocol, payload);
            self.board.heartbeats.fetch_add(1, Ordering::Relaxed);
            true
        })
    }

    fn open(&self, to: NodeId, protocol: Protocol, method: Method) -> BoxFuture<'_, Result<Channel, DialError>> {
        let is_stuck = protocol == Protocol::Raft && self.board.stuck.lock().contains(&to);
        let handlers = self.reach(to).filter(|_| !is_stuck);
        let from = self.from;
        let mut plugged = self.board.plugged.subscribe();
        Box::pin(async move {
            let handlers = handlers.ok_or(DialError::Unknown(to))?;
            let call =
                handlers.authorize(self.caller(), protocol, method.number()).expect("voters may make every call");

            let (here, there) = tokio::io::duplex(PIPE);
            let (reader, writer) = tokio::io::split(there);
            let reader = CountingReader { reader, count: self.board.requests.clone(), is_waiting: true };
            let served = call.serve(Channel::new(reader, writer));
            tokio::spawn(async move {
                tokio::select! {
                    () = served => {}
                    _ = plugged.wait_for(|ids| !ids.contains(&from) || !ids.contains(&to)) => {}
                }
            });

            let (reader, writer) = tokio::io::split(here);
            Ok(Channel::new(reader, writer))
        })
    }
}
