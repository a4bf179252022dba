//! Measures the distances from which [`membership_core::sites`] chooses this node's site.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use membership_core::Member;
use membership_core::reachability::{Layout, Reachability, is_private};
use membership_core::sites::{self, Distance, SiteChooser};
use net_cluster::router::{Via, is_on_link};
use net_cluster::rpc::{Handlers, Json, Nothing};
use net_cluster::{Endpoint, declare_calls};
use node_base::handles::feed::Feed;
use node_base::handles::{LocalNode, Members};
use tokio::time::{Instant, timeout};

use super::location::Location;
use super::{Handles, Measured};
use crate::ping::ping;

/// The least of this many round trips counts, because a busy machine only ever adds to them.
const SAMPLES: usize = 8;

/// A member of another site that is this far away needs no more samples.
const CLEARLY_FAR: Duration = Duration::from_millis(20);

const PING_TIMEOUT: Duration = Duration::from_secs(3);

/// A member that has been unreachable for this long is no longer measured.
const ANCHOR_DOWN_AFTER: Duration = Duration::from_secs(30);

/// Largest response to [`SITE`], in bytes.
const RESPONSE_MAX: usize = 4 << 10;

declare_calls! {
    /// Requests how the callee is connected according to its record, unless it has moved since.
    SITE = Rpc 0x03f for Members: Nothing => Json<Option<Reachability>, RESPONSE_MAX>;
}

/// Returns the members to measure. While the cluster starts, all count as live.
pub(super) fn anchors<'a>(members: &Members, feed: &'a Feed, local: &Member) -> Vec<&'a Member> {
    let knows_liveness = members.liveness.live().borrow().len() > 1;
    let is_down =
        |id| knows_liveness && members.liveness.unreachable_for(id).is_some_and(|time| time > ANCHOR_DOWN_AFTER);

    let candidates: Vec<&Member> = feed.members.iter().map(AsRef::as_ref).collect();
    sites::anchors(local, &candidates, |id| !is_down(id))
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

    /// Measures the distance to each anchor, a member that serves as a reference point, and chooses this node's site.
    /// The result is the recorded site, marked incomplete, if nothing can be chosen yet or an anchor does not confirm
    /// its record.
    pub(super) async fn measure(
        &mut self,
        handles: &Handles,
        feed: &Feed,
        local: &Member,
        has_moved: bool,
    ) -> Measured<String> {
        let endpoint = &handles.endpoint;
        let anchors = anchors(&handles.members, feed, local);
        let layout = feed.layout();
        let has_stayed = !has_moved && Location::load(&handles.node.data_dir).is_some();

        let measure =
            async |anchor: &&Member| Some((anchor.id, distance(endpoint, local, anchor, layout, has_stayed).await?));
        let distances: BTreeMap<_, _> = join_all(anchors.iter().map(measure)).await.into_iter().flatten().collect();

        let undecided = Measured { value: local.reachability.site.clone(), is_complete: false };
        let members: Vec<&Member> = feed.members.iter().map(AsRef::as_ref).collect();
        let Some(site) = self.chooser.choose(local, &members, &distances, self.started.elapsed()) else {
            return undecided;
        };

        // This node has stayed, so the change may come from an anchor that has moved and not yet recorded it.
        if site != local.reachability.site && !has_moved {
            let mut confirmations = Vec::new();
            for anchor in anchors.iter().filter(|anchor| distances.contains_key(&anchor.id)) {
                if anchor.reachability.site == site || anchor.reachability.site == local.reachability.site {
                    confirmations.push(confirms_record(endpoint, anchor));
                }
            }

            if join_all(confirmations).await.contains(&false) {
                return undecided;
            }
        }

        Measured { value: site, is_complete: distances.len() == anchors.len() }
    }
}

/// Serves `SITE`.
pub fn register(node: LocalNode, members: Members, handlers: &Handlers) {
    handlers.unary(SITE, (node, members), |(node, members), _, ()| async move { Ok(current_record(&node, &members)) });
}

