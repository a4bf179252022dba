//! Finds out whether other members can dial this node and which site it is in, and keeps both in its member record
//! (ADR 104). On a single subnet it sends nothing.

mod barrier;
mod location;
pub mod record;
pub mod site;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use membership_core::reachability::Reachability;
use membership_core::{Member, NodeId, features, sites};
use node_base::config::Config;
use node_base::handles::feed::Feed;
use node_base::handles::{LocalNode, Members};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::member_record::Handles;
use location::Location;
use site::SiteDetector;

/// Interval between checks while nothing changes. A firewall can close at any time.
const PERIOD: Duration = Duration::from_secs(600);

/// The interval for a node with a mapped address, which others dial and its provider can change.
const MAPPED_PERIOD: Duration = Duration::from_secs(120);

/// The interval for a closed node, which keeps working if it has become open. Failed dials cost the most traffic.
const CLOSED_PERIOD: Duration = Duration::from_secs(1800);

/// The interval on a metered line.
const METERED_PERIOD: Duration = Duration::from_secs(6 * 3600);

/// How often the node looks for signs of a move, which sends nothing.
const LOCATION_INTERVAL: Duration = Duration::from_secs(15);

/// How long a change of this node's record may take to appear in its feed.
const FEED_TIMEOUT: Duration = Duration::from_secs(5);

/// Pause before a check that could not decide, or whose result was not recorded, is repeated. It doubles up to the
/// period.
const RETRY: Duration = Duration::from_secs(2);

/// Minimum interval between checks, which also lets a burst of joins pass. It is longer in a large cluster.
const PAUSE: Duration = Duration::from_millis(600);

/// A result, and whether it is conclusive. It is not if a member did not respond, or if it needs confirmation.
struct Measured<T> {
    value: T,
    is_complete: bool,
}

/// The inputs whose change makes a new check worthwhile.
#[derive(PartialEq)]
struct Inputs {
    addresses: Vec<SocketAddr>,
    reachability: Reachability,
    /// The members that would dial this node.
    checkers: Vec<NodeId>,
    /// The members whose distance would be measured, each with its site.
    anchors: Vec<(NodeId, String)>,
    feature_level: u32,
    declines_relaying: bool,
}

impl Inputs {
    /// Returns `None` if this node is not a member.
    fn of(handles: &Handles, feed: &Feed) -> Option<Self> {
        let local = feed.member(handles.members.local_id)?;
        let checkers = barrier::checkers(&handles.members, &handles.endpoint, feed, local);
        let anchors = site::anchors(&handles.members, feed, local);

        Some(Self {
            addresses: local.addresses.clone(),
            reachability: local.reachability.clone(),
            checkers: checkers.iter().map(|member| member.id).collect(),
            anchors: anchors.iter().map(|member| (member.id, member.site().to_owned())).collect(),
            feature_level: feed.feature_level,
            declines_relaying: declines_relaying(&handles.node.config, feed, local),
        })
    }
}

/// Returns whether this node does not relay for others. Relaying can be turned off, and a metered node relays only
/// while no other member can.
fn declines_relaying(config: &Config, feed: &Feed, local: &Member) -> bool {
    let is_spared = config.metered && local.has_substitute_relay(feed.members.iter().map(AsRef::as_ref));
    is_spared || !config.relay.enabled
}

/// Checks this node's reachability and site, and again after a period, a change of the inputs or a sign of a move.
/// An inconclusive check is repeated sooner, with backoff. Runs until it is dropped.
pub async fn run(handles: Handles) {
    let mut feeds = handles.members.feed.subscribe();
    let mut retry = RETRY;
    let mut last_error = None;
    let mut detector = SiteDetector::new();

    loop {
        let Ok(Some(feed)) = feeds.wait_for(Option::is_some).await.map(|feed| feed.clone()) else { return };
        let inputs = Inputs::of(&handles, &feed);
        let outcome = match feed.member(handles.members.local_id) {
            Some(local) => check(&handles, &feed, local, &mut detector).await,
            // This node is not a member, so there is nothing to check or to retry.
            None => Ok(true),
        };

        let error = outcome.as_ref().err().map(ToString::to_string);
        if error != last_error
            && let Some(error) = &error
        {
            warn!(error, "failed to record how this node is connected; retrying");
        }
        last_error = error;

        let period = period(&handles.node, &feed);
        let is_conclusive = matches!(outcome, Ok(true));
        let wait = if is_conclusive { period } else { retry };
        retry = if is_conclusive { RETRY } else { (retry * 2).min(period) };

        let changed = wait_for_new_inputs(&handles, &mut feeds, inputs);
        // An open node whose links use TCP has lost UDP. Its pods are unreachable until its record says so.
        let is_open = feed.member(handles.members.local_id).is_some_and(|local| !local.is_closed());
        tokio::select! {
            new_inputs = timeout(wait, changed) => if new_inputs.is_ok() {
                retry = RETRY;
            },
            () = sign_of_move(&handles, &feed), if feed.feature_level >= features::RELAYS => {}
            () = handles.endpoint.router().moved_to_tcp(), if is_open => sleep(PAUSE).await,
        }
    }
}

