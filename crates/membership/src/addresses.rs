//! Keeps this node reachable when its IP address, or any other member's, changes (ADR 134).
//!
//! `select` decides which addresses this node has, [`record`] writes them into its member record, and `search` finds
//! the other members while their records are out of date. The Node, certificates, overlay and Services follow the record.

mod local_history;
pub mod record;
mod search;
mod select;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use membership_core::NodeId;
use membership_core::addresses::Addresses;
use net_cluster::duplicate::Duplicate;
use net_cluster::hints::Source;
use net_cluster::hints::discovery::Discovery;
use net_cluster::host::AddressMonitor;
use net_cluster::{Endpoint, Gossip};
use node_base::data_dir::learned;
use node_base::handles::feed::Feed;
use node_base::handles::{LocalNode, Members, Store};
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::warn;

use crate::gossip;

/// Wait after a netlink notification: a DHCP client changes address and routes in several steps.
const SETTLE: Duration = Duration::from_millis(100);

/// How often the addresses are polled if netlink is not available.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The handles of the actor that follows address changes.
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct Handles {
    pub node: LocalNode,
    pub store: Store,
    pub members: Members,
    pub endpoint: Endpoint,
    pub gossip: Arc<Gossip>,
    pub duplicate_sender: watch::Sender<Option<Duplicate>>,
}

/// This node's addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct OwnAddresses {
    /// The addresses that the node has now.
    current: Addresses,
    /// The addresses in its member record.
    recorded: Addresses,
}

impl OwnAddresses {
    /// Returns whether the record has other control addresses than the node.
    fn has_moved(&self) -> bool {
        self.current.control != self.recorded.control
    }
}

/// Returns this node's current addresses, which its member record may not show yet.
pub fn current(node: &LocalNode, feed: &Feed) -> Option<Addresses> {
    let recorded = Addresses::of(feed.member(node.id())?);
    Some(select::addresses(&node.config, &recorded, &feed.reserved_ranges(), &select::Kernel(&node.data_dir)))
}

/// Runs until it is dropped. While no address changes and a quorum is reachable, no timer is set.
pub async fn run(handles: Handles) {
    let cluster = match handles.node.data_dir.membership() {
        Ok(Some(membership)) => membership.cluster,
        Ok(None) => return,
        Err(error) => return warn!(%error, "address changes will not be followed"),
    };

    let hints = handles.endpoint.hints();
    let saved: BTreeMap<NodeId, Vec<SocketAddr>> = learned::load(&handles.node.data_dir, learned::HINTS);
    for (node, addresses) in saved {
        hints.add(node, Source::Stored, &addresses);
    }

    let (sender, addresses) = watch::channel(OwnAddresses::default());
    let discovery = Discovery::new(handles.endpoint.clone(), cluster);
    tokio::join!(
        detect(&handles, sender),
        record::keep_current(&handles, addresses.clone()),
        search::run(&handles, &discovery, addresses.clone()),
        discovery.listen(|| addresses.borrow().current.control.clone()),
        learned::keep_saved(&handles.node.data_dir, learned::HINTS, hints.changes(), || hints.all()),
    );
}

/// Updates `sender` and this node's gossip record whenever the machine's addresses or the member record change.
async fn detect(handles: &Handles, sender: watch::Sender<OwnAddresses>) {
    let mut feeds = handles.members.feed.subscribe();
    let mut monitor = AddressMonitor::open();
    if let Err(error) = &monitor {
        warn!(%error, "netlink is not available; polling for address changes");
    }

    loop {
        let feed = feeds.borrow_and_update().clone();
        if let Some(feed) = feed {
            publish(handles, &feed, &sender).await;
        }

        let machine_changed = async {
            match &monitor {
                Ok(monitor) => monitor.changed().await?,
                Err(_) => sleep(POLL_INTERVAL).await,
            }
            sleep(SETTLE).await;
            Ok(())
        };
        let outcome: std::io::Result<()> = tokio::select! {
            Ok(()) = feeds.changed() => Ok(()),
            outcome = machine_changed => outcome,
        };
        if let Err(error) = outcome {
            warn!(%error, "the netlink socket failed; polling for address changes");
            monitor = Err(error);
        }
    }
}

/// Works out this node's current addresses and publishes them to gossip, and to `sender` if they or the recorded ones
/// have changed. Does nothing if `feed` does not list this node.
async fn publish(handles: &Handles, feed: &Feed, sender: &watch::Sender<OwnAddresses>) {
    handles.endpoint.hints().set_reserved(feed.reserved_ranges());

    let Some(member) = feed.member(handles.members.local_id) else { return };
    let Some(current) = current(&handles.node, feed) else { return };
    gossip::publish_addresses(&handles.gossip, &current.control);

    let addresses = OwnAddresses { current, recorded: Addresses::of(member) };
    if addresses != *sender.borrow() {
        remember_local(&handles.node, &addresses.current).await;
        sender.send_replace(addresses);
    }
}

/// Records which addresses are on an interface, so that they can be replaced when they disappear.
async fn remember_local(node: &LocalNode, Addresses { control, api, pods }: &Addresses) {
    let all: BTreeSet<IpAddr> = control.iter().chain(api).chain(pods).map(SocketAddr::ip).collect();
    let (local, external): (Vec<_>, Vec<_>) = all.into_iter().partition(|ip| net_cluster::host::is_local(*ip));
    if !external.is_empty() && node.config.advertise.is_empty() {
        warn!(?external, "keeping an address that no interface has; if it is wrong, start mesh once with --advertise");
    }

    let data_dir = node.data_dir.clone();
    // The outer result is that of the blocking task, and the inner one that of the write.
    if let Ok(Err(error)) = tokio::task::spawn_blocking(move || local_history::add(&data_dir, &local)).await {
        warn!(%error, "failed to save this node's addresses; it may not follow their next change");
    }
}
