//! Members that do not vote show voters that they live, and hear from them who does not. Main functions: [`send`], [`serve`].
//!
//! A sign of life a second to each voter, however many members there are, and now and then a frame that is answered. Gossip costs the square of
//! their number, so in a small cluster all members have a part in it, and in a large one voters only. What a late heartbeat means is judged in
//! `liveness.rs`.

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

/// With more members than this only voters gossip.
const GOSSIP_MAX: usize = 32;

/// Between two signs of life; shorter than what a voter takes for fresh.
const PERIOD: Duration = Duration::from_secs(1);

/// Between two frames: who is silent is no news as a rule. A voter of an older release knows no other signs, and asks in between.
const ASK_PERIOD: Duration = Duration::from_secs(4);

/// A voter that has not answered by then gets a new channel.
const ANSWER_LIMIT: Duration = Duration::from_secs(2);

/// How long a voter's word is good after its last answer.
const WORD_LASTS: Duration = Duration::from_secs(7);

/// Largest heartbeat, in bytes: a later release may say something with it.
const HEARTBEAT_BYTES_MAX: usize = 1 << 10;

/// Answer to a heartbeat: JSON, whose fields may grow. An empty frame says that all is as it was.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Answer {
    /// Members that are not heard.
    silent: BTreeSet<NodeId>,
}

/// What voters said of late.
#[derive(Debug, Default)]
pub(crate) struct Words(Mutex<BTreeMap<NodeId, (Instant, BTreeSet<NodeId>)>>);

impl Words {
    /// Who is silent, if any voter speaks. One voter's word counts, always the same one's while it speaks: they may disagree for a moment.
    pub(crate) fn silent(&self, now: Instant) -> Option<BTreeSet<NodeId>> {
        let words = self.0.lock();
        let word = words.values().find(|(at, _)| now.saturating_duration_since(*at) < WORD_LASTS);
        word.map(|(_, silent)| silent.clone())
    }

    /// It does not answer: another one's word counts.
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

/// Whether heartbeats take the place of gossip for those who do not vote; taken for granted until this node has heard of its cluster.
/// Members that disagree for a moment do no harm: voters take both.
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

/// Shows this node to every voter for as long as it is none itself.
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

/// The voters, unless this node is one.
fn receivers(context: &Context) -> BTreeSet<NodeId> {
    let peers = context.peers.load();
    let voters: BTreeSet<_> = peers.voters().map(|peer| peer.id).collect();
    if voters.contains(&context.id()) { BTreeSet::new() } else { voters }
}

async fn beat(context: Arc<Context>, voter: NodeId, words: Arc<Words>) {
    // A voter that is slow to answer still hears that this node lives.
    tokio::join!(pulse(&context, voter), ask(&context, voter, &words));
}

/// Where there is no connection beside which it can go, asking makes one.
async fn pulse(context: &Context, voter: NodeId) {
    loop {
        context.endpoint.pulse(voter, Protocol::Rpc, 0);
        clock::tick(PERIOD).await;
    }
}

async fn ask(context: &Context, voter: NodeId, words: &Words) {
    loop {
        if let Err(error) = ask_on(context, voter, words).await {
            debug!(%voter, %error, "heartbeats begin anew");
            words.forget(voter);
        }
        sleep(PERIOD).await;
    }
}

async fn ask_on(context: &Context, voter: NodeId, words: &Words) -> Result<(), Error> {
    let mut channel = context.endpoint.open(voter, Protocol::Rpc, HEARTBEAT).await?;
    loop {
        channel.send(&[]).await?;
        let answer = timeout(ANSWER_LIMIT, channel.receive()).await??.ok_or("it hung up")?;
        let answer = if answer.is_empty() { None } else { Some(serde_json::from_slice(&answer)?) };
        words.take(voter, answer, Instant::now());
        clock::tick(ASK_PERIOD).await;
    }
}

/// Answers [`net::calls::HEARTBEAT`]. Who is silent is gone through only after a change: there may be a thousand who ask each second.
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
    fn the_first_voter_that_speaks_says_who_lives() {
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
    fn the_stored_answer_is_read_and_a_new_field_does_no_harm() {
        let answer = Answer { silent: BTreeSet::from([NodeId(7)]) };
        let stored = serde_json::to_string(&answer).unwrap();
        assert_eq!(stored, r#"{"silent":["0000000000000007"]}"#);
        let later = stored.replace('}', r#","more":1}"#);
        assert_eq!(serde_json::from_str::<Answer>(&later).unwrap(), answer);
    }
}
