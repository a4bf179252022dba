//! An informer: an in-memory copy of a collection that is kept in sync with the cluster.
//!
//! It starts with a streaming list. When a watch ends, the next one resumes from the last seen revision, or relists if
//! that revision has expired. Readers never wait. While no voter responds, they see the last known state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use api::kinds::Kind;
use api_json::Value;
use futures::StreamExt;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tracing::{debug, warn};

use super::client::Api;
use super::object::Object;
use super::wire::WatchEvent;

/// Delay after a failed watch. It doubles up to [`MAX_BACKOFF`], with jitter.
const INITIAL_BACKOFF: Duration = Duration::from_millis(50);

/// Maximum delay after a failed watch, which bounds how late this node notices that the cluster is back.
const MAX_BACKOFF: Duration = Duration::from_secs(2);

/// Number of consecutive 403s after which a warning is logged. That many cannot be a brief authorizer lag.
const WARN_AFTER_DENIALS: u32 = 8;

/// The namespace (empty if cluster-scoped) and name.
pub type Key = (String, String);

/// An in-memory copy of a collection. Clones share it, and dropping the last one stops the watch.
#[derive(Clone)]
pub struct Informer {
    shared: Arc<Shared>,
    _task: Arc<AbortOnDrop>,
}

impl std::fmt::Debug for Informer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Informer").field("objects", &self.shared.objects.read().len()).finish_non_exhaustive()
    }
}

struct AbortOnDrop(JoinHandle<()>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

struct Shared {
    objects: RwLock<BTreeMap<Key, Object>>,
    /// Whether the initial list has completed.
    synced: watch::Sender<bool>,
    subscribers: Mutex<Vec<Weak<Subscriber>>>,
}

#[derive(Default)]
struct Subscriber {
    keys: Mutex<BTreeSet<Key>>,
    woken: Notify,
}

/// The keys of changed objects. Each key is queued once, so the queue is bounded by the number of objects.
pub struct Changes(Arc<Subscriber>);

impl std::fmt::Debug for Changes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Changes")
    }
}

impl Changes {
    /// Waits for a change, then returns the keys that changed since the last call.
    pub async fn next(&mut self) -> BTreeSet<Key> {
        self.wait().await;
        self.take()
    }

    /// Waits until there are changed keys, without taking them.
    pub async fn wait(&self) {
        while self.0.keys.lock().is_empty() {
            self.0.woken.notified().await;
        }
    }

    /// Takes the keys that changed since the last call, without waiting.
    pub fn take(&mut self) -> BTreeSet<Key> {
        std::mem::take(&mut *self.0.keys.lock())
    }
}

impl Informer {
    /// Starts watching a collection. `parameters` are query parameters such as `fieldSelector` and `labelSelector`.
    pub fn start(api: Api, kind: &Kind, namespace: &str, parameters: &[(&str, &str)]) -> Self {
        Self::start_from(api, kind, namespace, parameters, None)
    }

    /// Like [`Self::start`], but the initial state is at least as new as revision `seen`.
    pub fn start_from(api: Api, kind: &Kind, namespace: &str, parameters: &[(&str, &str)], seen: Option<u64>) -> Self {
        let shared = Arc::new(Shared {
            objects: RwLock::default(),
            synced: watch::Sender::new(false),
            subscribers: Mutex::default(),
        });

        let parameters = parameters.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let reflector = Reflector {
            api,
            kind: kind.clone(),
            namespace: namespace.to_owned(),
            parameters,
            shared: shared.clone(),
            seen,
            denials: 0,
        };
        Self { shared, _task: Arc::new(AbortOnDrop(tokio::spawn(reflector.run()))) }
    }

    /// Returns the cached object.
    pub fn get(&self, namespace: &str, name: &str) -> Option<Arc<Value>> {
        self.with_object(&(namespace.to_owned(), name.to_owned()), |object| object.value().clone())
    }

