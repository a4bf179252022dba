//! Archives Events when they are deleted from the replicated state, and serves queries about them.
//!
//! Every node that receives the Raft log sees the deletion, with the Event's final count. Rendezvous hashing on the UID
//! picks the [`COPIES`] nodes that archive it, without coordination. Losing one machine therefore loses no Event, and
//! no Event is written by every node (ADR 058).

use std::sync::Arc;
use std::time::Duration;

use api::kinds::event::CORE_EVENT;
use api::meta;
use api_json::Value;
use apiserver::object;
use futures::StreamExt;
use futures::stream::BoxStream;
use jiff::Timestamp;
use kubelet_core::config::{Config, Retention};
use monitoring_logs::LogQuery;
use monitoring_logs::events::{self, Journal};
use monitoring_logs::retention::Limits;
use net_cluster::{NodeId, Role};
use node_base::handles::{LocalNode, Members, Store};
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use store::{Event, Revision, Scope, Storage, Watch, WatchError};
use supervisor::Error;
use tokio::time::{MissedTickBehavior, interval, sleep};
use tracing::{debug, warn};

use super::Part;
use super::logs::{PART_BYTES, run_search};

/// Number of nodes that archive each Event.
const COPIES: usize = 2;

/// The most transactions whose Events share a disk sync, and how long to gather them. Deleting a namespace removes each
/// of its Events in a separate transaction.
const BATCHES_MAX: usize = 1024;
const GATHER: Duration = Duration::from_millis(50);

/// Interval for deleting expired data.
const TRIM_PERIOD: Duration = Duration::from_secs(3600);

/// Delay before restarting after an error, such as a full disk.
const PAUSE: Duration = Duration::from_secs(10);

/// Archives Events until the future is dropped.
pub async fn record_events(node: LocalNode, store: Store, members: Members) {
    let root = node.config.data_dir.join("logs");
    let journal = match tokio::task::spawn_blocking(move || Journal::open(root)).await {
        Ok(Ok(journal)) => Arc::new(Mutex::new(journal)),
        Ok(Err(error)) => return warn!(%error, "failed to open the Event archive; Events will not be archived"),
        Err(error) => return warn!(%error, "failed to open the Event archive; Events will not be archived"),
    };

    loop {
        if let Err(error) = follow(&store, &members, &journal).await {
            debug!(%error, "archiving Events failed; retrying in {PAUSE:?}");
        }
        sleep(PAUSE).await;
    }
}

/// Archives deleted Events from the journal's last revision on, and trims the journal periodically. Returns only with
/// an error.
async fn follow(store: &Store, members: &Members, journal: &Arc<Mutex<Journal>>) -> Result<(), Error> {
    let last = journal.lock().last();
    let mut changes = watch(store, Revision(last))?.ready_chunks(BATCHES_MAX);
    let mut trims = interval(TRIM_PERIOD);
    trims.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        tokio::select! {
            batches = changes.next() => {
                let batches = batches.ok_or("the watch ended")?;
                let events = batches.iter().flatten().flat_map(|batch| batch.iter());
                let deleted = events.filter_map(|event| to_archive(members, event)).collect();
                archive(journal.clone(), deleted).await?;

                // An error of the watch counts only after the Events before it are archived.
                let batches = batches.into_iter().collect::<Result<Vec<_>, _>>()?;
                if batches.len() < BATCHES_MAX {
                    sleep(GATHER).await;
                }
            }
            _ = trims.tick() => trim(journal.clone(), retention(members)).await?,
        }
    }
}

async fn archive(journal: Arc<Mutex<Journal>>, deleted: Vec<Value>) -> Result<(), Error> {
    if !deleted.is_empty() {
        tokio::task::spawn_blocking(move || journal.lock().append(deleted)).await??;
    }
    Ok(())
}

async fn trim(journal: Arc<Mutex<Journal>>, Retention { bytes, age }: Retention) -> Result<(), Error> {
    let timeline = clock::timeline();
    let since = i64::try_from(timeline.ago(timeline.safe_age(age)).as_nanosecond()).unwrap_or_default();

    tokio::task::spawn_blocking(move || journal.lock().trim(Limits { since, bytes })).await??;
    Ok(())
}

/// Watches Events after `after`, or from the oldest available revision if that was compacted. A node that was down
/// misses the deletions in between.
fn watch(store: &Store, after: Revision) -> Result<Watch, WatchError> {
    let scope = Scope { prefix: object::prefix(&CORE_EVENT, ""), index: None };
    match store.raft.watch(scope.clone(), after) {
        Err(WatchError::Compacted { oldest, .. }) => store.raft.watch(scope, oldest),
        other => other,
    }
}

/// Returns the deleted Event if this node is to archive it.
fn to_archive(members: &Members, event: &Event) -> Option<Value> {
    if event.new.is_some() {
        return None;
    }

    let old = event.old.as_ref()?;
    let object = object::decode_at(old, event.revision);

    let peers = members.peers.load();
    let followers = peers.iter().filter(|peer| peer.role != Role::Worker).map(|peer| peer.id);
    is_archiver(members.local_id, followers, meta::uid(&object)).then_some(object)
}

/// Returns whether this node ranks among the first [`COPIES`] log followers for an Event's UID.
fn is_archiver(local_id: NodeId, followers: impl Iterator<Item = NodeId>, uid: &str) -> bool {
    let rank = |id: NodeId| digest(&SHA256, format!("{id} {uid}").as_bytes()).as_ref().to_vec();
    let local_rank = rank(local_id);
    followers.filter(|id| rank(*id) > local_rank).count() < COPIES
}

/// Returns the cluster-wide retention settings, which also apply to nodes that run no pods.
fn retention(members: &Members) -> Retention {
    let feed = members.feed.borrow();
    let text = feed.as_ref().and_then(|feed| feed.kubelet_config.as_deref());
    text.map_or_else(Config::default, |text| Config::read(text).0).events
}

fn oldest(members: &Members) -> Timestamp {
    clock::now().checked_sub(retention(members).age).unwrap_or(Timestamp::MIN)
}

/// Queries this node's archive.
pub(super) fn query_local(node: &LocalNode, members: &Members, query: LogQuery) -> BoxStream<'static, Part> {
    let root = node.config.data_dir.join("logs");

    // Expired Events stay on disk until the next trim.
    let query = LogQuery { since: query.since.max(Some(oldest(members))), ..query };
    run_search(move |is_late| events::search(&root, &query, is_late), |result| result.parts(PART_BYTES))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_followers_archive_each_event() {
        let check = |count: u64, expect: usize| {
            let all = || (1..=count).map(NodeId);
            let mut each = vec![0; count as usize];
            for uid in 0..100 {
                let keepers: Vec<NodeId> = all().filter(|id| is_archiver(*id, all(), &uid.to_string())).collect();
                assert_eq!(keepers.len(), expect);
                keepers.into_iter().for_each(|id| each[id.0 as usize - 1] += 1);
            }
            assert!(each.iter().all(|retention| *retention > 10), "{each:?}");
        };
        check(1, 1);
        check(2, 2);
        check(5, 2);
    }
}