/// Returns this node's record, unless the machine has moved since it was written.
fn current_record(node: &LocalNode, members: &Members) -> Option<Reachability> {
    let feed = members.feed.get()?;
    let local = feed.member(members.local_id)?;

    let has_moved = Location::current(node, &feed).is_new(&node.data_dir);
    (!has_moved).then(|| local.reachability.clone())
}

/// Returns whether a member is still where this node's copy of its record says.
async fn confirms_record(endpoint: &Endpoint, anchor: &Member) -> bool {
    let response = timeout(PING_TIMEOUT, SITE.call(endpoint, anchor.id, &())).await;
    matches!(response, Ok(Ok(Some(record))) if record == anchor.reachability)
}

/// Returns whether an anchor of another site is on this node's LAN. After a move, the path to it is relayed at first.
pub(super) fn has_foreign_neighbor(members: &Members, endpoint: &Endpoint, feed: &Feed) -> bool {
    let Some(local) = feed.member(members.local_id) else { return false };
    let router = endpoint.router();
    let paths = router.paths();

    let mut foreign = anchors(members, feed, local).into_iter().filter(|anchor| anchor.site() != local.site());
    foreign.any(|anchor| {
        let Some(path) = paths.get(&anchor.id) else { return false };
        path.round_trip.is_some() && router.separates(anchor.id) && is_on_lan(endpoint, anchor, path.via)
    })
}

/// Returns whether a path leads straight to a member's own address in this node's subnet.
fn is_on_lan(endpoint: &Endpoint, member: &Member, via: Via) -> bool {
    let Via::Direct(address) = via else { return false };
    member.addresses.contains(&address) && is_on_link(address, &endpoint.router().local_networks())
}

/// Returns how far away `anchor` is, or `None` if it does not respond. A member on the same LAN has distance zero, and
/// one across a NAT is `Remote`. For the others it is the shortest of several round trips. `has_stayed` says that this
/// machine is on the network that it last saved.
async fn distance(
    endpoint: &Endpoint,
    local: &Member,
    anchor: &Member,
    layout: Layout,
    has_stayed: bool,
) -> Option<Distance> {
    let router = endpoint.router();
    let is_neighbor = anchor.addresses.iter().any(|address| is_on_link(*address, &router.local_networks()));
    if layout == Layout::Flat && is_neighbor {
        return Some(Distance::Measured(Duration::ZERO));
    }

    // The first ping also makes the router find a path.
    let mut least = ping(endpoint, anchor.id, PING_TIMEOUT).await.ok()?.round_trip;

    // Between two members without a NAT, a link exists only to relay for a third.
    if router.separates(anchor.id) {
        match router.paths().get(&anchor.id).map(|path| path.via) {
            // The plain connection works, so both are in one subnet.
            None => return Some(Distance::Measured(Duration::ZERO)),
            Some(via) if is_on_lan(endpoint, anchor, via) => return Some(Distance::Measured(Duration::ZERO)),
            // A private network is routed between the two, so the round trip decides.
            Some(Via::Direct(address)) if anchor.addresses.contains(&address) && is_private(address.ip()) => {}
            // After a restart, the path to a neighbour may be relayed at first. Like a delay, this counts only if it lasts.
            Some(_) if has_stayed && is_neighbor => return Some(Distance::Measured(Duration::MAX)),
            Some(_) => return Some(Distance::Remote),
        }
    }

    for sample in 1..SAMPLES {
        // The first sample may include a handshake.
        let stays_far = sample > 1 && least > CLEARLY_FAR && anchor.site() != local.site();
        if least <= sites::JOIN_WITHIN || stays_far {
            break;
        }
        least = least.min(ping(endpoint, anchor.id, PING_TIMEOUT).await.ok()?.round_trip);
    }
    Some(Distance::Measured(least))
}