    /// Calls `read` on the cached object while holding the read lock.
    pub fn with_object<T>(&self, key: &Key, read: impl FnOnce(&Object) -> T) -> Option<T> {
        self.shared.objects.read().get(key).map(read)
    }

    /// Returns the first cached object that matches the predicate.
    pub fn find(&self, predicate: impl Fn(&Value) -> bool) -> Option<Arc<Value>> {
        self.shared.objects.read().values().map(Object::value).find(|object| predicate(object)).cloned()
    }

    /// Returns the cached objects in a namespace.
    pub fn within(&self, namespace: &str) -> Vec<Arc<Value>> {
        let objects = self.shared.objects.read();
        let from = objects.range((namespace.to_owned(), String::new())..);
        from.take_while(|((key_namespace, _), _)| key_namespace == namespace)
            .map(|(_, object)| object.value().clone())
            .collect()
    }

    /// Returns all cached objects.
    pub fn list(&self) -> Vec<Arc<Value>> {
        self.shared.objects.read().values().map(Object::value).cloned().collect()
    }

    /// Returns whether the initial list has completed. Until then, a missing object may still exist.
    pub fn synced(&self) -> bool {
        *self.shared.synced.borrow()
    }

    /// Waits until [`Informer::synced`] is true.
    pub async fn wait_synced(&self) {
        // The sender lives as long as `self`.
        let _ = self.shared.synced.subscribe().wait_for(|synced| *synced).await;
    }

    /// Subscribes to changed keys, starting with all existing ones.
    pub fn changes(&self) -> Changes {
        let subscriber = Arc::new(Subscriber::default());
        // Register before reading the keys, so that no change is missed.
        self.shared.subscribers.lock().push(Arc::downgrade(&subscriber));

        let keys: Vec<Key> = self.shared.objects.read().keys().cloned().collect();
        subscriber.keys.lock().extend(keys);
        subscriber.woken.notify_one();
        Changes(subscriber)
    }
}

impl Shared {
    fn notify(&self, keys: &BTreeSet<Key>) {
        self.subscribers.lock().retain(|subscriber| {
            let Some(subscriber) = subscriber.upgrade() else { return false };
            subscriber.keys.lock().extend(keys.iter().cloned());
            subscriber.woken.notify_one();
            true
        });
    }
}

/// The task that lists and watches the collection.
struct Reflector {
    api: Api,
    kind: Kind,
    namespace: String,
    parameters: Vec<(String, String)>,
    shared: Arc<Shared>,
    /// The latest revision up to which the cache is complete.
    seen: Option<u64>,
    /// The number of consecutive 403s.
    denials: u32,
}

impl Reflector {
    async fn run(mut self) {
        let mut backoff = INITIAL_BACKOFF;
        // List at the start, and again whenever the watch has fallen too far behind.
        let mut relist = true;
        loop {
            let outcome = self.watch_once(relist).await;
            if outcome.was_synced {
                backoff = INITIAL_BACKOFF;
            }
            relist = outcome.relist;

            tokio::time::sleep(backoff.mul_f64(0.5 + rand::random::<f64>() / 2.0)).await;
            backoff = (backoff * 2).min(MAX_BACKOFF);
        }
    }

    /// Runs one watch until it ends or fails. With `relist`, the watch starts by sending all existing objects.
    async fn watch_once(&mut self, relist: bool) -> WatchOutcome {
        let parameters = self.parameters(relist);
        let parameters: Vec<(&str, &str)> = parameters.iter().map(|(k, v)| (k.as_str(), v.as_str())).collect();
        let mut feed = match self.api.watch(&self.kind, &self.namespace, &parameters).await {
            Ok(feed) => feed,
            Err(error) => return self.failed(&error, relist, false),
        };

        // This is `Some` until the initial list is complete.
        let mut listed_keys = relist.then(BTreeSet::new);
        while let Some(events) = feed.next().await {
            if let Some(error) = self.apply(events, &mut listed_keys) {
                return self.failed(&error, listed_keys.is_some(), listed_keys.is_none());
            }
        }

        WatchOutcome { relist: listed_keys.is_some(), was_synced: listed_keys.is_none() }
    }

