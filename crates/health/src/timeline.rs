//! The actors that write failures to the log and the timeline, by node name.
//!
//! They observe state instead of being told by the code that acts. Every voter therefore has the whole sequence, even if
//! the leader that acted has since died.

mod cluster;
#[cfg(test)]
mod tests;
mod workloads;

use std::time::{Duration, Instant};

use api::kinds::Kind;
use api::kinds::persistent_volume::PERSISTENT_VOLUME;
use api::kinds::pod::POD;
use apiserver::object;
use futures::{StreamExt, stream};
use membership_core::Role;
use node_base::handles::Store;
use node_base::handles::problems::{Problem, Problems};
use store::{Freshness, Scope, Storage};
use supervisor::Error;
use tracing::debug;

use self::cluster::{ClusterTracker, MemberState, Observation};
use self::workloads::WorkloadTracker;
use super::{HealthList, PERIOD};

/// The most transactions that are handled at once, and how long to gather them. A rollout then causes few wake-ups.
const BATCHES_MAX: usize = 1024;
const GATHER_TIME: Duration = Duration::from_millis(200);

/// Records changes of the members, the leader and the problems.
pub async fn follow_cluster(health: HealthList, store: Store) {
    let mut live = health.members.liveness.live();
    let mut leadership = store.raft.leadership();
    let mut listed = health.problems.listed.subscribe();
    let mut tracker = ClusterTracker::default();

    loop {
        for entry in tracker.update(observe(&health, &store), Instant::now()) {
            health.problems.timeline.record(entry);
        }

        tokio::time::sleep(health.members.scan_pause()).await;
        tokio::select! {
            Ok(()) = live.changed() => {}
            Ok(()) = leadership.changed() => {}
            Ok(()) = listed.changed() => {}
            () = clock::tick(PERIOD) => {}
        }
    }
}

fn observe(health: &HealthList, store: &Store) -> Observation {
    let members = &health.members;
    let peers = members.peers.load();
    let live = members.liveness.live().borrow().clone();
    let expected = health.problems.expected_members.borrow().clone();

    let mut observation = Observation::default();
    for peer in peers.iter() {
        let is_lost = peer.id != members.local_id && expected.contains(&peer.id) && !live.contains(&peer.id);
        observation.members.insert(peer.name.clone(), MemberState { role: peer.role, is_lost });
    }

    // A worker takes no part in Raft, and does not compute the cluster's list.
    if peers.get(members.local_id).is_none_or(|peer| peer.role == Role::Worker) {
        let locate = |problem: Problem| if problem.node.is_empty() { problem.on(&health.node.name) } else { problem };
        observation.problems = health.problems.own().into_iter().map(locate).collect();
        return observation;
    }

    let leader = store.raft.leadership().borrow().leader;
    observation.leader = leader.and_then(|id| peers.get(id)).map(|peer| peer.name.clone());
    observation.problems.extend(health.problems.listed.borrow().iter().cloned());
    observation.problems.extend(health.problems.applications.borrow().iter().cloned());

    observation
}

/// Records evictions, and where pods and volumes go. It is idle until the node votes.
pub async fn follow_workloads(health: HealthList, store: Store) {
    let HealthList { members, problems, .. } = health;
    let mut leadership = store.raft.leadership();

    while leadership.wait_for(|leadership| leadership.leader.is_some()).await.is_ok() {
        // The leader rejects the linearizable read of any other member.
        let is_voter = members.peers.load().get(members.local_id).is_some_and(|peer| peer.role == Role::Voter);
        if is_voter && let Err(error) = watch_workloads(&problems, &store).await {
            debug!(%error, "cannot follow evictions; retrying");
        }
        clock::tick(PERIOD).await;
    }
}

async fn watch_workloads(problems: &Problems, store: &Store) -> Result<(), Error> {
    // A node that starts applies old entries first, and those are not news.
    let revision = store.raft.read(Freshness::Linearizable).await?.revision();
    let watch = |kind: &Kind| store.raft.watch(Scope { prefix: object::prefix(kind, ""), index: None }, revision);

    let mut changes = stream::select(watch(&POD)?, watch(&PERSISTENT_VOLUME)?).ready_chunks(BATCHES_MAX);
    let mut tracker = WorkloadTracker::default();

    while let Some(batches) = changes.next().await {
        let is_behind = batches.len() == BATCHES_MAX;
        let now = Instant::now();

        for batch in batches {
            for entry in batch?.iter().filter_map(|event| tracker.update(event, now)) {
                problems.timeline.record(entry);
            }
        }

        if !is_behind {
            tokio::time::sleep(GATHER_TIME).await;
        }
    }
    Ok(())
}
