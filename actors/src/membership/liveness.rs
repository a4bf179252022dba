//! Finds out which members are silent: keeps the node's [`Liveness`](crate::silence::Liveness). Main function: `follow`.
//!
//! Gossip is a rumour, which any member can forge: it may keep a dead one alive, or have a living one fall silent. A voter,
//! which decides by it who is replaced and whose pods run elsewhere, believes it only as far as it fits what the member itself
//! says: over a connection that its own key opened, to this voter or to another. Of members that send heartbeats there is no
//! gossip: they are asked as soon as one is late.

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

/// A member that said something itself within so long is alive, whatever others say: two heartbeats, and what gossip takes to notice.
const FRESH: Duration = Duration::from_secs(2);

/// How long a member's own word is good while gossip agrees with it. Each voter of a large cluster asks every other member
/// that often.
const WORD_LASTS: Duration = Duration::from_secs(10);

/// Until a member is asked again about which gossip says something else.
const ASK_AGAIN: Duration = Duration::from_secs(1);

/// How often it is looked whose word has grown old.
const PERIOD: Duration = Duration::from_millis(500);

/// The same while all live, and gossip says so: where it says otherwise, it tells at once.
const PERIOD_AT_REST: Duration = Duration::from_secs(1);

/// A living member answers within so long; together with gossip's two seconds a death is known of in less than four.
const ANSWER_LIMIT: Duration = Duration::from_secs(1);

/// The other voters are asked too where a member has not answered by then: the path to it may be broken here alone.
const OTHERS_AFTER: Duration = Duration::from_millis(250);

/// Members asked at once; the others have their turn in the next round.
const QUESTIONS: usize = 128;

/// What is to be done about a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Judgement {
    /// It is alive.
    Live,
    /// It stays what it counts as.
    Same,
    /// Ask it.
    Ask,
}

/// `rumour`: whether gossip says that it is alive; `live`: what it counts as; then how long ago it said something itself, and
/// how long ago it was asked.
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

/// Keeps the node's `Liveness` until gossip ends. `rumours`: who is alive, as gossip has it; `heard`: who said something itself.
/// `words`: what voters say to those who do not vote.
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
                // A look goes over all members: one after each of many answers would be too much.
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
    /// Without a vote: who was silent by a voter's word and alive by rumour, at the last look.
    repeated: Option<(Option<BTreeSet<NodeId>>, BTreeSet<NodeId>)>,
    /// When members answered last.
    answered: BTreeMap<NodeId, Instant>,
    /// When they were asked last.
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

    /// Nothing is decided without a vote: what others say does. All members are gone through only where that is news.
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
            return; // it has spoken since: only the answer was lost
        }
        let mut live = self.context.liveness.live().borrow().clone();
        let changed = if answers { live.insert(id) } else { live.remove(&id) };
        if changed {
            // Where gossip says so too, it was silent before it was asked.
            self.context.liveness.note(live, asked.filter(|_| !rumour).unwrap_or_else(Instant::now));
        }
    }
}

/// Whether a member answers this node, or another voter.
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
        let answer = channel.receive().await?.ok_or("it does not tell")?;
        Ok(serde_json::from_slice(&answer)?)
    };
    timeout(ANSWER_LIMIT * 2, exchange).await?
}

/// Answers [`net::calls::ANSWERS`].
pub(crate) async fn vouch(context: &Context, about: NodeId) -> bool {
    echo::ask(context, about, ANSWER_LIMIT).await.is_ok()
}

#[cfg(test)]
mod tests {
    use super::Judgement::{Ask, Live, Same};
    use super::*;
    use crate::context::silence::Liveness;

    #[test]
    fn a_member_is_silent_from_when_it_was_last_heard() {
        let liveness = Liveness::default();
        let mut changes = liveness.live();
        let [one, two] = [NodeId(1), NodeId(2)];
        assert!(liveness.silence(one).is_some(), "never heard");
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
    fn a_rumour_alone_neither_kills_nor_keeps_alive() {
        // Gossip, what it counts as, seconds since its own word and since it was asked.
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
