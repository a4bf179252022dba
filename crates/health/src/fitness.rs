//! The actor that publishes this node's fitness, and tracks that of all members (ADR 170).
//!
//! Reports arrive in two ways, because either can be what is broken: in the overlay's heartbeats, and through gossip.
//! Neither needs a quorum or a disk.

pub(crate) mod problems;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use imbl::ordmap::DiffItem;
use membership_core::Role;
use membership_core::fitness::{ClusterSize, Damper, Ejections, Fault, Fitness};
use membership_core::reachability::Layout;
use net_cluster::NodeId;
use net_cluster::gossip::Records;
use node_base::handles::fitness::ClusterFitness;
use node_base::handles::{LocalApi, Members, Store};
use tracing::info;

use super::summary::{self, OWN_SECTION, Summary};
use super::{HealthList, readiness};

/// Interval between evaluations while all is well. The data plane takes a longer silence for a hang.
const IDLE_PERIOD: Duration = Duration::from_secs(2);
const BUSY_PERIOD: Duration = Duration::from_secs(1);

/// How long this node must be unable to serve the API. Elections and restarts take less.
const UNREADY_GRACE: Duration = Duration::from_secs(3);

/// How long a member's own API requests must fail while the cluster works. After a quorum has returned, members need
/// one probe to notice.
const API_ACCESS_GRACE: Duration = Duration::from_secs(12);

/// The last report of an unreachable member counts for this long. A lossy member is often unreachable for a moment.
const REPORT_LIFETIME: Duration = Duration::from_secs(30);

/// The handles of [`follow`].
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct Handles {
    pub health: HealthList,
    pub store: Store,
    pub api: LocalApi,
}

/// Keeps `MemberFitness` current until it is dropped.
pub async fn follow(Handles { health, store, api }: Handles) {
    let members = &health.members;
    let handle = &members.liveness.fitness;
    let mut records = health.gossip.records();
    let mut found = handle.found.subscribe();
    let mut overlay_reports = handle.overlay_reports.subscribe();

    let started = Instant::now();
    let mut gossiped = GossipedReports::default();
    let mut tracker = Tracker::default();
    let mut damper = Damper::default();
    let mut unready_since = None;

    loop {
        let now = Instant::now();

        // A hung disk makes a voter unready, and is its own fault.
        let mut failing = *found.borrow_and_update();
        let is_unready = !failing.contains(Fault::Disk) && readiness::why_not_ready(&store, members, &api).is_some();
        unready_since = is_unready.then(|| unready_since.unwrap_or(now));
        let is_serving = unready_since.is_none_or(|since| now < since + UNREADY_GRACE);
        if !is_serving || (failing.contains(Fault::Overlay) && is_api_on_overlay(members)) {
            failing.set(Fault::Api, true);
        }

        // A voter checks credentials by its own clock, and so rejects valid ones if the other voters outvote that.
        if clock::timeline().is_outvoted() && is_voter(members) {
            failing.set(Fault::Api, true);
        }

        let control = damper.update(failing, now - started);
        handle.control.send_replace(control);

        let mut reports = overlay_reports.borrow_and_update().clone();
        let own = control | reports.remove(&members.local_id).unwrap_or_default();

        gossiped.update(records.borrow_and_update().clone());
        if gossiped.unfit.get(&members.local_id).copied().unwrap_or_default() != own {
            summary::publish_own(&health, |summary| summary.set_fitness(own));
        }

        for (id, fitness) in gossiped.unfit.iter().filter(|(id, _)| is_current(members, **id)) {
            reports.entry(*id).and_modify(|heard| *heard = *heard | *fitness).or_insert(*fitness);
        }
        reports.extend((!own.is_fit()).then_some((members.local_id, own)));

        let is_quiet = reports.is_empty() && !is_unready;
        let size = if reports.is_empty() { ClusterSize { members: 0, with_pods: 0 } } else { size(members) };
        publish(members, tracker.evaluate(reports, size, is_serving, now));

        // The handles keep all senders alive.
        tokio::select! {
            _ = records.changed() => {}
            _ = found.changed() => {}
            _ = overlay_reports.changed() => {}
            () = clock::tick(if is_quiet { IDLE_PERIOD } else { BUSY_PERIOD }) => {}
        }
    }
}

/// Returns whether other nodes reach this one's API through the overlay, as they do in a cluster with NATs.
pub(crate) fn is_api_on_overlay(members: &Members) -> bool {
    members.feed.get().is_some_and(|feed| feed.layout() != Layout::Flat)
}

