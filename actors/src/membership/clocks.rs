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
use membership::{NodeId, Role};
use tokio::time::sleep;
use tracing::warn;

use self::verdict::{Reading, Verdict};
use super::ping::ping;
use crate::config::Config;
use crate::context::Context;

/// How often the clock is checked for a step.
const STEP_PERIOD: Duration = Duration::from_secs(2);

/// The pause between comparisons while clocks differ or a witness does not respond.
const RECHECK_PERIOD: Duration = Duration::from_secs(4);

const PING_TIMEOUT: Duration = Duration::from_secs(4);

/// How many members besides the voters are asked to break a tie.
const TIEBREAKERS: usize = 2;

/// Takes the time at which this node last ran from its files. Call this before anything writes to them.
pub(crate) fn resume(config: &Config) {
    let dirs = [crate::data_dir::LOG, "history"].map(|name| config.data_dir.join(name));
    let files = dirs.iter().flat_map(fs::read_dir).flatten().flatten();
    let last_write = files.filter_map(|file| file.metadata().ok()?.modified().ok()).max();

    if let Some(last_run) = last_write.and_then(|time| Timestamp::try_from(time).ok()) {
        clock::resume(last_run);
    }
}

/// Watches the clock until the future is dropped.
pub(crate) async fn run(context: Arc<Context>) {
    tokio::join!(detect_steps(), compare(&context));
}

async fn detect_steps() {
    let mut known = SignedDuration::ZERO;
    loop {
        // Reading the timeline is what notifies the receivers of `clock::steps`.
        let shift = clock::timeline().shift();
        if shift != known {
            warn!(seconds = (shift - known).as_secs(), "the system clock has jumped");
            known = shift;
        }

        clock::tick(STEP_PERIOD).await;
    }
}

async fn compare(context: &Context) {
    let mut steps = clock::steps();
    let mut was_differing = false;

    loop {
        let asked = witnesses(context);
        let mut readings = read(context, asked.iter().copied()).await;
        let is_complete = readings.len() == asked.len();
        if readings.iter().any(Reading::differs) {
            readings.extend(read(context, tiebreakers(context).difference(&asked).copied()).await);
        }

        let timeline = clock::timeline();
        if steps.borrow_and_update().has_changed() {
            continue;
        }

        let voters: Vec<NodeId> = context.peers.load().voters().map(|peer| peer.id).collect();
        let verdict = Verdict::of(timeline.now(), timeline.last_step(), voters.contains(&context.id()), &readings);
        *context.clock_correction.lock() = verdict::correction(timeline.now(), voters.len(), &readings);

        // The other node gets one round to find that its own clock is the wrong one.
        let is_differing = matches!(verdict, Verdict::Differs { .. });
        let reported = if is_differing && !was_differing { &Verdict::Agreed } else { &verdict };
        was_differing = is_differing;
        clock::set_in_doubt(reported.is_in_doubt());
        context.problems.set("clock", reported.problem(&context.name));

        let needs_recheck = !is_complete || verdict != Verdict::Agreed && verdict != Verdict::Unset;
        tokio::select! {
            _ = steps.changed() => {}
            () = wait_for_new_witness(context, asked) => {}
            () = sleep(RECHECK_PERIOD), if needs_recheck => {}
        }
    }
}

async fn wait_for_new_witness(context: &Context, mut known: BTreeSet<NodeId>) {
    let mut live = context.liveness.live();
    let mut members = context.peers.changes();

    loop {
        let current = witnesses(context);
        if !current.is_subset(&known) {
            return;
        }
        known = current;

        tokio::select! {
            _ = live.changed() => {}
            _ = members.changed() => {}
        }
        sleep(context.scan_pause()).await;
    }
}

/// Returns the other reachable voters, or other members if there are none.
fn witnesses(context: &Context) -> BTreeSet<NodeId> {
    let peers = context.peers.load();
    let voters: BTreeSet<_> = peers.voters().map(|peer| peer.id).filter(|id| can_ask(context, *id)).collect();

    if voters.is_empty() { tiebreakers(context) } else { voters }
}

fn tiebreakers(context: &Context) -> BTreeSet<NodeId> {
    let peers = context.peers.load();
    let others = peers.iter().filter(|peer| peer.role != Role::Voter && can_ask(context, peer.id));
    others.map(|peer| peer.id).take(TIEBREAKERS).collect()
}

fn can_ask(context: &Context, id: NodeId) -> bool {
    id != context.id() && context.liveness.unreachable_for(id).is_none()
}

/// Returns the readings of the members that respond.
async fn read(context: &Context, members: impl Iterator<Item = NodeId>) -> Vec<Reading> {
    let readings = join_all(members.map(|id| read_member(context, id))).await;
    readings.into_iter().flatten().collect()
}

async fn read_member(context: &Context, id: NodeId) -> Option<Reading> {
    let peer = context.peers.load().get(id)?.clone();
    let response = ping(context, id, PING_TIMEOUT).await.ok()?;

    Some(Reading {
        name: peer.name.clone(),
        is_voter: peer.role == Role::Voter,
        ahead: SignedDuration::from_millis(response.ahead_millis),
        // Two nodes in doubt must not each leave the report to the other.
        doubts_itself: response.doubts_clock && !clock::timeline().is_in_doubt(),
    })
}
