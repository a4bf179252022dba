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
use net_cluster::gossip::Heard;
use net_cluster::{Dial, NodeId, Protocol, calls};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::context::Context;
use crate::membership::echo;
use crate::membership::heartbeats::Words;
use supervisor::Error;

/// A member with direct contact within this time is alive regardless of gossip. It covers two heartbeats and gossip's
/// detection time.
const FRESH: Duration = Duration::from_secs(2);

/// How long direct contact stays valid while gossip agrees with it. In a large cluster each voter probes every other
/// member this often.
const WORD_LASTS: Duration = Duration::from_secs(10);

/// Interval between probes of a member about which gossip disagrees.
const ASK_AGAIN: Duration = Duration::from_secs(1);

/// Interval between scans for members that need a probe.
const PERIOD: Duration = Duration::from_millis(500);

/// Scan interval while all members are alive and gossip agrees. A change in gossip triggers a scan immediately.
const PERIOD_AT_REST: Duration = Duration::from_secs(1);

/// Probe timeout. With gossip's two seconds, a failure is detected in under four seconds.
const ANSWER_LIMIT: Duration = Duration::from_secs(1);

/// Delay before also probing through the other voters, in case only this node's path to the member is broken.
const OTHERS_AFTER: Duration = Duration::from_millis(250);

/// Maximum concurrent probes. Other members wait for the next scan.
const QUESTIONS: usize = 128;

/// What to do about one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Judgement {
    /// Mark it alive.
    Live,
    /// Keep its current state.
    Same,
    /// Probe it.
    Ask,
}

/// Decides about one member from gossip's view, its current state (`live`), and the time since its last direct contact
/// and its last probe.
fn judge(rumour: bool, live: bool, heard: Option<Duration>, asked: Option<Duration>) -> Judgement {
    if heard.is_some_and(|age| age < FRESH) {
        return Judgement::Live;
    }
    let patience = if rumour == live { WORD_LASTS } else { ASK_AGAIN };
    match heard.into_iter().chain(asked).min() {
        Some(age) if age < patience => Judgement::Same,
        _ => Judgement::Ask,
    }
}

/// Updates the node's `Liveness` until gossip stops. The inputs are the live members according to gossip, the times of
/// direct contact, and the voters' reports to non-voters.
pub(crate) async fn follow(
    context: Arc<Context>,
    mut rumours: watch::Receiver<BTreeSet<NodeId>>,
    heard: Arc<Heard>,
    words: Arc<Words>,
) {
    let (answered, asked, asking) = Default::default();
    let (members, repeated) = (context.peers.changes(), None);
    let mut witness = Witness { context, heard, words, members, repeated, answered, asked, asking };
    let mut tick = pin!(sleep(PERIOD));
    let (mut rumour, mut is_due) = (BTreeSet::new(), true);
    loop {
        if is_due {
            rumour = rumours.borrow_and_update().clone();
            witness.look(&rumour);
            tick.set(clock::tick(witness.period(&rumour)));
        }
        is_due = tokio::select! {
            changed = rumours.changed() => match changed {
                Ok(()) => true,
                Err(_) => return,
            },
            Some(Ok((id, answers))) = witness.asking.join_next() => {
                witness.take(id, answers, rumour.contains(&id));
                // A scan covers all members, so do not run one after each of many responses.
                witness.asking.is_empty()
            }
            () = &mut tick => true,
        };
    }
}

struct Witness {
    context: Arc<Context>,
    heard: Arc<Heard>,
    words: Arc<Words>,
    members: watch::Receiver<u64>,
    /// On a non-voter: the unreachable members reported by a voter and the live members according to gossip, at the
    /// last scan.
    repeated: Option<(Option<BTreeSet<NodeId>>, BTreeSet<NodeId>)>,
    /// When each member last responded to a probe.
    answered: BTreeMap<NodeId, Instant>,
    /// When each member was last probed.
    asked: BTreeMap<NodeId, Instant>,
    asking: JoinSet<(NodeId, bool)>,
}

impl Witness {
    fn period(&self, rumour: &BTreeSet<NodeId>) -> Duration {
        let all_live = rumour.len() == self.context.peers.load().count();
        if all_live && *self.context.liveness.live().borrow() == *rumour { PERIOD_AT_REST } else { PERIOD }
    }

    fn look(&mut self, rumour: &BTreeSet<NodeId>) {
        let (peers, own) = (self.context.peers.load(), self.context.id());
        if peers.get(own).is_none_or(|peer| peer.role != Role::Voter) {
            return self.repeat(rumour);
        }
        self.repeated = None;
        self.answered.retain(|id, _| peers.get(*id).is_some());
        self.asked.retain(|id, _| peers.get(*id).is_some());
        let before = self.context.liveness.live().borrow().clone();
        let mut live = BTreeSet::from([own]);
        for id in peers.ids().filter(|id| *id != own) {
            let heard = self.heard.last(id).max(self.answered.get(&id).copied());
            let asked = self.asked.get(&id).map(Instant::elapsed);
            let judgement =
                judge(rumour.contains(&id), before.contains(&id), heard.as_ref().map(Instant::elapsed), asked);
            if judgement == Judgement::Live || before.contains(&id) {
                live.insert(id);
            }
            if judgement == Judgement::Ask && self.asking.len() < QUESTIONS {
                self.asked.insert(id, Instant::now());
                let context = self.context.clone();
                self.asking.spawn(async move { (id, answers(&context, id).await) });
            }
        }
        self.context.liveness.note(live, Instant::now());
    }

