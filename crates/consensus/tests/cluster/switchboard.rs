//! An in-process network: [`net_cluster::Dial`] over in-memory pipes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use net_cluster::{Caller, Channel, Dial, DialError, Method, NodeId, Pace, Protocol, Role, Serve};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, DuplexStream, ReadBuf, ReadHalf};
use tokio::sync::watch;

/// Buffer size of each direction of a channel.
const PIPE: usize = 1 << 20;

type Services = BTreeMap<(NodeId, u8), Arc<dyn Serve>>;

/// Connects the nodes that are plugged in.
#[derive(Clone, Default)]
pub(crate) struct Switchboard {
    services: Arc<Mutex<Services>>,
    plugged: watch::Sender<BTreeSet<NodeId>>,
    /// Number of heartbeat datagrams delivered.
    pub(crate) heartbeats: Arc<AtomicUsize>,
    /// Number of times that a caller's data was delivered on a channel.
    pub(crate) requests: Arc<AtomicUsize>,
    /// Whether each node is at a site of its own.
    pub(crate) is_distant: Arc<AtomicBool>,
}

/// One node's connection to the switchboard.
struct Line {
    board: Switchboard,
    from: NodeId,
}

impl Switchboard {
    pub(crate) fn plug(&self, node: &consensus::Node) {
        let mut services = self.services.lock();
        services.insert((node.id(), Protocol::Raft as u8), node.raft_service());
        services.insert((node.id(), Protocol::Rpc as u8), node.rpc_service());
        self.plugged.send_modify(|ids| _ = ids.insert(node.id()));
    }

    /// Makes a node unreachable and aborts its open channels.
    pub(crate) fn unplug(&self, id: NodeId) {
        self.services.lock().retain(|(of, _), _| *of != id);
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

impl Dial for Line {
    fn pace(&self, _: NodeId) -> Pace {
        if self.board.is_distant.load(Ordering::Relaxed) { Pace::Distant } else { Pace::Local }
    }

    fn send_heartbeat(&self, to: NodeId, protocol: Protocol, payload: u64) -> bool {
        let services = self.board.services.lock();
        let plugged = services.contains_key(&(self.from, protocol as u8));
        let service = services.get(&(to, protocol as u8)).filter(|_| plugged).cloned();
        drop(services);
        service.is_some_and(|service| {
            service.on_heartbeat(self.from, payload);
            self.board.heartbeats.fetch_add(1, Ordering::Relaxed);
            true
        })
    }

    fn open(&self, to: NodeId, protocol: Protocol, method: Method) -> BoxFuture<'_, Result<Channel, DialError>> {
        let service = {
            let services = self.board.services.lock();
            // An unplugged node cannot reach any other.
            let plugged = services.contains_key(&(self.from, protocol as u8));
            services.get(&(to, protocol as u8)).filter(|_| plugged).cloned()
        };
        let (from, mut plugged) = (self.from, self.board.plugged.subscribe());
        Box::pin(async move {
            let service = service.ok_or(DialError::Unknown(to))?;
            let (here, there) = tokio::io::duplex(PIPE);
            let (reader, writer) = tokio::io::split(there);
            let reader = CountingReader { reader, count: self.board.requests.clone(), is_waiting: true };
            let served = service.serve(Caller::Member(from, Role::Voter), method, Channel::new(reader, writer));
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
