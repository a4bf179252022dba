//! Tells the data plane which members are on a second network that has pool addresses, such as a VLAN.
//!
//! Member records have only the addresses that cluster traffic uses. Each member therefore gossips its other addresses
//! in the subnets of pools. They reach the data plane as a `Network` object in a namespace of its own, which older
//! releases ignore.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use imbl::ordmap::DiffItem;
use net_cluster::gossip::Records;
use net_cluster::{Gossip, NodeId};
use net_pod::announce::Link;
use net_pod::dataplane::wire::ObjectRef;
use net_pod::dataplane::{DataplaneCommand, ObjectKind};
use node_base::handles::Members;
use tokio::sync::watch;
use tracing::warn;

use crate::state::{DataPlaneState, replace};

/// The gossip section with a member's addresses. **Stable wire format.**
const SECTION: &str = "pool-links";

/// Interval between listings of the interfaces, while the cluster has pools. An address stays on an unplugged link for
/// up to this long.
const PERIOD: Duration = Duration::from_secs(5);

/// The most addresses of one member.
const ADDRESSES_MAX: usize = 64;

/// The addresses of the members that have any.
pub(crate) type PoolLinks = BTreeMap<NodeId, Vec<IpAddr>>;

fn object() -> ObjectRef {
    ObjectRef { kind: ObjectKind::Network, namespace: "pools".into(), name: "links".into() }
}

pub(crate) fn message(links: &PoolLinks) -> DataplaneCommand {
    DataplaneCommand::Object { object: object(), json: serde_json::to_vec(links).ok().filter(|_| !links.is_empty()) }
}

/// Returns what the control process has sent.
pub(crate) fn read(state: &DataPlaneState) -> PoolLinks {
    let ObjectRef { kind, namespace, .. } = object();
    state.objects(kind, &namespace).pop().and_then(|(_, json)| serde_json::from_slice(&json).ok()).unwrap_or_default()
}

/// Publishes this node's addresses, and keeps `links` current with those of all members.
pub(crate) async fn exchange(members: &Members, gossip: &Gossip, links: &watch::Sender<PoolLinks>) -> Infallible {
    let mut records = gossip.records();
    let mut applied = Records::new();
    let mut feed = members.feed.subscribe();
    let mut listing_due = tokio::time::Instant::now();

    loop {
        // The members and the gossip keep both senders alive.
        let has_pools = feed.borrow_and_update().as_ref().is_some_and(|feed| !feed.pools.is_empty());
        let current = records.borrow_and_update().clone();

        let mut known = links.borrow().clone();
        known.retain(|id, _| current.contains_key(id));
        for change in applied.diff(&current) {
            let (DiffItem::Add(id, record) | DiffItem::Update { new: (id, record), .. }) = change else { continue };

            let addresses: Vec<IpAddr> = record.section(SECTION).unwrap_or_default();
            known.insert(*id, addresses.into_iter().take(ADDRESSES_MAX).collect());
        }
        known.retain(|_, addresses| !addresses.is_empty());
        applied = current;

        let published = known.get(&members.local_id).cloned().unwrap_or_default();
        links.send_if_modified(|before| replace(before, known));

        tokio::select! {
            _ = records.changed() => {}
            _ = feed.changed() => {}
            () = tokio::time::sleep_until(listing_due), if has_pools => {
                listing_due = clock::tick_after(tokio::time::Instant::now(), PERIOD);
                publish(members, gossip, &published);
            }
        }
    }
}

/// Publishes this node's addresses if they are not the `published` ones.
fn publish(members: &Members, gossip: &Gossip, published: &[IpAddr]) {
    let Some(feed) = members.feed.get() else { return };
    let Some(member) = feed.member(members.local_id) else { return };
    let recorded: Vec<IpAddr> = member.pods_endpoints().iter().map(SocketAddr::ip).collect();

    let links = match Link::all() {
        Ok(links) => links,
        Err(error) => return warn!(%error, "failed to list the interfaces"),
    };

    let other_links = links.iter().filter(|link| !link.contains_any(&recorded));
    let addresses: Vec<IpAddr> =
        other_links.flat_map(|link| link.addresses_near(&feed.pools)).take(ADDRESSES_MAX).collect();
    if addresses != published
        && let Err(error) = gossip.publish(SECTION, &addresses)
    {
        warn!(%error, "failed to publish this node's addresses on the networks of pools");
    }
}
