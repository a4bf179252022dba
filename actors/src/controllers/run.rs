//! Runs one controller over its keys: settles what is unknown, reads, decides, acts. Main type: [`Runner`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use apiserver::Client;
use auth::User;
use controllers::{Controller, Key, MANAGER, Plan};
use futures::future::BoxFuture;
use jiff::Timestamp;
use parking_lot::Mutex;
use store::{Guard, View};
use tokio::time::Instant;

use super::execute::{self, Executor, Failure};
use super::snapshot::{Decoded, Snapshot};
use crate::context::Context;
use crate::context::events::Leader;
use node_api::events::Recorder;
use supervisor::{Error, Next, Work};

/// Namespace of the controllers' ServiceAccounts.
const ACCOUNTS: &str = "kube-system";

/// Wait before a plan is made anew because what it saw has changed: long enough for the change to be seen.
const CONFLICT_PAUSE: Duration = Duration::from_millis(10);

/// A decision that takes longer is about many objects, each of whose changes asks for another one.
const LONG: Duration = Duration::from_millis(1);

/// After a long one the key rests for so many times as long, and the changes of that time are decided on together: a Deployment of some
/// thousand pods does not keep a core busy while they start.
const REST: u32 = 10;

/// It also rests for so many times as long as carrying it out took, up to this: what is written of many objects is told to every node.
const REST_AFTER_WRITES: Duration = Duration::from_millis(300);

/// Independent keys that are worked on at a time: their writes share the disks' syncs.
const WORKERS: usize = 8;

/// See the file's head.
pub(super) struct Runner {
    controller: &'static Controller,
    context: Arc<Context>,
    objects: Arc<Decoded>,
    /// Keys with a write whose outcome is unknown.
    unsettled: Mutex<BTreeSet<Key>>,
    /// Why the last plan of a key was not carried out, in the API's words.
    refused: Mutex<BTreeMap<Key, String>>,
    /// Keys whose last decision took long, and until when they rest.
    resting: Mutex<BTreeMap<Key, Instant>>,
    /// Begun with the first run.
    events: OnceLock<Recorder>,
}

impl Runner {
    pub(super) fn new(controller: &'static Controller, context: Arc<Context>, objects: Arc<Decoded>) -> Self {
        Self {
            controller,
            context,
            objects,
            unsettled: Mutex::default(),
            refused: Mutex::default(),
            resting: Mutex::default(),
            events: OnceLock::new(),
        }
    }

    async fn reconcile(&self, key: Key) -> Result<Next, Error> {
        let Some(term) = self.context.leading() else {
            self.unsettled.lock().clear();
            self.refused.lock().clear();
            self.resting.lock().clear();
            return Ok(Next::Done);
        };
        if let Some(rest) = self.rest(&key) {
            return Ok(Next::After(rest));
        }
        let client = self.client(term)?;
        self.settle(&key, term).await?;
        // Writes return only once this node has applied them, so any view from now on holds those of the last run.
        let view = self.context.view().await?;
        let (now, began) = (clock::now(), Instant::now());
        let Plan { actions, wake_at } = self.decide(view, &key, now);
        let executor = Executor { context: &self.context, client: &client, events: self.events() };
        if let Err(failure) = execute::all(executor, actions).await {
            return self.failed(key, failure);
        }
        self.refused.lock().remove(&key);
        if let Some(until) = self.resting.lock().get_mut(&key) {
            let rest = (began.elapsed() * REST).min(REST_AFTER_WRITES);
            *until = (*until).max(Instant::now() + rest);
        }
        Ok(wake_at.map_or(Next::Done, |at| Next::After(Duration::try_from(at.duration_since(now)).unwrap_or_default())))
    }

    fn client(&self, term: u64) -> Result<Client, Error> {
        let serving = self.context.api.borrow().clone().ok_or("the API server does not run yet")?;
        Ok(serving.server.client().of(self.user(), MANAGER).fenced(term))
    }

    fn user(&self) -> User {
        User::service_account(ACCOUNTS, self.controller.account, "")
    }

    fn events(&self) -> &Recorder {
        let sink = || Leader { context: self.context.clone(), user: self.user(), manager: MANAGER };
        self.events.get_or_init(|| Recorder::counted(sink(), ""))
    }

    /// A barrier through the log: once it is applied, an earlier write of ours is too, or never will be.
    async fn settle(&self, key: &Key, term: u64) -> Result<(), Error> {
        if self.unsettled.lock().contains(key) {
            self.context.write(vec![Guard::Term(term)], Vec::new()).await?;
            self.unsettled.lock().remove(key);
        }
        Ok(())
    }

    fn decide(&self, view: View, key: &Key, now: Timestamp) -> Plan {
        let refused = self.refused.lock().get(key).cloned();
        let began = Instant::now();
        let snapshot = Snapshot::new(view, &self.context, &self.objects, refused);
        let plan = (self.controller.reconcile)(&snapshot, key, now);
        let took = began.elapsed();
        if took > LONG {
            self.resting.lock().insert(key.clone(), began + took * (1 + REST));
        }
        plan
    }

    /// How long this key has to wait for its turn, if it has.
    fn rest(&self, key: &Key) -> Option<Duration> {
        let mut resting = self.resting.lock();
        let rest = resting.get(key)?.checked_duration_since(Instant::now()).filter(|rest| !rest.is_zero());
        if rest.is_none() {
            resting.remove(key);
        }
        rest
    }

    fn failed(&self, key: Key, failure: Failure) -> Result<Next, Error> {
        if failure.is_conflict() {
            return Ok(Next::After(CONFLICT_PAUSE));
        }
        if let Some(why) = failure.refused() {
            self.refused.lock().insert(key.clone(), why);
        }
        if failure.is_unknown() {
            self.unsettled.lock().insert(key);
        }
        Err(failure.into())
    }
}

impl Work for Runner {
    type Key = Key;

    fn run(&self, key: Key) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.reconcile(key))
    }

    fn workers(&self) -> usize {
        if self.controller.has_independent_keys() { WORKERS } else { 1 }
    }

    fn runtime(&self) -> Option<tokio::runtime::Handle> {
        self.context.leading().map(|_| crate::context::threads::bulk())
    }
}
