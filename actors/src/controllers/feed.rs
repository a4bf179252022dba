//! Fills the controllers' queues while this node is the leader: first the keys of changed objects, then all other keys.

use std::cell::OnceCell;
use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use api::catalog::Catalog;
use api::kinds::Kind;
use api::meta;
use apiserver::object;
use controllers::{Change, Object, Watch};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::SelectAll;
use parking_lot::Mutex;
use store::{Event, Freshness, Record, Scope, Storage, View};
use supervisor::{Error, Next, Rules, Urgency, Work};
use tokio::task::JoinSet;
use tracing::{debug, error, info};

use super::snapshot::ObjectChange;
use super::{Queues, cluster_state, resync};
use crate::context::Context;

/// Delay before restarting a failed feed.
const PAUSE: Duration = Duration::from_secs(1);

/// Interval for checking that the feed task is running.
const PERIOD: Duration = Duration::from_secs(10);

/// Returns the supervision settings for [`Feed`].
pub fn feed_rules() -> Rules<()> {
    Rules { name: "controllers", deadline: Duration::from_secs(10), resync: Some((PERIOD, vec![()])) }
}

/// The actor that watches the store and enqueues keys for the controllers.
pub struct Feed {
    context: Arc<Context>,
    queues: Queues,
    /// The current Raft term and its feed task.
    feeding: Mutex<Option<(u64, JoinSet<()>)>>,
}

impl Feed {
    /// Creates an actor that fills `queues` while this node is the leader.
    pub fn new(context: Arc<Context>, queues: Queues) -> Self {
        Self { context, queues, feeding: Mutex::default() }
    }

    fn refresh(&self) {
        self.queues.cache.evict();
        let mut feeding = self.feeding.lock();
        let Some(term) = self.context.leading() else {
            *feeding = None;
            return;
        };
        let fed = feeding.as_mut().is_some_and(|(fed, task)| *fed == term && task.try_join_next().is_none());
        if !fed {
            info!(term, "starting controllers on this node");
            self.queues.cache.begin_term();
            let mut task = JoinSet::new();
            task.spawn_on(feed(self.context.clone(), self.queues.clone()), &crate::context::threads::bulk());
            *feeding = Some((term, task));
        }
    }
}

impl Work for Feed {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        self.refresh();
        Box::pin(std::future::ready(Ok(Next::Done)))
    }
}

async fn feed(context: Arc<Context>, queues: Queues) {
    loop {
        // Controllers write through the API server, so wait for it.
        if context.api.subscribe().wait_for(Option::is_some).await.is_err() {
            return;
        }
        let mut clock_steps = clock::steps();
        let result = tokio::select! {
            // Every key that waits for a time must be planned again.
            _ = clock_steps.changed() => Ok(()),
            result = follow(&context, &queues) => result,
            result = resync::periodically(&context, &queues) => result,
            result = cluster_state::follow(&context, &queues) => result,
        };
        if let Err(error) = result {
            debug!(%error, "controller feed failed; retrying in {PAUSE:?}");
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Enqueues changes until a watch fails. The initial resync runs concurrently, because in a large cluster it takes
/// longer than a watch can wait.
async fn follow(context: &Arc<Context>, queues: &Queues) -> Result<(), Error> {
    let mut catalogs = context.api.borrow().as_ref().ok_or("the API server stopped")?.server.catalog();
    // Kinds by key prefix. A kind whose definition was deleted stays, because the deletions of its last objects may
    // still arrive.
    let (mut kinds, mut changes, mut walks) = (HashMap::new(), SelectAll::new(), JoinSet::new());
    loop {
        let catalog = catalogs.borrow_and_update().clone();
        let added: Vec<_> =
            catalog.stored().filter(|kind| kinds.insert(object::prefix(kind, ""), *kind).is_none()).collect();
        let revision = context.view().await?.revision();
        for prefix in added.iter().map(|kind| object::prefix(kind, "")) {
            let batches = context.raft.watch(Scope { prefix: prefix.clone(), index: None }, revision)?;
            changes.push(batches.map(move |batch| (prefix.clone(), batch)).boxed());
        }
        walks.spawn(resync::immediately(context.clone(), queues.clone(), added));
        // Runs until the catalog changes.
        loop {
            tokio::select! {
                next = changes.next() => {
                    let (prefix, batch) = next.ok_or("the watches ended")?;
                    enqueue_batch(context, queues, &catalog, kinds[&prefix], &batch?).await?;
                }
                Some(walked) = walks.join_next() => walked??,
                changed = catalogs.changed() => break changed.map_err(|_| "the API server stopped")?,
            }
        }
    }
}

async fn enqueue_batch(
    context: &Context,
    queues: &Queues,
    catalog: &Catalog,
    kind: &'static Kind,
    batch: &[Arc<Event>],
) -> Result<(), Error> {
    let Some(first) = batch.first() else { return Ok(()) };
    // Watches are notified before views are updated, so wait for the revision to avoid a stale read.
    let view = context.raft.read(Freshness::AtLeast(first.revision)).await?;
    for event in batch {
        let change = [event.old.as_deref(), event.new.as_deref()];
        queues.enqueue(&view, catalog, kind, change, Urgency::Soon);
    }
    Ok(())
}

impl Queues {
    /// Enqueues the keys that a change affects.
    pub(super) fn enqueue(
        &self,
        view: &View,
        catalog: &Catalog,
        kind: &'static Kind,
        [old, new]: [Option<&Record>; 2],
        urgency: Urgency,
    ) {
        let Some(subject) = new.or(old) else { return };
        let Some(key) = api::key::parse(&subject.key) else { return };
        let (former, current) = (OnceCell::new(), OnceCell::new());
        let change = ObjectChange { kind, key, old, new, cache: &self.cache, catalog, former, current, view };
        let is_urgent = urgency == Urgency::Soon && changes_workload_spec(&change);
        for (controller, handle) in &self.controllers {
            let watches = controller.watches.iter().filter(|watch| watch.kinds.includes(kind));
            for key in watches.flat_map(|watch| keys(watch, &change, controller.name)) {
                let is_own = *key.name == *change.name();
                handle.refresh_with(key, if is_urgent && is_own { Urgency::Urgent } else { urgency });
            }
        }
    }
}

/// Returns whether a workload was created or its spec changed. A user is probably waiting for that, so it goes ahead
/// of the workloads whose pods changed.
fn changes_workload_spec(change: &ObjectChange<'_>) -> bool {
    let generation = |object: Option<Object>| object.map(|object| meta::generation(&object));
    matches!(change.kind.group, "apps" | "batch") && generation(change.after()) > generation(change.before())
}

/// Maps a change to keys. A panic skips only this change, so that it does not block other objects.
fn keys(watch: &Watch, change: &ObjectChange<'_>, controller: &str) -> Vec<controllers::Key> {
    let mut keys = Vec::new();
    let result = catch_unwind(AssertUnwindSafe(|| (watch.keys)(change, &mut keys)));
    if result.is_err() {
        error!(controller, kind = change.kind.kind, key = ?change.key, "skipping a change because the controller panicked on it");
    }
    keys
}
