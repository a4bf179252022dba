//! Keeps events that leave the replicated state, and answers questions about them. Main functions: [`keep`], [`answer`].
//!
//! Every node that follows the state sees an event go, with the last count of a repeated one. Which [`COPIES`] of them write it down follows
//! from its uid (rendezvous hashing), so that they agree without a word: a machine that dies takes no event along, and nothing is written by
//! all ([ADR 058](../../../docs/adr/058-events-are-written-down-when-they-end.md)).

use std::sync::Arc;
use std::time::Duration;

use api::kinds::event::CORE_EVENT;
use api::meta;
use apiserver::object;
use futures::StreamExt;
use futures::stream::BoxStream;
use jiff::Timestamp;
use kubelet::config::{Config, Kept};
use logs::Question;
use logs::events::{self, Journal};
use logs::keep::Limits;
use net_cluster::{NodeId, Role};
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use serde_json::Value;
use store::{Event, Revision, Scope, Storage, Watch, WatchError};
use tokio::time::{MissedTickBehavior, interval, sleep};
use tracing::{debug, warn};

use super::Part;
use super::logs::{PART_BYTES, searched};
use crate::context::Context;
use supervisor::Error;

/// Nodes that keep an event.
const COPIES: usize = 2;

/// How often what is too old goes.
const TRIM_PERIOD: Duration = Duration::from_secs(3600);

/// Before the state is followed anew: a disk may have room again.
const PAUSE: Duration = Duration::from_secs(10);

/// Writes events down for as long as it is polled.
pub(crate) async fn keep(context: Arc<Context>) {
    let root = context.config.data_dir.join("logs");
    let journal = match tokio::task::spawn_blocking(move || Journal::open(root)).await {
        Ok(Ok(journal)) => Arc::new(Mutex::new(journal)),
        Ok(Err(error)) => return warn!(%error, "events are not kept"),
        Err(error) => return warn!(%error, "events are not kept"),
    };
    loop {
        if let Err(error) = follow(&context, &journal).await {
            debug!(%error, "events that end are followed anew in {PAUSE:?}");
        }
        sleep(PAUSE).await;
    }
}

async fn follow(context: &Arc<Context>, journal: &Arc<Mutex<Journal>>) -> Result<(), Error> {
    let last = journal.lock().last();
    let mut news = watch(context, Revision(last))?;
    let mut trims = interval(TRIM_PERIOD);
    trims.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let journal = journal.clone();
        tokio::select! {
            batch = news.next() => {
                let batch = batch.ok_or("the watch ended")??;
                let gone: Vec<Value> = batch.iter().filter_map(|event| gone(context, event)).collect();
                if !gone.is_empty() {
                    tokio::task::spawn_blocking(move || journal.lock().append(gone)).await??;
                }
            }
            _ = trims.tick() => {
                let Kept { bytes, .. } = kept(context);
                let since = i64::try_from(oldest(context).as_nanosecond()).unwrap_or_default();
                tokio::task::spawn_blocking(move || journal.lock().trim(Limits { since, bytes })).await??;
            }
        }
    }
}

/// What changes after that revision, or after the oldest that is still known: a node that was away has seen the rest go by.
fn watch(context: &Context, after: Revision) -> Result<Watch, WatchError> {
    let scope = Scope { prefix: object::prefix(&CORE_EVENT, ""), index: None };
    match context.raft.watch(scope.clone(), after) {
        Err(WatchError::Compacted { oldest, .. }) => context.raft.watch(scope, oldest),
        other => other,
    }
}

/// An event that is gone and that this node keeps.
fn gone(context: &Context, event: &Event) -> Option<Value> {
    let old = event.old.as_ref().filter(|_| event.new.is_none())?;
    let object = object::decode_at(old, event.revision);
    let peers = context.peers.load();
    let followers = peers.iter().filter(|peer| peer.role != Role::Worker).map(|peer| peer.id);
    keeps(context.id(), followers, meta::uid(&object)).then_some(object)
}

/// Whether a node is among the first of those that follow the state, in an order that differs from event to event.
fn keeps(own: NodeId, followers: impl Iterator<Item = NodeId>, uid: &str) -> bool {
    let rank = |id: NodeId| digest(&SHA256, format!("{id} {uid}").as_bytes()).as_ref().to_vec();
    let own = rank(own);
    followers.filter(|id| rank(*id) > own).count() < COPIES
}

/// What an administrator set for all nodes: also for those that run no pods.
fn kept(context: &Context) -> Kept {
    let feed = context.feed.borrow();
    let text = feed.as_ref().and_then(|feed| feed.kubelet_config.as_deref());
    text.map_or_else(Config::default, |text| Config::read(text).0).events
}

fn oldest(context: &Context) -> Timestamp {
    clock::now().checked_sub(kept(context).age).unwrap_or(Timestamp::MIN)
}

/// Answers a question about what this node keeps.
pub(super) fn answer(context: &Arc<Context>, question: Question) -> BoxStream<'static, Part> {
    let (root, oldest) = (context.config.data_dir.join("logs"), oldest(context));
    // What is too old lies on disk until somebody looks.
    let question = Question { since: question.since.max(Some(oldest)), ..question };
    searched(move |is_late| events::search(&root, &question, is_late), |answer| answer.parts(PART_BYTES))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_of_those_that_follow_keep_an_event() {
        let check = |count: u64, expect: usize| {
            let all = || (1..=count).map(NodeId);
            let mut each = vec![0; count as usize];
            for uid in 0..100 {
                let keepers: Vec<NodeId> = all().filter(|id| keeps(*id, all(), &uid.to_string())).collect();
                assert_eq!(keepers.len(), expect);
                keepers.into_iter().for_each(|id| each[id.0 as usize - 1] += 1);
            }
            assert!(each.iter().all(|kept| *kept > 10), "{each:?}");
        };
        check(1, 1);
        check(2, 2);
        check(5, 2);
    }
}
