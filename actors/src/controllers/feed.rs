//! Fills the controllers' queues while this node is the leader: first the keys of changed objects, then all other keys.

use std::cell::OnceCell;
use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use api::catalog::Catalog;
use api::kinds::Kind;
use api::kinds::cluster_trust_bundle::CLUSTER_TRUST_BUNDLE;
use api::meta;
use apiserver::object;
use cluster_view::cluster_state::ClusterReader;
use cluster_view::snapshot::ObjectChange;
use controllers::{Change, Object, Watch};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::{AbortHandle, SelectAll, abortable};
use node_base::handles::{LocalApi, Store};
use parking_lot::Mutex;
use store::{Event, Freshness, Record, Scope, Storage, View};
use supervisor::{Error, Next, Rules, Urgency, Work};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::{debug, error, info};

use super::term_task::TermTask;
use super::{Queues, cluster_changes, resync};

/// Delay before restarting a failed feed.
const PAUSE: Duration = Duration::from_secs(1);

/// Interval for checking that the feed task is running.
const PERIOD: Duration = Duration::from_secs(10);

/// How long a kind stays watched after its definition was deleted. The deletions of its last objects may still arrive.
const DELETED_KIND_GRACE: Duration = Duration::from_secs(10);

/// Returns the supervision settings for [`Feed`].
pub(crate) fn feed_rules() -> Rules<()> {
    Rules { name: "controllers", deadline: Duration::from_secs(10), resync: Some((PERIOD, vec![()])) }
}

#[derive(Clone)]
pub(crate) struct Handles {
    pub(crate) store: Store,
    pub(crate) api: LocalApi,
    pub(crate) cluster: ClusterReader,
    pub(crate) queues: Queues,
}

/// The actor that watches the store and enqueues keys for the controllers.
pub(crate) struct Feed {
    handles: Handles,
    task: Mutex<Option<TermTask>>,
}

impl Feed {
    pub(crate) fn new(handles: Handles) -> Self {
        Self { handles, task: Mutex::default() }
    }

    /// Keeps one [`feed`] task running for the current term while this node is the leader, and stops it otherwise.
    fn refresh(&self) {
        let cache = &self.handles.queues.cache;
        cache.evict();

        let mut task = self.task.lock();
        let Some(term) = self.handles.store.leading() else {
            *task = None;
            return;
        };
        if task.as_mut().is_some_and(|task| task.is_running_in(term)) {
            return;
        }

        info!(term, "starting controllers on this node");
        cache.begin_term();
        *task = Some(TermTask::spawn(term, feed(self.handles.clone())));
    }
}

impl Work for Feed {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        self.refresh();
        Box::pin(std::future::ready(Ok(Next::Done)))
    }
}

