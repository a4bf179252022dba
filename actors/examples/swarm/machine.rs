//! The simulated machine of a swarm node: in-memory containers, pod addresses without a network, and a data plane that
//! ignores its input.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use container_runtime::{ImageConfig, MemoryRuntime};
use dataplane::build;
use futures::future::BoxFuture;
use kubelet::network::{Network, NetworkError};
use net_pod::Attachment;
use net_pod::dataplane::socket::{DataplaneListener, Server};
use node_base::config::machine::Machine;
use parking_lot::Mutex;
use tokio::sync::watch;

/// The image for swarm pods. Its process runs until it is stopped.
const IMAGE: &str = "swarm:1";

/// Creates the simulated machine of one node.
pub(crate) fn simulated(number: usize) -> Machine {
    let runtime = MemoryRuntime::default();
    runtime.add_image(IMAGE, ImageConfig { command: vec!["run".into()], ..ImageConfig::default() });
    let network = Addresses { node: number as u32, changed: watch::Sender::default(), assigned: Mutex::default() };
    Machine { runtime: Arc::new(runtime), network: Arc::new(network) }
}

/// Assigns pod addresses that are unique across the swarm.
struct Addresses {
    node: u32,
    changed: watch::Sender<u64>,
    assigned: Mutex<Assigned>,
}

#[derive(Default)]
struct Assigned {
    /// The last byte of the newest address.
    last_host: u8,
    by_pod: BTreeMap<String, Attachment>,
}

impl Network for Addresses {
    fn attach<'a>(&'a self, uid: &'a str, _: Option<&'a Path>) -> BoxFuture<'a, Result<Attachment, NetworkError>> {
        let mut assigned = self.assigned.lock();
        let Assigned { last_host, by_pod } = &mut *assigned;
        let attachment = by_pod.entry(uid.to_owned()).or_insert_with(|| {
            *last_host = last_host.wrapping_add(1);
            // 10.64.0.0/10: a /24 for each of 16,384 nodes.
            let node_range = Ipv4Addr::new(10, 64, 0, 0).to_bits() + (self.node << 8);
            let address = Ipv4Addr::from(node_range + u32::from(*last_host));
            Attachment { netns: format!("/run/netns/{uid}").into(), addresses: vec![address.into()] }
        });
        let attachment = attachment.clone();
        drop(assigned);

        self.changed.send_modify(|count| *count += 1);
        Box::pin(async move { Ok(attachment) })
    }

    fn detach<'a>(&'a self, uid: &'a str) -> BoxFuture<'a, Result<(), NetworkError>> {
        self.assigned.lock().by_pod.remove(uid);
        self.changed.send_modify(|count| *count += 1);
        Box::pin(async { Ok(()) })
    }

    fn attached(&self) -> Vec<(String, Attachment)> {
        self.assigned.lock().by_pod.iter().map(|(uid, attachment)| (uid.clone(), attachment.clone())).collect()
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }
}

/// Serves a node's data plane socket for the lifetime of the process.
pub(crate) fn data_plane(state_dir: &Path) -> Result<()> {
    let listener = DataplaneListener::open(state_dir)?;
    tokio::spawn(async move {
        while let Ok(server) = listener.accept().await {
            tokio::spawn(listen(server));
        }
    });
    Ok(())
}

async fn listen(server: Server) {
    // Keep the sending half, because dropping it would close the connection.
    let Ok((mut commands, _reports)) = server.handshake(build()).await else { return };
    while let Ok(Some(_)) = commands.next().await {}
}
