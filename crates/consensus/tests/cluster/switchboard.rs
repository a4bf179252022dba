//! An in-process network: [`net_cluster::Dial`] over in-memory pipes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::BoxFuture;
use net_cluster::{Caller, Channel, Dial, DialError, Method, NodeId, Protocol, Role, Serve};
use parking_lot::Mutex;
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

impl Dial for Line {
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
            let channel = |end| {
                let (reader, writer) = tokio::io::split(end);
                Channel::new(reader, writer)
            };
            let served = service.serve(Caller::Member(from, Role::Voter), method, channel(there));
            tokio::spawn(async move {
                tokio::select! {
                    () = served => {}
                    _ = plugged.wait_for(|ids| !ids.contains(&from) || !ids.contains(&to)) => {}
                }
            });
            Ok(channel(here))
        })
    }
}
