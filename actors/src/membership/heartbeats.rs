//! Heartbeats from non-voters to voters, whose responses list the unreachable members.
//!
//! Each non-voter sends every voter one heartbeat datagram per second, and less often a frame that gets a response.
//! Gossip cost is quadratic in the number of participants, so all members gossip in a small cluster and only voters in
//! a large one. The failure detector decides what a late heartbeat means.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use membership::features;
use net_cluster::calls::HEARTBEAT;
use net_cluster::gossip::Heard;
use net_cluster::{Channel, Dial, NodeId, Protocol};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::debug;

use crate::context::Context;
use supervisor::Error;

/// In a cluster with more members than this, only voters gossip.
const GOSSIP_MAX: usize = 32;

/// Interval between heartbeats. Shorter than the time for which a voter considers one fresh.
const PERIOD: Duration = Duration::from_secs(1);

/// Interval between requests for the unreachable members, which rarely change. A voter of an older release ignores the
/// datagrams and probes the node in between.
const ASK_PERIOD: Duration = Duration::from_secs(4);

/// Response timeout, after which the channel is reopened.
const ANSWER_LIMIT: Duration = Duration::from_secs(2);

/// How long a voter's report stays valid after its last response.
const WORD_LASTS: Duration = Duration::from_secs(7);

/// Maximum heartbeat size in bytes. A later release may add a payload.
const HEARTBEAT_BYTES_MAX: usize = 1 << 10;

/// The response to a heartbeat. Sent as JSON, which may gain fields. An empty frame means no change.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Answer {
    /// Unreachable members.
    silent: BTreeSet<NodeId>,
}

/// Each voter's latest report of unreachable members.
#[derive(Debug, Default)]
pub(crate) struct Words(Mutex<BTreeMap<NodeId, (Instant, BTreeSet<NodeId>)>>);

impl Words {
    /// Returns the unreachable members according to the first voter with a fresh report. It uses the same voter while
    /// that one responds, because voters may briefly disagree.
    pub(crate) fn silent(&self, now: Instant) -> Option<BTreeSet<NodeId>> {
        let words = self.0.lock();
        let word = words.values().find(|(at, _)| now.saturating_duration_since(*at) < WORD_LASTS);
        word.map(|(_, silent)| silent.clone())
    }

    /// Drops the report of an unresponsive voter, so that another voter's report applies.
    fn forget(&self, voter: NodeId) {
        self.0.lock().remove(&voter);
    }

    fn take(&self, voter: NodeId, answer: Option<Answer>, now: Instant) {
        let mut words = self.0.lock();
        let (at, silent) = words.entry(voter).or_insert_with(|| (now, BTreeSet::new()));
        *at = now;
        if let Some(answer) = answer {
            *silent = answer.silent;
        }
    }
}

/// Tracks whether heartbeats replace gossip for non-voters. This is assumed until the node has a membership feed.
/// Members may briefly disagree, which is harmless because voters accept both.
pub(crate) fn in_force(context: &Context) -> watch::Receiver<bool> {
    let mut feed = context.feed.subscribe();
    let now = |feed: &mut watch::Receiver<Option<Arc<crate::context::feed::Feed>>>| {
        let feed = feed.borrow_and_update();
        feed.as_ref().is_none_or(|feed| feed.feature_level >= features::HEARTBEATS && feed.members.len() > GOSSIP_MAX)
    };
    let (told, in_force) = watch::channel(now(&mut feed));
    tokio::spawn(async move {
        while !told.is_closed() && feed.changed().await.is_ok() {
            let now = now(&mut feed);
            told.send_if_modified(|before| std::mem::replace(before, now) != now);
        }
    });
    in_force
}

/// Sends heartbeats to every voter while this node is not a voter.
pub(crate) async fn send(context: Arc<Context>, words: Arc<Words>) {
    let (mut peers, mut in_force) = (context.peers.changes(), in_force(&context));
    let mut beating: BTreeMap<NodeId, JoinSet<()>> = BTreeMap::new();
    loop {
        let voters = if *in_force.borrow_and_update() { receivers(&context) } else { BTreeSet::new() };
        beating.retain(|voter, _| voters.contains(voter));
        words.0.lock().retain(|voter, _| voters.contains(voter));
        for voter in voters {
            beating.entry(voter).or_insert_with(|| {
                let mut task = JoinSet::new();
                task.spawn(beat(context.clone(), voter, words.clone()));
                task
            });
        }
        let changed = tokio::select! {
            changed = peers.changed() => changed,
            changed = in_force.changed() => changed,
        };
        if changed.is_err() {
            return;
        }
    }
}

