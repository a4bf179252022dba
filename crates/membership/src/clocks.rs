//! Compares this node's clock with its peers', and reports a wrong one (ADR 138).
//!
//! A node asks when a witness becomes reachable and when its own clock steps. It repeats that only while it reports a
//! problem, so nodes whose clocks agree send nothing.

mod verdict;

use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use jiff::{SignedDuration, Timestamp};
use membership_core::{NodeId, Role};
use net_cluster::Endpoint;
use node_base::config::Config;
use node_base::handles::problems::Problems;
use node_base::handles::{LocalNode, Members};
use tokio::time::sleep;
use tracing::warn;

use self::verdict::{Reading, Verdict};
use super::ping::ping;

/// How often the clock is checked for a step.
const STEP_PERIOD: Duration = Duration::from_secs(2);

/// The pause between comparisons while clocks differ or a witness does not respond.
const RECHECK_PERIOD: Duration = Duration::from_secs(4);

const PING_TIMEOUT: Duration = Duration::from_secs(4);

/// How many members besides the voters are asked to break a tie.
const TIEBREAKERS: usize = 2;

/// The handles of the actor that watches the clock.
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct Handles {
    pub node: LocalNode,
    pub members: Members,
    pub endpoint: Endpoint,
    pub problems: Arc<Problems>,
}

/// Takes the time at which this node last ran from its files. Call this before anything writes to them.
pub fn resume(config: &Config) {
    let dirs = [node_base::data_dir::LOG, "history"].map(|name| config.data_dir.join(name));
    let files = dirs.iter().flat_map(fs::read_dir).flatten().flatten();
    let last_write = files.filter_map(|file| file.metadata().ok()?.modified().ok()).max();

    if let Some(last_run) = last_write.and_then(|time| Timestamp::try_from(time).ok()) {
        clock::resume(last_run);
    }
}

/// Watches the clock until the future is dropped.
pub async fn run(handles: Handles) {
    tokio::join!(detect_steps(), compare(&handles));
}

/// Checks periodically whether the system clock has jumped, and logs each jump.
async fn detect_steps() {
    let mut last_shift = SignedDuration::ZERO;
    loop {
        // Reading the timeline is what notifies the receivers of `clock::steps`.
        let shift = clock::timeline().shift();
        if shift != last_shift {
            warn!(seconds = (shift - last_shift).as_secs(), "the system clock has jumped");
            last_shift = shift;
        }

        clock::tick(STEP_PERIOD).await;
    }
}

/// Compares this node's clock with those of the [`witnesses`], and publishes the correction and any problem. Repeats
/// that when the clock jumps or a new witness is reachable, and periodically while the result is not settled.
async fn compare(handles: &Handles) {
    let members = &handles.members;
    let mut steps = clock::steps();
    let mut was_differing = false;

    loop {
        let queried = witnesses(members);
        let mut readings = read(handles, queried.iter().copied()).await;
        let is_complete = readings.len() == queried.len();
        if readings.iter().any(Reading::differs) {
            readings.extend(read(handles, tiebreakers(members).difference(&queried).copied()).await);
        }

        // Readings from before a step of this node's clock are out of date.
        let timeline = clock::timeline();
        if steps.borrow_and_update().has_changed() {
            continue;
        }

        let voters: Vec<NodeId> = members.peers.load().voters().map(|peer| peer.id).collect();
        let verdict = Verdict::of(timeline.now(), timeline.last_step(), voters.contains(&members.local_id), &readings);
        clock::set_correction(&timeline, verdict::correction(timeline.now(), voters.len(), &readings));

        // The other node gets one round to find that its own clock is the wrong one.
        let is_differing = matches!(verdict, Verdict::Differs { .. });
        let reported = if is_differing && !was_differing { &Verdict::Agreed } else { &verdict };
        was_differing = is_differing;
        clock::set_in_doubt(reported.is_in_doubt());
        handles.problems.set("clock", reported.problem(&handles.node.name));

        let needs_recheck = !is_complete || !matches!(verdict, Verdict::Agreed | Verdict::Unset);
        tokio::select! {
            _ = steps.changed() => {}
            () = wait_for_new_witness(members, queried) => {}
            () = sleep(RECHECK_PERIOD), if needs_recheck => {}
        }
    }
}

/// Returns when a member becomes one of the [`witnesses`]. `previous` is the set that was last queried.
async fn wait_for_new_witness(members: &Members, mut previous: BTreeSet<NodeId>) {
    let mut live = members.liveness.live();
    let mut peer_changes = members.peers.changes();

    loop {
        let current = witnesses(members);
        if !current.is_subset(&previous) {
            return;
        }
        previous = current;

        tokio::select! {
            _ = live.changed() => {}
            _ = peer_changes.changed() => {}
        }
        sleep(members.scan_pause()).await;
    }
}

/// Returns the members whose clocks this node compares with its own: the other reachable voters, or the [`tiebreakers`]
/// if there are none.
fn witnesses(members: &Members) -> BTreeSet<NodeId> {
    let peers = members.peers.load();
    let voters: BTreeSet<_> = peers.voters().map(|peer| peer.id).filter(|id| is_reachable_peer(members, *id)).collect();

    if voters.is_empty() { tiebreakers(members) } else { voters }
}

/// Returns a few reachable members that are not voters.
fn tiebreakers(members: &Members) -> BTreeSet<NodeId> {
    let peers = members.peers.load();
    let others = peers.iter().filter(|peer| peer.role != Role::Voter && is_reachable_peer(members, peer.id));
    others.map(|peer| peer.id).take(TIEBREAKERS).collect()
}

fn is_reachable_peer(members: &Members, id: NodeId) -> bool {
    id != members.local_id && members.liveness.unreachable_for(id).is_none()
}

/// Returns the readings of the members that respond.
async fn read(handles: &Handles, members: impl Iterator<Item = NodeId>) -> Vec<Reading> {
    let readings = join_all(members.map(|id| read_member(handles, id))).await;
    readings.into_iter().flatten().collect()
}

/// Pings a member for its time. Returns `None` if it is unknown or does not respond.
async fn read_member(handles: &Handles, id: NodeId) -> Option<Reading> {
    let peer = handles.members.peers.load().get(id)?.clone();
    let response = ping(&handles.endpoint, id, PING_TIMEOUT).await.ok()?;

    Some(Reading {
        name: peer.name.clone(),
        is_voter: peer.role == Role::Voter,
        ahead: SignedDuration::from_millis(response.ahead_millis),
        // Two nodes in doubt must not each leave the report to the other.
        doubts_itself: response.doubts_clock && !clock::timeline().is_in_doubt(),
    })
}
