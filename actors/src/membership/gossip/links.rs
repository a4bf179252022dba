//! Keeps open the gossip links that [`neighbors`] plans.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use membership::{NodeId, Role, features};
use net_cluster::Dial;
use net_cluster::gossip::Link;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use super::Handles;
use super::neighbors::{self, Candidate, Plan, Slot};
use crate::handles::Members;

/// How long a majority must be unreachable before non-voters are dialed. A node that starts needs about a second.
const FALLBACK_DELAY: Duration = Duration::from_secs(2);

/// Delay before the next member is dialed in parallel. Dials time out, so this also bounds their number.
const NEXT_CHOICE_AFTER: Duration = Duration::from_millis(500);

/// Pause before a link is opened again. It doubles from the first value to the second, or further on a metered line.
const RETRY_FIRST: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(16);

/// The task that keeps one slot linked. It stops when dropped.
struct SlotTask {
    choices: watch::Sender<Vec<NodeId>>,
    _task: JoinSet<()>,
}

impl SlotTask {
    fn start(handles: &Handles, slot: Slot, choices: Vec<NodeId>) -> Self {
        let choices = watch::Sender::new(choices);
        let mut task = JoinSet::new();
        task.spawn(keep_linked(handles.clone(), slot, choices.subscribe()));
        Self { choices, _task: task }
    }
}

/// Runs until it is dropped.
pub(super) async fn maintain(handles: &Handles) {
    let mut feed = handles.members.feed.subscribe();
    let mut live = handles.members.liveness.live();
    let mut tasks: BTreeMap<Slot, SlotTask> = BTreeMap::new();

    loop {
        let plan = current_plan(&handles.members).unwrap_or_default();
        tasks.retain(|slot, _| plan.contains_key(slot));

        for (slot, choices) in plan {
            let task = tasks.entry(slot).or_insert_with(|| SlotTask::start(handles, slot, choices.clone()));
            if *task.choices.borrow() != choices {
                task.choices.send_replace(choices);
            }
        }

        sleep(handles.members.scan_pause()).await;

        // The handles keep both channels open.
        tokio::select! {
            _ = feed.changed() => {}
            _ = live.changed() => {}
        }
    }
}

fn current_plan(members: &Members) -> Option<Plan> {
    let feed = members.feed.get()?;
    let live = members.liveness.live().borrow().clone();

    let candidates = feed.members.iter().map(|member| Candidate {
        id: member.id,
        site: member.site(),
        is_voter: member.role == Role::Voter,
        is_live: live.contains(&member.id),
        gossips: feed.supports(member.id, features::SIGNED_GOSSIP),
    });
    let candidates: Vec<_> = candidates.collect();

    let local = candidates.iter().find(|member| member.id == members.local_id)?;
    Some(neighbors::plan(local, &candidates))
}

async fn keep_linked(handles: Handles, slot: Slot, mut choices: watch::Receiver<Vec<NodeId>>) {
    if slot.is_fallback() {
        sleep(FALLBACK_DELAY).await;
    }

    let mut pause = RETRY_FIRST;
    loop {
        let members = choices.borrow_and_update().clone();
        if let Some(link) = connect_first(&handles, &members).await {
            let member = link.peer();
            let opened = Instant::now();

            tokio::select! {
                outcome = link.run() => debug!(%member, ?outcome, "a gossip link closed"),
                _ = choices.wait_for(|choices| !choices.contains(&member)) => {}
            }
            if opened.elapsed() > pause {
                pause = RETRY_FIRST;
            }
        }

        // New choices end the pause early.
        if let Ok(Err(_)) = timeout(pause, choices.changed()).await {
            return;
        }

        let longest = RETRY_MAX.max(handles.endpoint.pace(handles.members.local_id).retry_pause(Duration::MAX));
        pause = (pause * 2).min(longest);
    }
}

/// Dials the members in order with staggered starts, and returns the first link that opens.
async fn connect_first(handles: &Handles, members: &[NodeId]) -> Option<Link> {
    let mut untried = members.iter();
    let mut attempts = FuturesUnordered::new();

    loop {
        if let Some(member) = untried.next() {
            attempts.push(Link::connect(handles.gossip.clone(), &handles.endpoint, *member));
        }

        let Ok(finished) = timeout(NEXT_CHOICE_AFTER, attempts.next()).await else { continue };
        match finished? {
            Ok(link) => return Some(link),
            Err(error) => debug!(%error, "failed to open a gossip link"),
        }
    }
}
