//! Finds out whether other members can dial this node and which site it is in, and keeps both in its member record
//! (ADR 104). On a single subnet it sends nothing.

mod barrier;
pub(crate) mod record;
mod site;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use membership::reachability::Reachability;
use membership::{Member, NodeId, features};
use site::SiteDetector;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::context::Context;
use crate::context::feed::Feed;

/// Interval between checks while nothing changes. A router can get a new address or lose a port forward at any time.
const PERIOD: Duration = Duration::from_secs(120);

/// Pause before a check that could not decide, or whose result was not recorded, is repeated. It doubles up to
/// [`PERIOD`].
const RETRY: Duration = Duration::from_secs(2);

/// Minimum interval between checks, which also lets a burst of joins pass. It is longer in a large cluster.
const PAUSE: Duration = Duration::from_millis(600);

/// A result, and whether it is conclusive. It is not if a member did not respond, or if it needs confirmation.
struct Measured<T> {
    value: T,
    is_complete: bool,
}

/// The inputs whose change makes a new check worthwhile: this node's record, the members that it would ask, and the
/// feature level.
type Inputs = (Vec<SocketAddr>, Reachability, Vec<NodeId>, Vec<(NodeId, String)>, u32);

fn inputs(context: &Context, feed: &Feed) -> Option<Inputs> {
    let own = feed.member(context.id())?;
    let checkers = barrier::checkers(context, feed, own).iter().map(|member| member.id).collect();
    let anchors =
        site::anchors(context, feed, own).iter().map(|member| (member.id, member.site().to_owned())).collect();
    Some((own.addresses.clone(), own.reachability.clone(), checkers, anchors, feed.feature_level))
}

/// Runs until it is dropped.
pub(crate) async fn run(context: Arc<Context>) {
    let (mut feeds, mut retry, mut last_error) = (context.feed.subscribe(), RETRY, None);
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
        let wait = if matches!(outcome, Ok(true)) { PERIOD } else { retry };
        retry = if wait == PERIOD { RETRY } else { (retry * 2).min(PERIOD / 2) };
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
            _ = timeout(wait, changed) => {}
            () = context.endpoint.router().moved_to_tcp(), if is_open => sleep(PAUSE).await,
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
    let (dialed, site) = tokio::join!(barrier::measure(context, feed, own), detector.measure(context, feed, own));
    let (barrier, public) = dialed.value;
    // Nothing is relayed below that level, and recording the setting would activate it.
    let no_relay = !context.config.relay.enabled && feed.feature_level >= features::RELAYS;
    let measured = Reachability { barrier, public, no_relay, site: site.value };
    if measured != own.reachability && !own.leaving {
        record::request(context, &measured).await?;
        info!(from = ?own.reachability, to = ?measured, "recorded how this node is connected");
    }
    Ok(dialed.is_complete && site.is_complete)
}