fn is_voter(members: &Members) -> bool {
    members.peers.load().get(members.local_id).is_some_and(|peer| peer.role == Role::Voter)
}

/// Returns whether the gossiped report of another member still counts.
fn is_current(members: &Members, id: NodeId) -> bool {
    id != members.local_id && members.liveness.unreachable_for(id).is_none_or(|outage| outage < REPORT_LIFETIME)
}

fn size(members: &Members) -> ClusterSize {
    let feed = members.feed.get();
    let all = feed.iter().flat_map(|feed| &feed.members);

    ClusterSize {
        members: all.clone().count(),
        with_pods: all.filter(|member| !member.pod_addresses.is_empty()).count(),
    }
}

fn publish(members: &Members, cluster: ClusterFitness) {
    members.liveness.fitness.cluster.send_if_modified(|before| {
        if before.ejections != cluster.ejections {
            info!(ejections = ?cluster.ejections, faults = ?cluster.onsets.keys(), "the set of ejected members changed");
        }

        let has_changed = *before != cluster;
        *before = cluster;
        has_changed
    });
}

/// The reports in the members' gossip records.
#[derive(Default)]
struct GossipedReports {
    applied: Records,
    unfit: BTreeMap<NodeId, Fitness>,
}

impl GossipedReports {
    /// Parses only the records that have changed.
    fn update(&mut self, records: Records) {
        for change in self.applied.diff(&records) {
            match change {
                DiffItem::Add(id, record) | DiffItem::Update { new: (id, record), .. } => {
                    let summary: Summary = record.section(OWN_SECTION).unwrap_or_default();
                    self.unfit.insert(*id, summary.fitness());
                }
                DiffItem::Remove(id, _) => _ = self.unfit.remove(id),
            }
        }

        self.unfit.retain(|_, fitness| !fitness.is_fit());
        self.applied = records;
    }
}

/// Dates the members' faults. Does no I/O.
#[derive(Default)]
struct Tracker {
    first_seen: BTreeMap<(NodeId, Fault), Instant>,
}

impl Tracker {
    /// `has_quorum` says whether this node can serve the API. Otherwise requests fail on every member.
    fn evaluate(
        &mut self,
        reports: BTreeMap<NodeId, Fitness>,
        size: ClusterSize,
        has_quorum: bool,
        now: Instant,
    ) -> ClusterFitness {
        let earlier = std::mem::take(&mut self.first_seen);
        let mut onsets = BTreeMap::new();

        for (id, fitness) in &reports {
            for fault in fitness.failing.iter().filter(|fault| has_quorum || *fault != Fault::ApiAccess) {
                let first_seen = earlier.get(&(*id, fault)).copied().unwrap_or(now);
                self.first_seen.insert((*id, fault), first_seen);

                let onset = if fault == Fault::ApiAccess { first_seen + API_ACCESS_GRACE } else { first_seen };
                onsets.extend((onset <= now).then_some(((*id, fault), onset)));
            }
        }

        ClusterFitness { ejections: Ejections::of(&reports, size), reports, onsets }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failing_requests_count_only_after_a_grace_period_with_quorum() {
        let mut tracker = Tracker::default();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let failing = Fitness { failing: Fault::ApiAccess.into(), recent: Fault::ApiAccess.into() };

        // The time of an evaluation, whether there is a quorum, and the onset. Times are in seconds.
        let rows = [
            (0, false, None),
            (60, false, None),
            (62, true, None),
            (73, true, None),
            (75, true, Some(74)),
            (99, true, Some(74)),
            (101, false, None),
            (103, true, None),
        ];
        for (second, has_quorum, expected) in rows {
            let size = ClusterSize { members: 3, with_pods: 3 };
            let cluster = tracker.evaluate([(NodeId(1), failing)].into(), size, has_quorum, at(second));

            assert_eq!(cluster.failing_since(NodeId(1), Fault::ApiAccess), expected.map(at), "at {second} s");
        }
    }

    #[test]
    fn hung_disk_is_understood_in_both_directions_with_release_0_4_0() {
        let hung = Fitness { failing: Fault::Disk.into(), recent: Fault::Disk.into() };

        let old: Summary = serde_json::from_str(r#"{"hasStarted":true,"overlay":"up","hasHungDisk":true}"#).unwrap();
        assert_eq!(old.fitness(), hung);

        let mut new = Summary::default();
        new.set_fitness(hung);
        assert!(serde_json::to_string(&new).unwrap().contains(r#""hasHungDisk":true"#));
    }
}