/// Enqueues keys until it is dropped. Starts over with a full resync after an error, a step of the clock or a change of
/// the CAs.
async fn feed(handles: Handles) {
    let Handles { store, api, cluster, queues } = &handles;

    loop {
        // Controllers write through the API server, so wait for it.
        if api.subscribe().wait_for(Option::is_some).await.is_err() {
            return;
        }

        let mut clock_steps = clock::steps();
        let result = tokio::select! {
            // Every key that waits for a time must be planned again.
            _ = clock_steps.changed() => Ok(()),
            result = follow(store, api, queues) => result,
            result = resync::periodically(store, api, cluster, queues) => result,
            result = cluster_changes::follow(store, cluster, queues) => result,
        };

        if let Err(error) = result {
            debug!(%error, "controller feed failed; retrying in {PAUSE:?}");
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// A kind whose objects are watched until this is dropped.
struct WatchedKind {
    kind: Kind,
    watch: AbortHandle,
    /// When it was first missing from the catalog.
    deleted_at: Option<Instant>,
}

impl Drop for WatchedKind {
    fn drop(&mut self) {
        self.watch.abort();
    }
}

/// Enqueues changes until a watch fails. The initial resync runs concurrently, because in a large cluster it takes
/// longer than a watch can wait.
async fn follow(store: &Store, api: &LocalApi, queues: &Queues) -> Result<(), Error> {
    let mut catalogs = api.borrow().as_ref().ok_or("the API server stopped")?.server.catalog();
    let mut kinds: HashMap<store::Key, WatchedKind> = HashMap::new();
    let mut changes = SelectAll::new();
    let mut resyncs = JoinSet::new();

    loop {
        let catalog = catalogs.borrow_and_update().clone();
        let revision = store.view().await?.revision();

        let now = Instant::now();
        for watched in kinds.values_mut() {
            watched.deleted_at.get_or_insert(now);
        }

        let mut added = Vec::new();
        for kind in catalog.stored() {
            let prefix = object::prefix(kind, "");
            if let Some(watched) = kinds.get_mut(&prefix) {
                watched.kind = kind.clone();
                watched.deleted_at = None;
                continue;
            }

            let (batches, watch) =
                abortable(store.raft.watch(Scope { prefix: prefix.clone(), index: None }, revision)?);
            kinds.insert(prefix.clone(), WatchedKind { kind: kind.clone(), watch, deleted_at: None });
            changes.push(batches.map(move |batch| (prefix.clone(), batch)).boxed());
            added.push(kind.clone());
        }
        kinds.retain(|_, watched| watched.deleted_at.is_none_or(|at| now - at < DELETED_KIND_GRACE));

        // The publisher creates the first object of its kind, so no resync finds a key for it.
        if added.iter().any(|kind| kind.is(&CLUSTER_TRUST_BUNDLE)) {
            queues.refresh(controllers::api_trust_bundle::CONTROLLER.name, controllers::Key::default());
        }

        // The watches exist by now, so each change is seen by them, by the resync or by both.
        resyncs.spawn(resync::immediately(store.clone(), api.clone(), queues.clone(), added));

        // Runs until the catalog changes.
        loop {
            tokio::select! {
                next = changes.next() => {
                    let (prefix, batch) = next.ok_or("the watches ended")?;
                    enqueue_batch(store, queues, &catalog, &kinds[&prefix].kind, &batch?).await?;
                }
                Some(result) = resyncs.join_next() => result??,
                changed = catalogs.changed() => break changed.map_err(|_| "the API server stopped")?,
            }
        }
    }
}

async fn enqueue_batch(
    store: &Store,
    queues: &Queues,
    catalog: &Catalog,
    kind: &Kind,
    batch: &[Arc<Event>],
) -> Result<(), Error> {
    let Some(first) = batch.first() else { return Ok(()) };
    // Watches are notified before views are updated, so wait for the revision to avoid a stale read.
    let view = store.raft.read(Freshness::AtLeast(first.revision)).await?;

    for event in batch {
        queues.enqueue(&view, catalog, kind, event.old.as_deref(), event.new.as_deref(), Urgency::Soon);
    }
    Ok(())
}

impl Queues {
    /// Enqueues the keys that a change affects.
    pub(super) fn enqueue(
        &self,
        view: &View,
        catalog: &Catalog,
        kind: &Kind,
        old: Option<&Record>,
        new: Option<&Record>,
        urgency: Urgency,
    ) {
        let Some(subject) = new.or(old) else { return };
        let Some(key) = api::key::parse(&subject.key) else { return };

        let change = ObjectChange {
            kind,
            key,
            old,
            new,
            cache: &self.cache,
            catalog,
            decoded_old: OnceCell::new(),
            decoded_new: OnceCell::new(),
            view,
        };
        let is_urgent = urgency == Urgency::Soon && changes_workload_spec(&change);

        for (controller, handle) in &self.controllers {
            let watches = controller.watches.iter().filter(|watch| watch.kinds.includes(kind));
            for key in watches.flat_map(|watch| keys(watch, &change, controller.name)) {
                let is_changed_object = *key.name == *change.name();
                handle.refresh_with(key, if is_urgent && is_changed_object { Urgency::Urgent } else { urgency });
            }
        }
    }
}

/// Returns whether a workload was created or its spec changed. A user is probably waiting for that, so it goes ahead
/// of the workloads whose pods changed.
fn changes_workload_spec(change: &ObjectChange<'_>) -> bool {
    let generation = |object: Option<Object>| object.map(|object| meta::generation(&object));
    matches!(change.kind.group(), "apps" | "batch") && generation(change.after()) > generation(change.before())
}

/// Maps a change to keys. A panic skips only this change, so that it does not block other objects.
fn keys(watch: &Watch, change: &ObjectChange<'_>, controller: &str) -> Vec<controllers::Key> {
    let mut keys = Vec::new();
    let result = catch_unwind(AssertUnwindSafe(|| (watch.keys)(change, &mut keys)));
    if result.is_err() {
        error!(controller, kind = change.kind.kind(), key = ?change.key, "skipping a change because the controller panicked on it");
    }
    keys
}
