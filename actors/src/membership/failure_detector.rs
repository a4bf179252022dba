//! The failure detector, which keeps the node's `Liveness` up to date.
//!
//! Any member can forge gossip, to keep a dead member alive or to declare a live one dead. Voters use liveness to
//! replace voters and reschedule pods, so they trust gossip only as far as it agrees with direct, authenticated contact
//! between the member and a voter. Members that send heartbeats do not gossip; they are probed as soon as a heartbeat
//! is late.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use membership::Role;
use net_cluster::gossip::LastContact;
use net_cluster::{Dial, NodeId, Protocol, calls};
use supervisor::Error;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::context::Context;
use crate::membership::heartbeats::VoterReports;
use crate::membership::ping;

/// A member with direct contact within this time is alive regardless of gossip. It covers two heartbeats and gossip's
/// detection time.
const FRESH: Duration = Duration::from_secs(2);

/// How long direct contact stays valid while gossip agrees with it. In a large cluster each voter probes every other
/// member this often.
const CONTACT_TTL: Duration = Duration::from_secs(10);

/// Interval between probes of a member about which gossip disagrees.
const REPROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Interval between scans for members that need a probe.
const PERIOD: Duration = Duration::from_millis(500);

/// Scan interval while all members are alive and gossip agrees. A change in gossip triggers a scan immediately.
const IDLE_PERIOD: Duration = Duration::from_secs(1);

/// Probe timeout. With gossip's two seconds, a failure is detected in under four seconds.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Delay before also probing through the other voters, in case only this node's path to the member is broken.
const INDIRECT_PROBE_DELAY: Duration = Duration::from_millis(250);

/// Maximum concurrent probes. Other members wait for the next scan.
const MAX_PROBES: usize = 128;

/// What to do about one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Decision {
    /// Mark it alive.
    Live,
    /// Keep its current state.
    Same,
    /// Probe it.
    Probe,
}

/// Decides about one member from gossip's view, its current state (`live`), and the time since its last direct contact
/// and its last probe.
fn decide(gossip: bool, live: bool, last_contact: Option<Duration>, probed: Option<Duration>) -> Decision {
    if last_contact.is_some_and(|age| age < FRESH) {
        return Decision::Live;
    }
    let interval = if gossip == live { CONTACT_TTL } else { REPROBE_INTERVAL };
    match last_contact.into_iter().chain(probed).min() {
        Some(age) if age < interval => Decision::Same,
        _ => Decision::Probe,
    }
}

/// Updates the node's `Liveness` until gossip stops. The inputs are the live members according to gossip, the times of
/// direct contact, and the voters' reports to non-voters.
pub(crate) async fn follow(
    context: Arc<Context>,
    mut gossip_updates: watch::Receiver<BTreeSet<NodeId>>,
    last_contact: Arc<LastContact>,
    reports: Arc<VoterReports>,
) {
    let (responded, probed, in_flight) = Default::default();
    let (members, last_inputs) = (context.peers.changes(), None);
    let mut witness =
        FailureDetector { context, last_contact, reports, members, last_inputs, responded, probed, in_flight };
    let mut tick = pin!(sleep(PERIOD));
    let (mut gossip, mut is_due) = (BTreeSet::new(), true);
    loop {
        if is_due {
            gossip = gossip_updates.borrow_and_update().clone();
            witness.scan(&gossip);
            tick.set(clock::tick(witness.period(&gossip)));
        }
        is_due = tokio::select! {
            changed = gossip_updates.changed() => match changed {
                Ok(()) => true,
                Err(_) => return,
            },
            Some(Ok((id, responds))) = witness.in_flight.join_next() => {
                witness.on_probe_result(id, responds, gossip.contains(&id));
                // A scan covers all members, so do not run one after each of many responses.
                witness.in_flight.is_empty()
            }
            () = &mut tick => true,
        };
    }
}

struct FailureDetector {
    context: Arc<Context>,
    last_contact: Arc<LastContact>,
    reports: Arc<VoterReports>,
    members: watch::Receiver<u64>,
    /// On a non-voter: the unreachable members reported by a voter and the live members according to gossip, at the
    /// last scan.
    last_inputs: Option<(Option<BTreeSet<NodeId>>, BTreeSet<NodeId>)>,
    /// When each member last responded to a probe.
    responded: BTreeMap<NodeId, Instant>,
    /// When each member was last probed.
    probed: BTreeMap<NodeId, Instant>,
    in_flight: JoinSet<(NodeId, bool)>,
}

impl FailureDetector {
    fn period(&self, gossip: &BTreeSet<NodeId>) -> Duration {
        let all_live = gossip.len() == self.context.peers.load().count();
        if all_live && *self.context.liveness.live().borrow() == *gossip { IDLE_PERIOD } else { PERIOD }
    }

    fn scan(&mut self, gossip: &BTreeSet<NodeId>) {
        let (peers, own) = (self.context.peers.load(), self.context.id());
        if peers.get(own).is_none_or(|peer| peer.role != Role::Voter) {
            return self.adopt_reports(gossip);
        }
        self.last_inputs = None;
        self.responded.retain(|id, _| peers.get(*id).is_some());
        self.probed.retain(|id, _| peers.get(*id).is_some());
        let before = self.context.liveness.live().borrow().clone();
        let mut live = BTreeSet::from([own]);
        for id in peers.ids().filter(|id| *id != own) {
            let last_contact = self.last_contact.last(id).max(self.responded.get(&id).copied());
            let probed = self.probed.get(&id).map(Instant::elapsed);
            let decision =
                decide(gossip.contains(&id), before.contains(&id), last_contact.as_ref().map(Instant::elapsed), probed);
            if decision == Decision::Live || before.contains(&id) {
                live.insert(id);
            }
            if decision == Decision::Probe && self.in_flight.len() < MAX_PROBES {
                self.probed.insert(id, Instant::now());
                let context = self.context.clone();
                self.in_flight.spawn(async move { (id, probe(&context, id).await) });
            }
        }
        self.context.liveness.set_live(live, Instant::now());
    }

