//! Keeps open the links that [`super::neighbors`] plans.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};
use tracing::debug;

use super::neighbors::{Choices, Plan, Slot};
use super::{Gossip, Link, LinkError};
use crate::{Dial, NodeId};

/// How long a non-voter waits before it dials other non-voters. By then they know of a new member, and a node that has
/// started has found the voters.
const NON_VOTER_DELAY: Duration = Duration::from_secs(2);

/// A larger cluster waits longer, up to half a minute. Many members start together, or all lose a busy voter at once,
/// and their handshakes must not add to that load.
const NON_VOTER_DELAY_PER_MEMBER: Duration = Duration::from_millis(200);
const NON_VOTER_DELAY_MAX: Duration = Duration::from_secs(30);

/// Delay before the next member is dialed in parallel. Dials time out, so this also bounds their number.
const NEXT_CHOICE_AFTER: Duration = Duration::from_millis(500);

/// Pause before a link is opened again. It doubles from the first value to the second, or further on a metered line.
const RETRY_FIRST: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(16);

struct Dialer<'a> {
    gossip: &'a Arc<Gossip>,
    dial: &'a dyn Dial,
    /// The members that some slot dials or has a link to.
    claimed: Mutex<BTreeSet<NodeId>>,
}

/// Keeps other slots from linking to a member.
struct Claim<'a> {
    claimed: &'a Mutex<BTreeSet<NodeId>>,
    member: NodeId,
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.claimed.lock().remove(&self.member);
    }
}

impl Gossip {
    /// Keeps one link for each slot of the current plan, until the plans end.
    pub async fn maintain_links(self: &Arc<Self>, dial: &dyn Dial, mut plans: watch::Receiver<Plan>) {
        let dialer = Dialer { gossip: self, dial, claimed: Mutex::default() };
        let mut slots: BTreeMap<Slot, watch::Sender<Choices>> = BTreeMap::new();
        let mut tasks = FuturesUnordered::new();

        loop {
            // A slot's task ends when its sender is dropped.
            let plan = plans.borrow_and_update().clone();
            slots.retain(|slot, _| plan.contains_key(slot));

            for (slot, choices) in plan {
                let sender = slots.entry(slot).or_insert_with(|| {
                    let (sender, receiver) = watch::channel(choices.clone());
                    tasks.push(dialer.keep_linked(slot, receiver));
                    sender
                });
                if *sender.borrow() != choices {
                    sender.send_replace(choices);
                }
            }

            tokio::select! {
                Some(()) = tasks.next() => {}
                changed = plans.changed() => {
                    if changed.is_err() {
                        return;
                    }
                }
            }
        }
    }
}

impl Dialer<'_> {
    /// Keeps one slot linked to any of its choices, and redials with backoff. Returns when the slot leaves the plan.
    async fn keep_linked(&self, slot: Slot, mut choices: watch::Receiver<Choices>) {
        let mut pause = RETRY_FIRST;
        let mut previous = None;

        while choices.has_changed().is_ok() {
            if !slot.leads_to_voter() {
                // The cluster may grow during the wait.
                let began = Instant::now();
                while began.elapsed() < self.non_voter_delay() {
                    sleep_until(began + self.non_voter_delay()).await;
                }
            }
            // The member whose link failed comes last, so that one that accepts links and then stalls is replaced.
            let mut members = choices.borrow_and_update().dialed.clone();
            members.sort_by_key(|member| Some(*member) == previous);

            if let Some((link, claim)) = self.connect_first(&members, &choices).await {
                let member = claim.member;
                let opened = Instant::now();
                previous = Some(member);

                tokio::select! {
                    outcome = link.run() => debug!(%member, ?outcome, "a gossip link closed"),
                    _ = choices.wait_for(|choices| !choices.contains(member)) => {}
                }

                // Only a link that lasted resets the backoff. One that fails at once would otherwise be redialed at the
                // highest rate.
                if opened.elapsed() > pause {
                    pause = RETRY_FIRST;
                }
            }

            // New choices end the pause early.
            let _ = timeout(pause, choices.changed()).await;

            let longest = RETRY_MAX.max(self.dial.pace(self.gossip.identity.id()).retry_pause(Duration::MAX));
            pause = (pause * 2).min(longest);
        }
    }

    fn non_voter_delay(&self) -> Duration {
        let members = u32::try_from(self.gossip.peers.load().count()).unwrap_or(u32::MAX);
        (NON_VOTER_DELAY_PER_MEMBER * members).clamp(NON_VOTER_DELAY, NON_VOTER_DELAY_MAX)
    }

    /// Dials the members in order with staggered starts, and returns the first link that opens. Returns `None` if all
    /// attempts fail or the slot leaves the plan.
    async fn connect_first(&self, members: &[NodeId], choices: &watch::Receiver<Choices>) -> Option<(Link, Claim<'_>)> {
        let mut untried = members.iter();
        let mut attempts = FuturesUnordered::new();

        while choices.has_changed().is_ok() {
            if let Some(claim) = untried.find_map(|member| self.claim(*member)) {
                attempts.push(self.connect(claim));
            }

            let Ok(finished) = timeout(NEXT_CHOICE_AFTER, attempts.next()).await else { continue };
            match finished? {
                Ok(opened) => return Some(opened),
                Err(error) => debug!(%error, "failed to open a gossip link"),
            }
        }
        None
    }

    /// Reserves a member for one slot. Returns `None` if another slot has it.
    fn claim(&self, member: NodeId) -> Option<Claim<'_>> {
        let is_free = self.claimed.lock().insert(member);
        // A `Claim` releases the member when it is dropped, so it must not even be built if another slot has that
        // member.
        is_free.then(|| Claim { claimed: &self.claimed, member })
    }

    async fn connect<'c>(&self, claim: Claim<'c>) -> Result<(Link, Claim<'c>), LinkError> {
        let link = Link::connect(self.gossip.clone(), self.dial, claim.member).await?;
        Ok((link, claim))
    }
}