/// Returns when the inputs differ from those that were last `checked`, or the feed's channel closes.
async fn wait_for_new_inputs(
    handles: &Handles,
    feeds: &mut watch::Receiver<Option<Arc<Feed>>>,
    checked: Option<Inputs>,
) {
    loop {
        sleep(PAUSE.max(handles.members.scan_pause() * 10)).await;

        let feed = feeds.borrow_and_update().clone();
        let current = feed.and_then(|feed| Inputs::of(handles, &feed));
        if current != checked || feeds.changed().await.is_err() {
            return;
        }
    }
}

fn period(node: &LocalNode, feed: &Feed) -> Duration {
    if node.config.metered {
        return METERED_PERIOD;
    }

    match feed.member(node.id()) {
        Some(local) if local.is_closed() => CLOSED_PERIOD,
        Some(local) if !local.reachability.public.is_empty() => MAPPED_PERIOD,
        _ => PERIOD,
    }
}

/// Returns when the machine has another router, or a member of another site turns out to be on its LAN.
async fn sign_of_move(handles: &Handles, feed: &Feed) {
    loop {
        sleep(LOCATION_INTERVAL).await;

        let has_moved = Location::current(&handles.node, feed).is_new(&handles.node.data_dir);
        if has_moved || site::has_foreign_neighbor(&handles.members, &handles.endpoint, feed) {
            return;
        }
    }
}

/// Measures whether this node can be dialed and which site it is in, and updates its record if that differs. Returns
/// whether the measurements were complete.
async fn check(
    handles: &Handles,
    feed: &Feed,
    local: &Member,
    detector: &mut SiteDetector,
) -> Result<bool, supervisor::Error> {
    let location = Location::current(&handles.node, feed);
    let has_moved = location.is_new(&handles.node.data_dir);
    // The arrival number orders the members by when they last moved. After a move, this node is the latest.
    let mut arrived = local.clone();
    if has_moved {
        arrived.reachability.arrival = sites::next_arrival(feed.members.iter().map(AsRef::as_ref));
    }

    let (dialed, site) = tokio::join!(
        barrier::measure(&handles.members, &handles.endpoint, feed, local),
        detector.measure(handles, feed, &arrived, has_moved)
    );

    let barrier::Verdict { barrier, public } = dialed.value;
    let metered = handles.node.config.metered;
    // Nothing is relayed below the feature level `RELAYS`, and recording the setting would activate that level.
    let no_relay = declines_relaying(&handles.node.config, feed, local) && feed.feature_level >= features::RELAYS;
    let mut measured = Reachability { barrier, public, no_relay, metered, site: site.value, arrival: 0 };

    // A move within one plain network is no reason to activate that level either.
    let records_arrival = feed.feature_level >= features::RELAYS || !measured.is_default();
    if records_arrival {
        measured.arrival = arrived.reachability.arrival;
    }

    if measured != local.reachability && !local.leaving {
        record::request(handles, &measured).await?;
        info!(from = ?local.reachability, to = ?measured, "recorded how this node is connected");

        // Once the location is saved, this node confirms its record to others, so that must be the new one.
        wait_for_new_record(&handles.members, local).await;
    }

    // Saving the location ends `has_moved`, so wait until the move is recorded or the site is fully measured.
    if !has_moved || records_arrival || site.is_complete {
        let data_dir = handles.node.data_dir.clone();
        tokio::task::spawn_blocking(move || location.save(&data_dir)).await??;
    }
    Ok(dialed.is_complete && site.is_complete)
}

/// Waits until the feed shows another reachability than that of `old`, or until [`FEED_TIMEOUT`].
async fn wait_for_new_record(members: &Members, old: &Member) {
    let is_updated = |feed: &Feed| feed.member(old.id).is_some_and(|member| member.reachability != old.reachability);

    let mut feeds = members.feed.subscribe();
    let _ = timeout(FEED_TIMEOUT, feeds.wait_for(|feed| feed.as_deref().is_some_and(is_updated))).await;
}
