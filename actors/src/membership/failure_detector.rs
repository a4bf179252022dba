//! The failure detector, which keeps the node's `Liveness` up to date.
//!
//! A voter watches every member. It uses liveness to replace voters and reschedule pods, so it declares a member
//! unreachable only after neither it nor another voter gets a response to a ping (ADR 135). A non-voter watches the
//! voters and adopts their reports about the rest. In a small cluster it watches everyone while no voter reports.

mod reports;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use membership::presence::{self, probe_via, responds};
use membership_core::Role;
use net_cluster::liveness::SMALL_CLUSTER_MAX;
use net_cluster::rpc::Handlers;
use net_cluster::{Dial, Endpoint, NodeId, Peers};
use node_base::handles::Members;
use tokio::task::JoinSet;
use tokio::time::sleep;

use reports::Subscriptions;

/// A response to a probe, or on a voter any contact, shows for this long that a member is alive.
const FRESH: Duration = Duration::from_secs(2);

/// Interval between probes of a member that has only just joined or failed, and how long that lasts.
const EAGER_INTERVAL: Duration = Duration::from_millis(400);
const EAGER_FOR: Duration = Duration::from_secs(5);

/// Minimum interval between probes of an unreachable non-voter in a large cluster. It dials the voters when it returns.
const LARGE_CLUSTER_INTERVAL: Duration = Duration::from_secs(10);

/// How long a non-voter waits for a report before it connects to all members itself.
const REPORT_GRACE: Duration = Duration::from_secs(2);

/// Interval between scans while a watched member is unresponsive.
const PERIOD: Duration = Duration::from_millis(500);

/// Delay before also probing through the other voters, in case only this node's path to the member is broken.
const INDIRECT_PROBE_DELAY: Duration = Duration::from_millis(250);

/// Maximum concurrent probes. Other members wait for the next scan.
const MAX_PROBES: usize = 128;

/// Serves the failure detectors of other members.
pub(crate) fn register(members: Members, endpoint: Endpoint, handlers: &Handlers) {
    presence::register(endpoint, handlers);
    reports::register(members, handlers);
}

fn is_large(peers: &Peers) -> bool {
    peers.count() > SMALL_CLUSTER_MAX
}

fn is_voter(peers: &Peers, id: NodeId) -> bool {
    peers.get(id).is_some_and(|peer| peer.role == Role::Voter)
}

/// A watched member whose traffic and heartbeats do not arrive.
#[derive(Debug)]
struct Suspect {
    /// When the suspicion began, or the member last responded to a probe.
    since: Instant,
    probed_at: Option<Instant>,
    is_probing: bool,
    /// Changes only with the result of a probe.
    is_live: bool,
}

impl Suspect {
    fn new(is_live: bool, now: Instant) -> Self {
        Self { since: now, probed_at: None, is_probing: false, is_live }
    }

    /// Returns whether to probe now, and records that the probe runs.
    fn start_probe(&mut self, retry_pause: Duration, now: Instant) -> bool {
        let pause = if self.is_live { FRESH } else { retry_pause };
        if self.is_probing || self.probed_at.is_some_and(|at| now < at + pause) {
            return false;
        }

        self.probed_at = Some(now);
        self.is_probing = true;
        true
    }

    /// Applies a probe's result: the member is live if it responded, or if it was live and has made contact since the
    /// probe began.
    fn finish_probe(&mut self, result: &ProbeResult, last_contact: Option<Instant>) {
        // The probe may belong to an earlier suspicion.
        if self.probed_at != Some(result.started) {
            return;
        }

        self.is_probing = false;
        // If the member has made contact since, only the response was lost.
        self.is_live = result.responded || self.is_live && last_contact > self.probed_at;
        if self.is_live {
            self.since = result.started;
        }
    }
}

struct ProbeResult {
    member: NodeId,
    started: Instant,
    responded: bool,
}

