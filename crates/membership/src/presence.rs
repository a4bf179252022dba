//! Finds out whether a member is running, before a step that cannot be undone.
//!
//! The failure detector has only two answers. It lists a member as unreachable until the first contact, which is wrong
//! just after a join or after this node's own start, and as reachable for some seconds after a crash. This module asks
//! the member itself.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::stream::{self, FuturesUnordered, StreamExt};
use membership_core::NodeId;
use net_cluster::rpc::{Handlers, Json};
use net_cluster::{Endpoint, declare_calls};
use node_base::handles::Members;
use node_base::requests::REQUEST_MAX;
use supervisor::Error;
use tokio::time::{Instant, sleep, timeout};

use crate::ping;

/// How long a member must have been unreachable to count as down. A node that starts or restarts responds sooner.
pub const DOWN_AFTER: Duration = Duration::from_secs(10);

/// A time limit for [`confirm`] that suffices for a member that has only just crashed.
pub const CONFIRM_TIMEOUT: Duration = Duration::from_secs(20);

/// Timeout of one probe. The failure detector relies on it to detect a failure on a LAN in under four seconds.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long [`responds_soon`] waits. It allows for a handshake over a slow path.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Pause after a failed ping. A ping fails at once while the member is missing from the peer table.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Maximum number of members that are queried at a time.
pub const CONCURRENCY: usize = 32;

declare_calls! {
    /// Queries whether the callee can reach a member.
    INDIRECT_PROBE = Rpc 0x181 for Voters: Json<NodeId, REQUEST_MAX> => Json<bool>;
}

/// Whether a member is running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    /// It has just responded to a voter.
    Alive,
    /// It has been unreachable for [`DOWN_AFTER`], and a majority of the voters has just failed to reach it.
    Down,
    /// Neither is certain.
    Unknown,
}

/// The result of one round of probes.
#[derive(Clone, Copy, Debug)]
struct Evidence {
    /// Whether any voter got a response.
    has_responded: bool,
    /// The voters that probed the member without a response, including this one.
    witnesses: usize,
    voters: usize,
    /// As in [`node_base::handles::liveness::Liveness::unreachable_for`].
    unreachable_for: Option<Duration>,
}

impl Evidence {
    fn presence(self) -> Presence {
        if self.has_responded {
            return Presence::Alive;
        }

        let has_lasted = self.unreachable_for.is_some_and(|outage| outage >= DOWN_AFTER);
        if has_lasted && self.witnesses * 2 > self.voters { Presence::Down } else { Presence::Unknown }
    }
}

/// On a voter, probes a member until it is known to be alive or down. Starts no further probe after `limit`.
pub async fn confirm(members: &Members, endpoint: &Endpoint, id: NodeId, limit: Duration) -> Presence {
    let deadline = Instant::now() + limit;
    loop {
        let presence = gather(members, endpoint, id).await.presence();
        if presence != Presence::Unknown || Instant::now() >= deadline {
            return presence;
        }
        sleep(RETRY_PAUSE).await;
    }
}

async fn gather(members: &Members, endpoint: &Endpoint, id: NodeId) -> Evidence {
    let voters: Vec<NodeId> = members.peers.load().voters().map(|voter| voter.id).collect();
    let mut evidence = Evidence { has_responded: false, witnesses: 0, voters: voters.len(), unreachable_for: None };

    let others = voters.into_iter().filter(|voter| *voter != id && *voter != members.local_id);
    let probe = |voter| async move {
        if voter == members.local_id { Ok(responds(endpoint, id).await) } else { probe_via(endpoint, voter, id).await }
    };

    let mut probes: FuturesUnordered<_> = others.chain([members.local_id]).map(probe).collect();
    while let Some(outcome) = probes.next().await {
        match outcome {
            Ok(true) => return Evidence { has_responded: true, ..evidence },
            Ok(false) => evidence.witnesses += 1,
            // A voter that does not respond has seen nothing.
            Err(_) => {}
        }
    }

    Evidence { unreachable_for: members.liveness.unreachable_for(id), ..evidence }
}

/// Returns whether a member responds to one probe from this node.
pub async fn responds(endpoint: &Endpoint, id: NodeId) -> bool {
    id == endpoint.id() || ping::ping(endpoint, id, PROBE_TIMEOUT).await.is_ok()
}

/// Returns whether a member responds to this node within a few seconds. Use it before relying on that member.
pub async fn responds_soon(endpoint: &Endpoint, id: NodeId) -> bool {
    let response = async {
        while id != endpoint.id() && ping::ping(endpoint, id, RESPONSE_TIMEOUT).await.is_err() {
            sleep(RETRY_PAUSE).await;
        }
    };
    timeout(RESPONSE_TIMEOUT, response).await.is_ok()
}

/// Returns those of `ids` that respond within a few seconds. Returns as soon as `enough` of them have.
pub async fn responding(endpoint: &Endpoint, ids: BTreeSet<NodeId>, enough: usize) -> BTreeSet<NodeId> {
    let probe = |id| async move { responds_soon(endpoint, id).await.then_some(id) };
    let responses = stream::iter(ids).map(probe).buffer_unordered(CONCURRENCY);

    responses.filter_map(std::future::ready).take(enough).collect().await
}

/// On a voter, returns whether a member responds to another voter.
///
/// # Errors
/// Fails if that voter does not respond.
pub async fn probe_via(endpoint: &Endpoint, voter: NodeId, about: NodeId) -> Result<bool, Error> {
    Ok(timeout(PROBE_TIMEOUT * 2, INDIRECT_PROBE.call(endpoint, voter, &about)).await??)
}

/// Serves the probes of other voters.
pub fn register(endpoint: Endpoint, handlers: &Handlers) {
    handlers.unary(INDIRECT_PROBE, endpoint, |endpoint, _, id| async move { Ok(responds(&endpoint, id).await) });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_is_down_only_after_a_lasting_silence_that_a_majority_confirms() {
        let down = Evidence { has_responded: false, witnesses: 2, voters: 3, unreachable_for: Some(DOWN_AFTER) };
        let cases = [
            ("down", down, Presence::Down),
            ("the only voter is a majority", Evidence { witnesses: 1, voters: 1, ..down }, Presence::Down),
            ("one voter reaches it", Evidence { has_responded: true, ..down }, Presence::Alive),
            ("a recent join or start", Evidence { unreachable_for: Some(DOWN_AFTER / 2), ..down }, Presence::Unknown),
            ("its heartbeats arrive", Evidence { unreachable_for: None, ..down }, Presence::Unknown),
            ("this voter is cut off", Evidence { witnesses: 1, ..down }, Presence::Unknown),
            ("half is no majority", Evidence { voters: 4, ..down }, Presence::Unknown),
        ];

        for (what, evidence, expected) in cases {
            assert_eq!(evidence.presence(), expected, "{what}");
        }
    }
}