/// Returns the voters, or an empty set if this node is one.
fn receivers(context: &Context) -> BTreeSet<NodeId> {
    let peers = context.peers.load();
    let voters: BTreeSet<_> = peers.voters().map(|peer| peer.id).collect();
    if voters.contains(&context.id()) { BTreeSet::new() } else { voters }
}

async fn beat(context: Arc<Context>, voter: NodeId, words: Arc<Words>) {
    // Send the datagrams independently, so that a slow voter still learns that this node is alive.
    tokio::join!(pulse(&context, voter), ask(&context, voter, &words));
}

/// Sends heartbeat datagrams. They need an existing connection, which `poll` establishes.
async fn pulse(context: &Context, voter: NodeId) {
    loop {
        context.endpoint.pulse(voter, Protocol::Rpc, 0);
        clock::tick(PERIOD).await;
    }
}

async fn ask(context: &Context, voter: NodeId, words: &Words) {
    loop {
        if let Err(error) = ask_on(context, voter, words).await {
            debug!(%voter, %error, "restarting heartbeats");
            words.forget(voter);
        }
        sleep(PERIOD).await;
    }
}

async fn ask_on(context: &Context, voter: NodeId, words: &Words) -> Result<(), Error> {
    let mut channel = context.endpoint.open(voter, Protocol::Rpc, HEARTBEAT).await?;
    loop {
        channel.send(&[]).await?;
        let answer = timeout(ANSWER_LIMIT, channel.receive()).await??.ok_or("the voter closed the stream")?;
        let answer = if answer.is_empty() { None } else { Some(serde_json::from_slice(&answer)?) };
        words.take(voter, answer, Instant::now());
        clock::tick(ASK_PERIOD).await;
    }
}

/// Handles [`net::calls::HEARTBEAT`]. The list of unreachable members is recomputed only after a change, because there
/// may be a thousand clients.
pub(crate) async fn serve(context: &Context, heard: &Heard, from: NodeId, mut channel: Channel) -> Result<(), Error> {
    let (mut live, mut members) = (context.liveness.live(), context.peers.changes());
    let mut is_news = true;
    while channel.receive_within(HEARTBEAT_BYTES_MAX).await?.is_some() {
        heard.note(from);
        is_news |= live.has_changed()? | members.has_changed()?;
        members.mark_unchanged();
        let answer = if std::mem::take(&mut is_news) {
            let live = live.borrow_and_update().clone();
            let silent = context.peers.load().ids().filter(|id| !live.contains(id)).collect();
            serde_json::to_vec(&Answer { silent })?
        } else {
            Vec::new()
        };
        channel.send(&answer).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uses_report_of_first_responsive_voter() {
        let (words, start) = (Words::default(), Instant::now());
        let check = |after: u64, expect: &[u64]| {
            let silent = words.silent(start + Duration::from_secs(after));
            let live = (1..=4).filter(|id| silent.as_ref().is_some_and(|silent| !silent.contains(&NodeId(*id))));
            assert_eq!(live.collect::<Vec<_>>(), expect, "after {after} s");
        };
        check(0, &[]);
        let says = |voter, silent: &[u64], after| {
            let silent = silent.iter().copied().map(NodeId).collect();
            words.take(NodeId(voter), Some(Answer { silent }), start + Duration::from_secs(after));
        };
        says(2, &[], 0);
        check(0, &[1, 2, 3, 4]);
        says(1, &[4], 0);
        check(0, &[1, 2, 3]);
        words.take(NodeId(2), None, start + Duration::from_secs(5));
        check(8, &[1, 2, 3, 4]);
        words.take(NodeId(1), None, start + Duration::from_secs(9));
        check(9, &[1, 2, 3]);
        words.forget(NodeId(1));
        check(9, &[1, 2, 3, 4]);
        check(13, &[]);
    }

    #[test]
    fn parses_stored_response_and_ignores_new_fields() {
        let answer = Answer { silent: BTreeSet::from([NodeId(7)]) };
        let stored = serde_json::to_string(&answer).unwrap();
        assert_eq!(stored, r#"{"silent":["0000000000000007"]}"#);
        let later = stored.replace('}', r#","more":1}"#);
        assert_eq!(serde_json::from_str::<Answer>(&later).unwrap(), answer);
    }
}