    /// Logs a failed watch, and returns its outcome. A 410 means that the revision has expired, which forces a relist.
    fn failed(&mut self, error: &api_common::ApiError, relist: bool, was_synced: bool) -> WatchOutcome {
        self.denials = if error.code() == 403 { self.denials.saturating_add(1) } else { 0 };
        match self.denials {
            // Before that, the authorizers may not have seen this node's permission yet.
            WARN_AFTER_DENIALS => warn!(resource = self.kind.plural(), %error, "watch is repeatedly forbidden"),
            _ => debug!(resource = self.kind.plural(), %error, "watch failed; retrying"),
        }
        WatchOutcome { relist: relist || error.code() == 410, was_synced }
    }

    fn parameters(&self, relist: bool) -> Vec<(String, String)> {
        let mut parameters = self.parameters.clone();
        let mut add = |name: &str, value: String| parameters.push((name.to_owned(), value));
        add("allowWatchBookmarks", "true".into());

        // Zero means whatever the voter has, even without a quorum. Never go below the last seen revision, or a lagging
        // voter could bring back deleted objects.
        add("resourceVersion", self.seen.unwrap_or(0).to_string());
        if relist {
            add("sendInitialEvents", "true".into());
            add("resourceVersionMatch", "NotOlderThan".into());
        }
        parameters
    }

    /// Applies events to the cache. `present` collects the keys seen during the initial list. Returns the error that
    /// ends the watch, if any.
    fn apply(&mut self, events: Vec<WatchEvent>, present: &mut Option<BTreeSet<Key>>) -> Option<api_common::ApiError> {
        let mut changed = BTreeSet::new();
        let mut failed = None;
        for event in events {
            match event {
                WatchEvent::Put(object) => {
                    let key = self.observe(&object);
                    if let Some(present) = present {
                        present.insert(key.clone());
                    }
                    self.put(key, object, &mut changed);
                }
                WatchEvent::Deleted(object) => {
                    let key = self.observe(&object);
                    if self.shared.objects.write().remove(&key).is_some() {
                        changed.insert(key);
                    }
                }
                WatchEvent::Bookmark { revision, initial } => {
                    if initial && let Some(present) = present.take() {
                        self.prune(&present, &mut changed);
                    }
                    if present.is_none() {
                        self.seen = Some(self.seen.unwrap_or(0).max(revision));
                        self.shared.synced.send_if_modified(|synced| !std::mem::replace(synced, true));
                    }
                }
                WatchEvent::Failed(error) => failed = Some(error),
            }
        }

        if !changed.is_empty() {
            self.shared.notify(&changed);
        }
        failed
    }

    /// Returns an object's key and advances the last seen revision, except during the initial list, which is in key
    /// order.
    fn observe(&mut self, object: &Object) -> Key {
        let (key, revision) = object.identity();
        if let (Some(seen), Some(revision)) = (self.seen, revision)
            && *self.shared.synced.borrow()
        {
            self.seen = Some(seen.max(revision));
        }
        key
    }

    fn put(&self, key: Key, object: Object, changed: &mut BTreeSet<Key>) {
        let mut objects = self.shared.objects.write();
        match objects.get_mut(&key) {
            Some(known) if *known == object => return,
            Some(known) => *known = object,
            None => drop(objects.insert(key.clone(), object)),
        }
        changed.insert(key);
    }

    /// Removes the objects that were not in the list.
    fn prune(&self, present: &BTreeSet<Key>, changed: &mut BTreeSet<Key>) {
        self.shared.objects.write().retain(|key, _| {
            let stays = present.contains(key);
            if !stays {
                changed.insert(key.clone());
            }
            stays
        });
    }
}

/// The outcome of one watch.
struct WatchOutcome {
    /// The next watch must relist.
    relist: bool,
    /// The watch had delivered the complete state.
    was_synced: bool,
}
