//! Measures the distances from which [`membership::sites`] chooses this node's site.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use membership::Member;
use membership::reachability::{Layout, is_private};
use membership::sites::{self, Distance, SiteChooser};
use net_cluster::router::{Via, is_on_link};
use tokio::time::Instant;

use super::Measured;
use crate::context::Context;
use crate::context::feed::Feed;
use crate::membership::ping::ping;

/// The least of this many round trips counts, because a busy machine only ever adds to them.
const SAMPLES: usize = 8;

const PING_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the members to measure. While the cluster starts, all count as live.
pub(super) fn anchors<'a>(context: &Context, feed: &'a Feed, own: &Member) -> Vec<&'a Member> {
    let members: Vec<&Member> = feed.members.iter().map(AsRef::as_ref).collect();
    let knows_liveness = context.liveness.live().borrow().len() > 1;
    let is_down =
        |id| knows_liveness && context.liveness.unreachable_for(id).is_some_and(|time| time > PING_TIMEOUT * 10);
    sites::anchors(own, &members, |id| !is_down(id))
}

/// Measures this node's site, and remembers what earlier measurements found.
pub(super) struct SiteDetector {
    chooser: SiteChooser,
    started: Instant,
}

impl SiteDetector {
    pub(super) fn new() -> Self {
        Self { chooser: SiteChooser::default(), started: Instant::now() }
    }

    pub(super) async fn measure(&mut self, context: &Context, feed: &Feed, own: &Member) -> Measured<String> {
        let (anchors, layout) = (anchors(context, feed, own), feed.layout());
        let measure = async |anchor: &&Member| Some((anchor.id, distance(context, anchor, layout).await?));
        let distances: BTreeMap<_, _> = join_all(anchors.iter().map(measure)).await.into_iter().flatten().collect();
        let members: Vec<&Member> = feed.members.iter().map(AsRef::as_ref).collect();
        match self.chooser.choose(own, &members, &distances, self.started.elapsed()) {
            Some(value) => Measured { value, is_complete: distances.len() == anchors.len() },
            None => Measured { value: own.reachability.site.clone(), is_complete: false },
        }
    }
}

async fn distance(context: &Context, anchor: &Member, layout: Layout) -> Option<Distance> {
    let router = context.endpoint.router();
    let is_neighbor = anchor.addresses.iter().any(|address| is_on_link(*address, &router.local_networks()));
    if layout == Layout::Flat && is_neighbor {
        return Some(Distance::Measured(Duration::ZERO));
    }
    let mut least = Duration::MAX;
    for _ in 0..SAMPLES {
        least = least.min(ping(context, anchor.id, PING_TIMEOUT).await.ok()?.round_trip);
    }
    Some(match router.paths().get(&anchor.id).map(|path| path.via) {
        // Between two members without a NAT, a link exists only to relay for a third.
        _ if !router.separates(anchor.id) => Distance::Measured(least),
        // The plain connection works, so both are in one subnet.
        None => Distance::Measured(Duration::ZERO),
        Some(Via::Direct(address)) if anchor.addresses.contains(&address) && is_private(address.ip()) => {
            Distance::Measured(if is_neighbor { Duration::ZERO } else { least })
        }
        Some(_) => Distance::Remote,
    })
}