    /// On a non-voter, adopts the voters' reports and gossip, because it decides nothing itself. Iterates over the
    /// members only after a change.
    fn adopt_reports(&mut self, gossip: &BTreeSet<NodeId>) {
        let inputs = (self.reports.unreachable(Instant::now()), gossip.clone());
        if !self.members.borrow_and_update().has_changed() && self.last_inputs.as_ref() == Some(&inputs) {
            return;
        }
        let peers = self.context.peers.load();
        let is_reachable = |id: &NodeId| inputs.0.as_ref().is_some_and(|unreachable| !unreachable.contains(id));
        let live = peers.ids().filter(is_reachable).chain(gossip.iter().copied());
        self.context.liveness.set_live(live.collect(), Instant::now());
        self.last_inputs = Some(inputs);
    }

    fn on_probe_result(&mut self, id: NodeId, responds: bool, gossip: bool) {
        let probed = self.probed.get(&id).copied();
        if responds {
            self.responded.insert(id, Instant::now());
        } else if self.last_contact.last(id) > probed {
            return; // It has made contact since the probe, so only the response was lost.
        }
        let mut live = self.context.liveness.live().borrow().clone();
        let changed = if responds { live.insert(id) } else { live.remove(&id) };
        if changed {
            // If gossip agrees, the member was already unreachable when it was probed.
            self.context.liveness.set_live(live, probed.filter(|_| !gossip).unwrap_or_else(Instant::now));
        }
    }
}

/// Returns whether a member responds to this node or to another voter.
async fn probe(context: &Context, id: NodeId) -> bool {
    let own = async { ping::ping(context, id, PROBE_TIMEOUT).await.is_ok() };
    let peers = context.peers.load();
    let voters = peers.voters().filter(|peer| ![id, context.id()].contains(&peer.id));
    let others = async {
        sleep(INDIRECT_PROBE_DELAY).await;
        let mut probes: FuturesUnordered<_> = voters.map(|voter| probe_via_voter(context, voter.id, id)).collect();
        while let Some(response) = probes.next().await {
            if matches!(response, Ok(true)) {
                return true;
            }
        }
        false
    };
    tokio::pin!(own, others);
    tokio::select! {
        responds = &mut own => responds || others.await,
        responds = &mut others => responds || own.await,
    }
}

async fn probe_via_voter(context: &Context, voter: NodeId, about: NodeId) -> Result<bool, Error> {
    let exchange = async {
        let mut channel = context.endpoint.open(voter, Protocol::Rpc, calls::INDIRECT_PROBE).await?;
        channel.send(&serde_json::to_vec(&about)?).await?;
        channel.finish().await?;
        let response = channel.receive().await?.ok_or("the voter sent no response")?;
        Ok(serde_json::from_slice(&response)?)
    };
    timeout(PROBE_TIMEOUT * 2, exchange).await?
}

/// Handles [`net_cluster::calls::INDIRECT_PROBE`] by probing a member for another voter.
pub(crate) async fn probe_for_voter(context: &Context, about: NodeId) -> bool {
    ping::ping(context, about, PROBE_TIMEOUT).await.is_ok()
}

#[cfg(test)]
mod tests {
    use super::Decision::{Live, Probe, Same};
    use super::*;
    use crate::context::liveness::Liveness;

    #[test]
    fn member_is_unreachable_since_last_contact() {
        let liveness = Liveness::default();
        let mut changes = liveness.live();
        let [one, two] = [NodeId(1), NodeId(2)];
        assert!(liveness.unreachable_for(one).is_some(), "never contacted");
        liveness.set_live([one, two].into(), Instant::now());
        assert_eq!((liveness.unreachable_for(one), liveness.unreachable_for(two)), (None, None));
        assert!(changes.has_changed().unwrap());
        changes.mark_unchanged();
        liveness.set_live([two].into(), Instant::now());
        assert!(changes.has_changed().unwrap());
        assert!(liveness.unreachable_for(one).unwrap() <= liveness.unreachable_for(NodeId(3)).unwrap());
        liveness.set_live([one].into(), Instant::now());
        assert_eq!(liveness.unreachable_for(one), None);
    }

    #[test]
    fn gossip_alone_does_not_change_liveness() {
        // Gossip's view, the current state, and seconds since the last contact and the last probe.
        let rows = [
            ("gossip says dead, recent contact", false, true, Some(1), None, Live),
            ("gossip says dead, no contact for a few seconds", false, true, Some(3), None, Probe),
            ("just probed", false, true, Some(3), Some(0), Same),
            ("gossip says alive, no contact for a long time", true, true, Some(11), Some(30), Probe),
            ("gossip says alive, recent contact", true, true, Some(9), None, Same),
            ("gossip says alive, but the probe failed", true, false, Some(60), Some(1), Probe),
            ("dead according to both gossip and probes", false, false, Some(60), Some(5), Same),
            ("gossip says dead, but the last probe is old", false, false, Some(60), Some(10), Probe),
            ("no contact yet", true, false, None, None, Probe),
        ];
        for (what, gossip, live, last_contact, probed, expected) in rows {
            let [last_contact, probed] = [last_contact, probed].map(|age| age.map(Duration::from_secs));
            assert_eq!(decide(gossip, live, last_contact, probed), expected, "{what}");
        }
    }
}