/// Updates the node's `Liveness` until it is dropped.
pub(crate) async fn follow(members: Members, endpoint: Endpoint) {
    let mut responsive = endpoint.liveness().responsive();
    let mut peer_changes = members.peers.changes();
    let mut detector = FailureDetector {
        members,
        endpoint,
        suspects: BTreeMap::new(),
        probes: JoinSet::new(),
        subscriptions: Subscriptions::default(),
        unreported_since: None,
    };
    let mut reports = detector.subscriptions.reports.subscribe();

    loop {
        let current = responsive.borrow_and_update().clone();
        let is_settled = detector.scan(&current, Instant::now());

        // A scan covers all members, and hundreds may join or respond at once.
        sleep(detector.members.scan_pause()).await;

        // The detector keeps all senders alive.
        tokio::select! {
            Some(Ok(result)) = detector.probes.join_next() => detector.on_probe_result(&result),
            _ = responsive.changed() => {}
            _ = peer_changes.changed() => {}
            _ = reports.changed() => {}
            () = clock::tick(PERIOD), if !is_settled => {}
        }
        while let Some(Ok(result)) = detector.probes.try_join_next() {
            detector.on_probe_result(&result);
        }
    }
}

struct FailureDetector {
    members: Members,
    endpoint: Endpoint,
    suspects: BTreeMap<NodeId, Suspect>,
    probes: JoinSet<ProbeResult>,
    subscriptions: Subscriptions,
    /// Since when this non-voter has had no voter's report.
    unreported_since: Option<Instant>,
}

impl FailureDetector {
    /// Starts the probes that are due and publishes the live members. Returns whether the next scan can wait for a change.
    fn scan(&mut self, responsive: &BTreeSet<NodeId>, now: Instant) -> bool {
        let peers = self.members.peers.load();
        let local_id = self.members.local_id;
        let votes = is_voter(&peers, local_id);
        let live_before = self.members.liveness.live().borrow().clone();

        let reports = self.subscriptions.reports.borrow().clone();
        let lacks_report = !votes && reports.is_empty();
        let awaits_report = self.awaits_report(lacks_report, now);
        let watches_all = votes || (lacks_report && !awaits_report && !is_large(&peers));

        let mut earlier_suspects = std::mem::take(&mut self.suspects);
        let mut live = BTreeSet::from([local_id]);
        for id in peers.ids().filter(|id| *id != local_id) {
            let is_watched = watches_all || is_voter(&peers, id);
            // A watched member is live if it is responsive or passes its probe. Any other keeps its state while a
            // report is awaited, and is then live if some voter reaches it.
            let is_live = if is_watched && responsive.contains(&id) {
                true
            } else if is_watched {
                // A non-voter stops sending its clients to a late voter without waiting for the probe.
                let stays_live = live_before.contains(&id) && (votes || !is_voter(&peers, id));
                let suspect = earlier_suspects.remove(&id).unwrap_or_else(|| Suspect::new(stays_live, now));
                self.check(&peers, id, suspect, now)
            } else if awaits_report {
                live_before.contains(&id)
            } else {
                reports.values().any(|unreachable| !unreachable.contains(&id))
            };
            if is_live {
                live.insert(id);
            }
        }

        let reporters = peers.voters().map(|voter| voter.id).filter(|voter| !votes && live.contains(voter));
        self.subscriptions.set(&self.endpoint, &reporters.collect());

        // An outage is dated from the start of the probe that confirmed it.
        let probed_at = live_before.difference(&live).filter_map(|id| self.suspects.get(id)?.probed_at).max();
        self.members.liveness.set_live(live, probed_at.unwrap_or(now));
        self.members.liveness.track(peers.ids(), now);

        self.suspects.is_empty() && !awaits_report
    }

    /// Tracks how long no voter has reported, and returns whether that is still within [`REPORT_GRACE`].
    fn awaits_report(&mut self, lacks_report: bool, now: Instant) -> bool {
        if !lacks_report {
            self.unreported_since = None;
            return false;
        }

        now < *self.unreported_since.get_or_insert(now) + REPORT_GRACE
    }

