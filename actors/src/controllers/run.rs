//! Runs one controller. For each key it resolves writes with an unknown outcome, reads a snapshot, computes a plan and
//! executes it.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api_client::events::Recorder;
use auth::User;
use cluster_view::snapshot::{Snapshot, SnapshotCache};
use controllers::{Action, Controller, Key, MANAGER, Priority};
use futures::future::BoxFuture;
use node_base::handles::events::LeaderSink;
use parking_lot::Mutex;
use store::{Guard, View};
use supervisor::{Error, Next, Work};
use tokio::time::Instant;

use super::Handles;
use super::execute::{self, Executor, Failure};
use super::pacer::{Paced, Pacer};

/// Namespace of the controllers' ServiceAccounts.
const ACCOUNTS: &str = "kube-system";

/// Delay before replanning after a conflict, long enough for the conflicting write to become visible.
const CONFLICT_PAUSE: Duration = Duration::from_millis(10);

/// A reconciliation that takes longer than this involves many objects, and each change to them triggers another one.
const SLOW_THRESHOLD: Duration = Duration::from_millis(1);

/// After a slow reconciliation the key cools down for this many times as long, which batches the changes in between.
/// This keeps a Deployment of thousands of pods from occupying a core while they start.
const COOLDOWN_FACTOR: u32 = 10;

/// Upper bound of the extra cooldown proportional to a plan's execution time. Writes about many objects are sent to
/// every node.
const MAX_WRITE_COOLDOWN: Duration = Duration::from_millis(300);

/// Independent keys reconciled concurrently, so that their writes share disk syncs.
const WORKERS: usize = 8;

/// A plan, prepared for its execution.
struct Decision {
    actions: Vec<(Priority, Action)>,
    wake_in: Option<Duration>,
}

/// The actor that runs one controller.
pub(super) struct Runner {
    controller: &'static Controller,
    handles: Handles,
    cache: Arc<SnapshotCache>,
    /// Keys with a write whose outcome is unknown.
    unsettled: Mutex<BTreeSet<Key>>,
    /// The API error that rejected each key's last plan.
    rejections: Mutex<BTreeMap<Key, String>>,
    /// Keys whose last reconciliation was slow, with the end of their cooldown.
    cooldowns: Mutex<BTreeMap<Key, Instant>>,
    pacer: Mutex<Pacer>,
    /// Created on first use.
    events: OnceLock<Recorder>,
}

impl Runner {
    pub(super) fn new(controller: &'static Controller, handles: Handles, cache: Arc<SnapshotCache>) -> Self {
        Self {
            controller,
            handles,
            cache,
            unsettled: Mutex::default(),
            rejections: Mutex::default(),
            cooldowns: Mutex::default(),
            pacer: Mutex::default(),
            events: OnceLock::new(),
        }
    }

    /// Plans one key and executes the plan. Returns when the key should run again. It is postponed while it cools down
    /// after a slow run, and actions that can wait are left to a later run.
    async fn reconcile(&self, key: Key) -> Result<Next, Error> {
        let Some(term) = self.handles.store.leading() else {
            self.unsettled.lock().clear();
            self.rejections.lock().clear();
            self.cooldowns.lock().clear();
            *self.pacer.lock() = Pacer::default();
            return Ok(Next::Done);
        };
        if let Some(remaining) = self.cooldown(&key) {
            return Ok(Next::After(remaining));
        }

        let client = self.handles.api.client().ok_or("the API server is not running yet")?;

        // This must precede the view. Otherwise the plan could repeat a write that is still on its way.
        self.settle(&key, term).await?;

        // Writes return only after this node has applied them, so this view includes the writes of the last run.
        let view = self.handles.store.view().await?;
        let began = Instant::now();
        let Decision { actions, wake_in } = self.decide(view, &key);
        let Paced { actions, resume_at } = self.pacer.lock().pace(&key, actions, began);

        // The last rejection stays, because the next run has to report it instead.
        if actions.is_empty() && resume_at.is_some() {
            return Ok(next_run(wake_in, resume_at));
        }

        if !actions.is_empty() {
            let client = client.as_user(self.user(), MANAGER).fenced(term).without_replies();
            let Handles { api, volume_remover, .. } = &self.handles;
            let executor = Executor { api, volume_remover, client: &client, events: self.events() };
            if let Err(failure) = execute::all(executor, actions).await {
                return self.failed(key, failure);
            }
        }

        self.rejections.lock().remove(&key);
        self.extend_cooldown(&key, began.elapsed());

        Ok(next_run(wake_in, resume_at))
    }

