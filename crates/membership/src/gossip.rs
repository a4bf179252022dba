//! This node's part in gossip: it keeps its links, signs the cluster's decisions if it votes, dials the addresses that
//! the others publish, and saves their records (ADR 134).

mod decisions;

use std::net::SocketAddr;
use std::sync::Arc;

use imbl::ordmap::DiffItem;
use net_cluster::gossip::Records;
use net_cluster::gossip::neighbors::{self, Plan};
use net_cluster::{Endpoint, Gossip};
use node_base::data_dir::learned;
use node_base::handles::{ClusterKey, LocalNode, Members, Store};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::warn;

/// The section of a record that holds its [`Location`].
const SECTION: &str = "node";

/// The handles of the gossip actor.
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct Handles {
    pub node: LocalNode,
    pub store: Store,
    pub members: Members,
    pub endpoint: Endpoint,
    pub cluster_key: ClusterKey,
    pub gossip: Arc<Gossip>,
}

/// Where a member is now. Without a quorum, this may be newer than its replicated record. Sent and stored as JSON, which
/// may gain fields.
#[derive(Serialize, Deserialize)]
struct Location {
    addresses: CurrentAddresses,
}

#[derive(Serialize, Deserialize)]
struct CurrentAddresses {
    control: Vec<SocketAddr>,
}

/// Publishes the addresses of this node's control endpoint if they have changed.
pub(crate) fn publish_addresses(gossip: &Gossip, control: &[SocketAddr]) {
    let location = Location { addresses: CurrentAddresses { control: control.to_vec() } };
    if let Err(error) = gossip.publish(SECTION, &location) {
        warn!(%error, "failed to publish this node's addresses");
    }
}

/// Runs until it is dropped.
pub async fn run(handles: Handles) {
    let Handles { node, members, endpoint, gossip, .. } = &handles;
    let data_dir = &node.data_dir;
    let (plans, planned) = watch::channel(Plan::new());

    tokio::join!(
        plan_links(members, plans),
        gossip.maintain_links(endpoint, planned),
        decisions::keep_signed(&handles),
        follow_addresses(gossip, endpoint),
        learned::keep_saved(data_dir, learned::GOSSIP, gossip.records(), || gossip.export()),
        learned::persist_paths(data_dir.clone(), learned::CONTROL_PATHS, endpoint.router()),
    );
}

/// Recomputes which members to keep gossip links to whenever the members or their reachability change.
async fn plan_links(members: &Members, plans: watch::Sender<Plan>) {
    let mut feeds = members.feed.subscribe();
    let mut live = members.liveness.live();

    loop {
        if let Some(feed) = members.feed.get() {
            let reachable = live.borrow_and_update().clone();
            plans.send_replace(neighbors::plan(members.local_id, &feed.roster(), &reachable));
        }
        sleep(members.scan_pause()).await;

        // The handles keep both channels open.
        tokio::select! {
            _ = feeds.changed() => {}
            _ = live.changed() => {}
        }
    }
}

/// Passes the addresses in the other members' records to the endpoint, as hints.
async fn follow_addresses(gossip: &Gossip, endpoint: &Endpoint) {
    let mut changes = gossip.records();
    let mut applied = Records::new();

    changes.mark_changed();
    while changes.changed().await.is_ok() {
        let records = changes.borrow_and_update().clone();
        for change in applied.diff(&records) {
            let (DiffItem::Add(id, record) | DiffItem::Update { new: (id, record), .. }) = change else { continue };
            if *id == endpoint.id() {
                continue;
            }
            let Some(Location { addresses }) = record.section(SECTION) else { continue };

            let has_moved = endpoint.hints().set_published(*id, &addresses.control);
            if has_moved {
                endpoint.disconnect_except(*id, &addresses.control);
            }
        }
        applied = records;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_section_that_the_previous_release_saved() {
        let stored = r#"{"addresses":{"control":["192.0.2.1:7443"],"api":[],"pods":[]},"relays":[],"site":"","version":"0.3.0"}"#;

        let location: Location = serde_json::from_str(stored).unwrap();
        assert_eq!(location.addresses.control, ["192.0.2.1:7443".parse().unwrap()]);
    }
}
