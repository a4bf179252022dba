//! The simulated machine of a swarm node: in-memory containers, pod addresses without a network, and a data plane that
//! ignores its input.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;

use actors::config::machine::Machine;
use actors::dataplane::build;
use anyhow::Result;
use container_runtime::{ImageConfig, MemoryRuntime};
use futures::future::BoxFuture;
use kubelet::network::Network;
use net_pod::Attachment;
use net_pod::dataplane::socket::{DataplaneListener, Server};
use parking_lot::Mutex;
use tokio::sync::watch;

/// The image for swarm pods. Its process runs until it is stopped.
const IMAGE: &str = "swarm:1";

/// Creates the simulated machine of one node.
pub(crate) fn simulated(number: usize) -> Machine {
    let runtime = MemoryRuntime::default();
    runtime.add_image(IMAGE, ImageConfig { command: vec!["run".into()], ..ImageConfig::default() });
    let network = Addresses { node: number as u32, changed: watch::Sender::default(), given: Mutex::default() };
    Machine { runtime: Arc::new(runtime), network: Arc::new(network) }
}

/// Assigns pod addresses that are unique across the swarm.
struct Addresses {
    node: u32,
    changed: watch::Sender<u64>,
    given: Mutex<(u8, BTreeMap<String, Attachment>)>,
}

impl Network for Addresses {
    fn attach<'a>(&'a self, uid: &'a str, _: Option<&'a Path>) -> BoxFuture<'a, Result<Attachment, String>> {
        let mut given = self.given.lock();
        let (last, attached) = &mut *given;
        let attachment = attached.entry(uid.to_owned()).or_insert_with(|| {
            *last = last.wrapping_add(1);
            // 10.64.0.0/10: a /24 for each of 16,384 nodes.
            let address = Ipv4Addr::from((10 << 24 | 64 << 16) + (self.node << 8) + u32::from(*last));
            Attachment { netns: format!("/run/netns/{uid}").into(), addresses: vec![address.into()] }
        });
        let attachment = attachment.clone();
        drop(given);
        self.changed.send_modify(|count| *count += 1);
        Box::pin(async move { Ok(attachment) })
    }

    fn detach<'a>(&'a self, uid: &'a str) -> BoxFuture<'a, Result<(), String>> {
        self.given.lock().1.remove(uid);
        self.changed.send_modify(|count| *count += 1);
        Box::pin(async { Ok(()) })
    }

    fn attached(&self) -> Vec<(String, Attachment)> {
        self.given.lock().1.iter().map(|(uid, attachment)| (uid.clone(), attachment.clone())).collect()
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
    let Ok((mut orders, _reports)) = server.handshake(build()).await else { return };
    while let Ok(Some(_)) = orders.next().await {}
}
