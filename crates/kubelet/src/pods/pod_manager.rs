//! The pod manager: the pods bound to this node in the API, together with the static pods.
//!
//! A static pod runs independently of the API. Its mirror pod only shows its status, and the two are presented here as
//! one pod.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::meta;
use api_client::{Informer, Key};
use api_json::Value;
use kubelet_core::model::Pod;
use kubelet_core::node::{is_mirror, is_mirror_of};
use parking_lot::Mutex;
use tokio::sync::watch;

/// Maximum number of cached parsed pods. The cache is cleared when it is full. This is far more than a node runs.
const READ_MAX: usize = 1024;

/// Static pods, by namespace and name.
pub type StaticPods = BTreeMap<Key, Arc<Value>>;

/// An object and its parsed form.
type ParsedPod = (Arc<Value>, Arc<Pod>);

/// The pods of this node.
#[derive(Debug)]
pub struct PodManager {
    bound: Informer,
    static_pods: watch::Sender<Arc<StaticPods>>,
    /// The last parsed version of each pod by UID, so that syncs and periodic scans do not parse them again.
    read: Mutex<BTreeMap<String, ParsedPod>>,
}

/// A stream of the keys of changed pods.
#[derive(Debug)]
pub struct Changes {
    bound: api_client::Changes,
    own: watch::Receiver<Arc<StaticPods>>,
    known: BTreeSet<Key>,
}

impl Changes {
    /// Waits for a change and returns the keys that changed since the last call.
    pub async fn next(&mut self) -> BTreeSet<Key> {
        tokio::select! {
            keys = self.bound.next() => keys,
            Ok(()) = self.own.changed() => {
                let now: BTreeSet<Key> = self.own.borrow_and_update().keys().cloned().collect();
                let before = std::mem::replace(&mut self.known, now.clone());
                before.into_iter().chain(now).collect()
            }
        }
    }
}

impl PodManager {
    /// Creates the manager with no static pods.
    pub fn new(bound: Informer) -> Self {
        Self { bound, static_pods: watch::Sender::default(), read: Mutex::default() }
    }

    /// Returns the informer for the pods bound to this node, including mirror pods.
    pub fn bound(&self) -> &Informer {
        &self.bound
    }

    /// Returns the static pods.
    pub fn static_pods(&self) -> Arc<StaticPods> {
        self.static_pods.borrow().clone()
    }

    /// Replaces the static pods.
    pub fn set_static_pods(&self, own: StaticPods) {
        self.static_pods.send_if_modified(|known| {
            let changed = **known != own;
            *known = Arc::new(own);
            changed
        });
    }

    /// Returns a pod by namespace and name.
    pub fn get(&self, namespace: &str, name: &str) -> Option<Arc<Value>> {
        let own = self.static_pods().get(&(namespace.to_owned(), name.to_owned())).cloned();
        match (own, self.bound.get(namespace, name)) {
            (Some(own), mirror) => Some(with_mirror_status(own, mirror.as_deref())),
            (None, bound) => bound.filter(|pod| !is_mirror(pod)),
        }
    }

    /// Returns a pod by UID. It scans all pods only if this one is new or deleted.
    pub fn by_uid(&self, uid: &str) -> Option<Arc<Value>> {
        let is = |pod: &Value| meta::uid(pod) == uid;
        let parsed = self.read.lock().get(uid).map(|(_, pod)| pod.clone());
        let named = parsed.and_then(|pod| self.get(&pod.metadata.namespace, &pod.metadata.name));
        named.filter(|pod| is(pod)).or_else(|| self.find(is))
    }

    fn find(&self, is: impl Fn(&Value) -> bool) -> Option<Arc<Value>> {
        let own = self.static_pods().values().find(|pod| is(pod)).cloned();
        let own = own.and_then(|pod| self.get(meta::namespace(&pod), meta::name(&pod)));
        own.or_else(|| self.bound.find(|pod| is(pod) && !is_mirror(pod)))
    }

    /// Returns all pods.
    pub fn list(&self) -> Vec<Arc<Value>> {
        let own = self.static_pods();
        let mut all = self.bound.list();
        all.retain(|pod| !is_mirror(pod));
        all.extend(own.keys().filter_map(|(namespace, name)| self.get(namespace, name)));
        all
    }

    /// Parses a pod object, using the cache.
    ///
    /// # Errors
    /// Fails if the object is not a valid Pod.
    pub fn read(&self, object: &Arc<Value>) -> Result<Arc<Pod>, serde_json::Error> {
        let uid = meta::uid(object);
        if let Some((_, pod)) = self.read.lock().get(uid).filter(|(of, _)| Arc::ptr_eq(of, object)) {
            return Ok(pod.clone());
        }
        let pod = Arc::new(Pod::read(object)?);
        let known = &mut *self.read.lock();
        if known.len() >= READ_MAX {
            known.clear();
        }
        known.insert(uid.to_owned(), (object.clone(), pod.clone()));
        Ok(pod)
    }

    /// Drops the parsed form of a deleted pod.
    pub fn forget(&self, uid: &str) {
        self.read.lock().remove(uid);
    }

    /// Returns whether the informer has synced, so that a missing pod is really deleted.
    pub fn synced(&self) -> bool {
        self.bound.synced()
    }

    /// Waits until [`PodManager::synced`] is true.
    pub async fn wait_synced(&self) {
        self.bound.wait_synced().await;
    }

    /// Subscribes to changes, starting with the keys of all existing pods.
    pub fn changes(&self) -> Changes {
        let mut own = self.static_pods.subscribe();
        own.mark_changed();
        Changes { bound: self.bound.changes(), own, known: BTreeSet::new() }
    }

    /// Returns the UID and resource version of the API object that holds a pod's status. A static pod has none until
    /// its mirror pod exists.
    pub fn api_identity(&self, pod: &Value) -> Option<(String, String)> {
        let (namespace, name) = (meta::namespace(pod), meta::name(pod));
        let identity = |object: &Value| (meta::uid(object).to_owned(), meta::resource_version(object).to_owned());
        match self.static_pods().get(&(namespace.to_owned(), name.to_owned())) {
            Some(own) if meta::uid(own) == meta::uid(pod) => self
                .bound
                .get(namespace, name)
                .filter(|mirror| is_mirror_of(mirror, own))
                .map(|mirror| identity(&mirror)),
            _ => Some(identity(pod)),
        }
    }

    /// Converts the response to a status update into a pod of this node, mapping a mirror pod to its static pod.
    pub fn resolve_mirror(&self, response: Value) -> Option<Arc<Value>> {
        if !is_mirror(&response) {
            return Some(Arc::new(response));
        }
        let own =
            self.static_pods().get(&(meta::namespace(&response).to_owned(), meta::name(&response).to_owned())).cloned();
        own.map(|own| with_mirror_status(own, Some(&response)))
    }
}

/// Returns a static pod with its mirror pod's status.
fn with_mirror_status(own: Arc<Value>, mirror: Option<&Value>) -> Arc<Value> {
    let Some(mirror) = mirror.filter(|mirror| is_mirror_of(mirror, &own)) else { return own };
    let mut pod = (*own).clone();
    for field in ["resourceVersion", "creationTimestamp"] {
        pod["metadata"][field] = mirror["metadata"][field].clone();
    }
    pod["status"] = mirror["status"].clone();
    Arc::new(pod)
}
