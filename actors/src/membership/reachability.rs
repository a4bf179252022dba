//! Finds out whether other members can dial this node and which site it is in, and keeps both in its member record
//! (ADR 104). On a single subnet it sends nothing.

mod barrier;
mod location;
pub(crate) mod record;
pub(crate) mod site;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use location::Location;
use membership::reachability::Reachability;
use membership::{Member, NodeId, features, sites};
use site::SiteDetector;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::context::Context;
use crate::context::feed::Feed;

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

/// The inputs whose change makes a new check worthwhile: this node's record, the members that it would ask, the
/// feature level, and whether it declines to relay.
type Inputs = (Vec<SocketAddr>, Reachability, Vec<NodeId>, Vec<(NodeId, String)>, u32, bool);

fn inputs(context: &Context, feed: &Feed) -> Option<Inputs> {
    let own = feed.member(context.id())?;
    let checkers = barrier::checkers(context, feed, own).iter().map(|member| member.id).collect();
    let anchors =
        site::anchors(context, feed, own).iter().map(|member| (member.id, member.site().to_owned())).collect();
    Some((
        own.addresses.clone(),
        own.reachability.clone(),
        checkers,
        anchors,
        feed.feature_level,
        declines_relaying(context, feed, own),
    ))
}

/// A metered node relays only while no other member can.
fn declines_relaying(context: &Context, feed: &Feed, own: &Member) -> bool {
    let is_spared = context.config.metered && own.has_substitute_relay(feed.members.iter().map(AsRef::as_ref));
    is_spared || !context.config.relay.enabled
}

/// Runs until it is dropped.
pub(crate) async fn run(context: Arc<Context>) {
    let mut feeds = context.feed.subscribe();
    let mut retry = RETRY;
    let mut last_error = None;
    let mut detector = SiteDetector::new();
    loop {
        let Ok(Some(feed)) = feeds.wait_for(Option::is_some).await.map(|feed| feed.clone()) else { return };
        let before = inputs(&context, &feed);
        let outcome = match feed.member(context.id()) {
            Some(own) => check(&context, &feed, own, &mut detector).await,
            None => Ok(true),
        };
        let error = outcome.as_ref().err().map(ToString::to_string);
        if let Some(error) = error.as_ref().filter(|error| last_error.as_ref() != Some(*error)) {
            warn!(error, "failed to record how this node is connected; retrying");
        }
        last_error = error;

        let period = period(&context, &feed);
        let is_conclusive = matches!(outcome, Ok(true));
        let wait = if is_conclusive { period } else { retry };
        retry = if is_conclusive { RETRY } else { (retry * 2).min(period) };

        let changed = async {
            loop {
                sleep(PAUSE.max(context.scan_pause() * 10)).await;
                let feed = feeds.borrow_and_update().clone();
                if feed.and_then(|feed| inputs(&context, &feed)) != before || feeds.changed().await.is_err() {
                    return;
                }
            }
        };
        // An open node whose links use TCP has lost UDP. Its pods are unreachable until its record says so.
        let is_open = feed.member(context.id()).is_some_and(|own| !own.is_closed());
        tokio::select! {
            outcome = timeout(wait, changed) => if outcome.is_ok() {
                retry = RETRY;
            },
            () = sign_of_move(&context, &feed), if feed.feature_level >= features::RELAYS => {}
            () = context.endpoint.router().moved_to_tcp(), if is_open => sleep(PAUSE).await,
        }
    }
}

fn period(context: &Context, feed: &Feed) -> Duration {
    if context.config.metered {
        return METERED_PERIOD;
    }

    match feed.member(context.id()) {
        Some(own) if own.is_closed() => CLOSED_PERIOD,
        Some(own) if !own.reachability.public.is_empty() => MAPPED_PERIOD,
        _ => PERIOD,
    }
}

/// Returns when the machine has another router, or a member of another site turns out to be on its LAN.
async fn sign_of_move(context: &Context, feed: &Feed) {
    loop {
        sleep(LOCATION_INTERVAL).await;
        if Location::current(context, feed).is_new(&context.data_dir) || site::has_foreign_neighbor(context, feed) {
            return;
        }
    }
}

/// Measures and records. Returns whether the measurements were complete.
async fn check(
    context: &Context,
    feed: &Feed,
    own: &Member,
    detector: &mut SiteDetector,
) -> Result<bool, supervisor::Error> {
    let location = Location::current(context, feed);
    let has_moved = location.is_new(&context.data_dir);
    let mut arrived = own.clone();
    if has_moved {
        arrived.reachability.arrival = sites::next_arrival(feed.members.iter().map(AsRef::as_ref));
    }

    let (dialed, site) =
        tokio::join!(barrier::measure(context, feed, own), detector.measure(context, feed, &arrived, has_moved));
    let (barrier, public) = dialed.value;
    let metered = context.config.metered;
    // Nothing is relayed below that level, and recording the setting would activate it.
    let no_relay = declines_relaying(context, feed, own) && feed.feature_level >= features::RELAYS;
    let mut measured = Reachability { barrier, public, no_relay, metered, site: site.value, arrival: 0 };

    // A move within one plain network is no reason to activate that level either.
    let records_arrival = feed.feature_level >= features::RELAYS || !measured.is_default();
    if records_arrival {
        measured.arrival = arrived.reachability.arrival;
    }

    if measured != own.reachability && !own.leaving {
        record::request(context, &measured).await?;
        info!(from = ?own.reachability, to = ?measured, "recorded how this node is connected");

        // Once the location is saved, this node confirms its record to others, so that must be the new one.
        let is_updated = |feed: &Arc<Feed>| feed.member(own.id).is_some_and(|now| now.reachability != own.reachability);
        let _ = timeout(FEED_TIMEOUT, context.feed.subscribe().wait_for(|feed| feed.as_ref().is_some_and(is_updated)))
            .await;
    }

    if !has_moved || records_arrival || site.is_complete {
        let data_dir = context.data_dir.clone();
        tokio::task::spawn_blocking(move || location.save(&data_dir)).await??;
    }
    Ok(dialed.is_complete && site.is_complete)
}