    /// Probes a suspect if that is due, and returns whether it counts as alive. A probe also opens the connection that
    /// heartbeats need.
    fn check(&mut self, peers: &Peers, member: NodeId, mut suspect: Suspect, now: Instant) -> bool {
        let votes = is_voter(peers, self.members.local_id);
        let last_contact = self.endpoint.liveness().last_contact(member);
        let is_fresh = votes && suspect.is_live && last_contact.is_some_and(|at| now < at + FRESH);
        let retry_pause = self.retry_pause(peers, member, now - suspect.since);

        if !is_fresh && self.probes.len() < MAX_PROBES && suspect.start_probe(retry_pause, now) {
            let members = self.members.clone();
            let endpoint = self.endpoint.clone();
            self.probes.spawn(async move {
                let responded =
                    if votes { probe(&members, &endpoint, member).await } else { responds(&endpoint, member).await };
                ProbeResult { member, started: now, responded }
            });
        }

        self.suspects.entry(member).or_insert(suspect).is_live
    }

    /// Returns the pause between probes of a member that has been unreachable for `outage`.
    fn retry_pause(&self, peers: &Peers, member: NodeId, outage: Duration) -> Duration {
        let pause = self.endpoint.pace(member).retry_pause(outage);
        if is_large(peers) && !is_voter(peers, member) {
            return pause.max(LARGE_CLUSTER_INTERVAL);
        }

        if outage < EAGER_FOR { EAGER_INTERVAL } else { pause }
    }

    fn on_probe_result(&mut self, result: &ProbeResult) {
        if let Some(suspect) = self.suspects.get_mut(&result.member) {
            suspect.finish_probe(result, self.endpoint.liveness().last_contact(result.member));
        }
    }
}

/// Returns whether a member responds to this node or to another voter.
async fn probe(members: &Members, endpoint: &Endpoint, id: NodeId) -> bool {
    let peers = members.peers.load();
    let voters = peers.voters().filter(|peer| peer.id != id && peer.id != members.local_id);

    let direct = responds(endpoint, id);
    let indirect = async {
        sleep(INDIRECT_PROBE_DELAY).await;
        let mut probes: FuturesUnordered<_> = voters.map(|voter| probe_via(endpoint, voter.id, id)).collect();
        while let Some(response) = probes.next().await {
            if matches!(response, Ok(true)) {
                return true;
            }
        }
        false
    };

    tokio::pin!(direct, indirect);
    tokio::select! {
        responds = &mut direct => responds || indirect.await,
        responds = &mut indirect => responds || direct.await,
    }
}

#[cfg(test)]
mod tests {
    use node_base::handles::liveness::Liveness;

    use super::*;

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
        assert!(liveness.unreachable_for(one).is_some());
        liveness.set_live([one].into(), Instant::now());
        assert_eq!(liveness.unreachable_for(one), None);
    }

    #[test]
    fn new_member_was_not_unreachable_before_it_joined() {
        let liveness = Liveness::default();
        let [old, tracked, untracked] = [NodeId(1), NodeId(2), NodeId(3)];
        let started = Instant::now();
        liveness.track([old].into_iter(), started);

        let joined = Instant::now();
        liveness.track([old, tracked].into_iter(), joined);

        assert!(started.elapsed() <= liveness.unreachable_for(old).unwrap());
        for new in [tracked, untracked] {
            assert!(liveness.unreachable_for(new).unwrap() <= joined.elapsed());
        }
    }

    #[test]
    fn only_a_failed_probe_makes_a_suspect_unreachable() {
        let start = Instant::now();
        let at = |second| start + Duration::from_secs(second);
        // When the finished probe started, whether it got a response, and the last contact. The current probe starts at 5.
        let rows = [
            ("no response", 5, false, 3, false),
            ("a voter got a response", 5, true, 3, true),
            ("contact during the probe", 5, false, 6, true),
            ("a probe of an earlier suspicion", 1, false, 3, true),
        ];

        for (what, started, responded, last_contact, expected) in rows {
            let mut suspect = Suspect::new(true, at(5));
            assert!(suspect.start_probe(FRESH, at(5)) && suspect.is_live);
            assert!(!suspect.start_probe(FRESH, at(9)), "one probe runs at a time");

            let result = ProbeResult { member: NodeId(1), started: at(started), responded };
            suspect.finish_probe(&result, Some(at(last_contact)));
            assert_eq!(suspect.is_live, expected, "{what}");
        }
    }
}
