//! This node's part in gossip: it publishes its own details, dials the others' addresses, and persists the records
//! (ADR 134).

mod links;
mod neighbors;

use std::sync::Arc;

use imbl::ordmap::DiffItem;
use membership::NodeId;
use membership::addresses::Addresses;
use net_cluster::gossip::{Record, Records};
use net_cluster::{Endpoint, Gossip};
use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::data_dir::learned;
use crate::handles::{LocalNode, Members};

/// The section of a record that holds [`NodeInfo`].
const SECTION: &str = "node";

/// The handles of the gossip actor.
#[derive(Clone)]
pub(crate) struct Handles {
    pub(crate) node: LocalNode,
    pub(crate) members: Members,
    pub(crate) endpoint: Endpoint,
    pub(crate) gossip: Arc<Gossip>,
}

/// What a member reports about itself. Sent as JSON, which may gain fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct NodeInfo {
    /// Its current addresses. Without a quorum, they may be newer than the replicated ones.
    pub addresses: Addresses,
    /// The relays that it prefers, if it needs any.
    pub relays: Vec<NodeId>,
    /// Its zone or measured site.
    pub site: String,
    /// The release that it runs.
    pub version: String,
}

impl NodeInfo {
    /// Returns `None` if the member has not published its details yet.
    pub fn of(record: &Record) -> Option<Self> {
        record.section(SECTION)
    }
}

/// Publishes this node's details if they have changed.
pub(super) fn publish(gossip: &Gossip, endpoint: &Endpoint, addresses: &Addresses, site: &str) {
    let info = NodeInfo {
        addresses: addresses.clone(),
        relays: endpoint.router().preferred_relays(),
        site: site.into(),
        version: env!("CARGO_PKG_VERSION").into(),
    };

    if let Err(error) = gossip.publish(SECTION, &info) {
        warn!(%error, "failed to publish this node's addresses");
    }
}

/// Runs until it is dropped. While nothing changes, no timer is set.
pub(crate) async fn run(handles: Handles) {
    let Handles { node, members, endpoint, gossip } = &handles;
    let data_dir = &node.data_dir;

    tokio::join!(
        links::maintain(&handles),
        follow_addresses(gossip, endpoint),
        forget_former_members(gossip, members),
        learned::keep_saved(data_dir, learned::GOSSIP, gossip.records(), || gossip.export()),
        learned::persist_paths(data_dir.clone(), learned::CONTROL_PATHS, endpoint.router()),
    );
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
            let Some(info) = NodeInfo::of(record) else { continue };

            let has_moved = endpoint.hints().set_published(*id, &info.addresses.control);
            if has_moved {
                endpoint.disconnect_except(*id, &info.addresses.control);
            }
        }
        applied = records;
    }
}

async fn forget_former_members(gossip: &Gossip, members: &Members) {
    let mut changes = members.peers.changes();

    changes.mark_changed();
    while changes.changed().await.is_ok() {
        gossip.forget_former_members();
    }
}