    fn user(&self) -> User {
        User::service_account(ACCOUNTS, self.controller.account, "")
    }

    fn events(&self) -> &Recorder {
        let Handles { store, api, .. } = &self.handles;
        let sink = || LeaderSink { store: store.clone(), api: api.clone(), user: self.user(), manager: MANAGER };
        self.events.get_or_init(|| Recorder::counted(sink(), ""))
    }

    /// If the key has a write whose outcome is unknown, writes a barrier to the Raft log. Once that is applied, any
    /// earlier write of this node has been applied or never will be.
    async fn settle(&self, key: &Key, term: u64) -> Result<(), Error> {
        if self.unsettled.lock().contains(key) {
            self.handles.store.write(vec![Guard::Term(term)], Vec::new()).await?;
            self.unsettled.lock().remove(key);
        }
        Ok(())
    }

    /// Plans one key. If planning was slow, starts the key's cooldown.
    fn decide(&self, view: View, key: &Key) -> Decision {
        let rejection = self.rejections.lock().get(key).cloned();
        let began = Instant::now();
        let snapshot = Snapshot::new(view, &self.handles.snapshot_sources, &self.cache, rejection);
        let plan = (self.controller.reconcile)(&snapshot, key, snapshot.now());

        let took = began.elapsed();
        if took > SLOW_THRESHOLD {
            // The key of a deleted object never runs again, so nothing else would remove its entry.
            let mut cooldowns = self.cooldowns.lock();
            cooldowns.retain(|_, until| began.saturating_duration_since(*until) < MAX_WRITE_COOLDOWN);
            cooldowns.insert(key.clone(), began + took * (1 + COOLDOWN_FACTOR));
        }
        let time_until = |at| Duration::try_from(snapshot.now().duration_until(at)).unwrap_or_default();
        Decision {
            actions: plan.actions.into_iter().map(|action| (Priority::of(&snapshot, &action), action)).collect(),
            wake_in: plan.wake_at.map(time_until),
        }
    }

    /// Returns the remaining cooldown of a key, if any.
    fn cooldown(&self, key: &Key) -> Option<Duration> {
        let mut cooldowns = self.cooldowns.lock();
        let remaining = cooldowns.get(key)?.saturating_duration_since(Instant::now());
        if remaining.is_zero() {
            cooldowns.remove(key);
            return None;
        }
        Some(remaining)
    }

    /// If a key is cooling down, makes that last in proportion to its whole run, including the writes.
    fn extend_cooldown(&self, key: &Key, run_time: Duration) {
        if let Some(until) = self.cooldowns.lock().get_mut(key) {
            let remaining = (run_time * COOLDOWN_FACTOR).min(MAX_WRITE_COOLDOWN);
            *until = (*until).max(Instant::now() + remaining);
        }
    }

    /// Handles a failed plan. A conflict is replanned shortly. Any other failure is remembered for the next run, and
    /// returned.
    fn failed(&self, key: Key, failure: Failure) -> Result<Next, Error> {
        if failure.is_conflict() {
            return Ok(Next::After(CONFLICT_PAUSE));
        }

        if let Some(why) = failure.rejection() {
            self.rejections.lock().insert(key.clone(), why);
        }
        if failure.is_unknown() {
            self.unsettled.lock().insert(key);
        }
        Err(failure.into())
    }
}

/// Returns the earlier of the plan's timer and the time at which its remaining actions are due.
fn next_run(wake_in: Option<Duration>, resume_at: Option<Instant>) -> Next {
    let resume_in = resume_at.map(|at| at.saturating_duration_since(Instant::now()));
    wake_in.into_iter().chain(resume_in).min().map_or(Next::Done, Next::After)
}

impl Work for Runner {
    type Key = Key;

    fn run(&self, key: Key) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.reconcile(key))
    }

    fn group(key: &Key) -> u64 {
        BuildHasherDefault::<DefaultHasher>::default().hash_one(&key.namespace)
    }

    fn workers(&self) -> usize {
        if self.controller.has_independent_keys() { WORKERS } else { 1 }
    }

    fn runtime(&self) -> Option<tokio::runtime::Handle> {
        self.handles.store.leading().map(|_| node_base::handles::threads::bulk())
    }
}