    /// On a non-voter, adopts the voters' reports and gossip, because it decides nothing itself. Iterates over the
    /// members only after a change.
    fn repeat(&mut self, rumour: &BTreeSet<NodeId>) {
        let said = (self.words.silent(Instant::now()), rumour.clone());
        if !self.members.borrow_and_update().has_changed() && self.repeated.as_ref() == Some(&said) {
            return;
        }
        let peers = self.context.peers.load();
        let is_heard = |id: &NodeId| said.0.as_ref().is_some_and(|silent| !silent.contains(id));
        let live = peers.ids().filter(is_heard).chain(rumour.iter().copied());
        self.context.liveness.note(live.collect(), Instant::now());
        self.repeated = Some(said);
    }

    fn take(&mut self, id: NodeId, answers: bool, rumour: bool) {
        let asked = self.asked.get(&id).copied();
        if answers {
            self.answered.insert(id, Instant::now());
        } else if self.heard.last(id) > asked {
            return; // It has made contact since the probe, so only the response was lost.
        }
        let mut live = self.context.liveness.live().borrow().clone();
        let changed = if answers { live.insert(id) } else { live.remove(&id) };
        if changed {
            // If gossip agrees, the member was already unreachable when it was probed.
            self.context.liveness.note(live, asked.filter(|_| !rumour).unwrap_or_else(Instant::now));
        }
    }
}

/// Returns whether a member responds to this node or to another voter.
async fn answers(context: &Context, id: NodeId) -> bool {
    let own = async { echo::ask(context, id, ANSWER_LIMIT).await.is_ok() };
    let peers = context.peers.load();
    let voters = peers.voters().filter(|peer| ![id, context.id()].contains(&peer.id));
    let others = async {
        sleep(OTHERS_AFTER).await;
        let mut asked: FuturesUnordered<_> = voters.map(|voter| ask_voter(context, voter.id, id)).collect();
        while let Some(answer) = asked.next().await {
            if matches!(answer, Ok(true)) {
                return true;
            }
        }
        false
    };
    tokio::pin!(own, others);
    tokio::select! {
        answers = &mut own => answers || others.await,
        answers = &mut others => answers || own.await,
    }
}

async fn ask_voter(context: &Context, voter: NodeId, about: NodeId) -> Result<bool, Error> {
    let exchange = async {
        let mut channel = context.endpoint.open(voter, Protocol::Rpc, calls::ANSWERS).await?;
        channel.send(&serde_json::to_vec(&about)?).await?;
        channel.finish().await?;
        let answer = channel.receive().await?.ok_or("the voter sent no response")?;
        Ok(serde_json::from_slice(&answer)?)
    };
    timeout(ANSWER_LIMIT * 2, exchange).await?
}

/// Handles [`net::calls::ANSWERS`] by probing a member for another voter.
pub(crate) async fn vouch(context: &Context, about: NodeId) -> bool {
    echo::ask(context, about, ANSWER_LIMIT).await.is_ok()
}

#[cfg(test)]
mod tests {
    use super::Judgement::{Ask, Live, Same};
    use super::*;
    use crate::context::silence::Liveness;

    #[test]
    fn member_is_unreachable_since_last_contact() {
        let liveness = Liveness::default();
        let mut changes = liveness.live();
        let [one, two] = [NodeId(1), NodeId(2)];
        assert!(liveness.silence(one).is_some(), "never contacted");
        liveness.note([one, two].into(), Instant::now());
        assert_eq!((liveness.silence(one), liveness.silence(two)), (None, None));
        assert!(changes.has_changed().unwrap());
        changes.mark_unchanged();
        liveness.note([two].into(), Instant::now());
        assert!(changes.has_changed().unwrap());
        assert!(liveness.silence(one).unwrap() <= liveness.silence(NodeId(3)).unwrap());
        liveness.note([one].into(), Instant::now());
        assert_eq!(liveness.silence(one), None);
    }

    #[test]
    fn gossip_alone_does_not_change_liveness() {
        // Gossip's view, the current state, and seconds since the last contact and the last probe.
        let rows = [
            ("said to be dead, but it speaks", false, true, Some(1), None, Live),
            ("said to be dead, and silent for a moment", false, true, Some(3), None, Ask),
            ("it was asked just now", false, true, Some(3), Some(0), Same),
            ("said to be alive, but not heard itself for long", true, true, Some(11), Some(30), Ask),
            ("said to be alive, and heard itself lately", true, true, Some(9), None, Same),
            ("said to be alive, though it gave no answer", true, false, Some(60), Some(1), Ask),
            ("dead by all accounts", false, false, Some(60), Some(5), Same),
            ("it may be back although gossip hides it", false, false, Some(60), Some(10), Ask),
            ("never heard of", true, false, None, None, Ask),
        ];
        for (what, rumour, live, heard, asked, expected) in rows {
            let [heard, asked] = [heard, asked].map(|age| age.map(Duration::from_secs));
            assert_eq!(judge(rumour, live, heard, asked), expected, "{what}");
        }
    }
}
