//! The pod manager: the pods bound to this node in the API, together with the static pods.
//!
//! A static pod runs independently of the API. Its mirror pod only shows its status, and the two are presented here as
//! one pod.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use api::kinds::pod::is_terminal;
use api::meta;
use api_client::{Informer, Key};
use api_json::Value;
use api_views::Pod;
use kubelet_core::node::{is_mirror, is_mirror_of};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::Uid;
use crate::pods::pod_store::PodStore;

/// Maximum number of pods in the index by UID, which is cleared when it is full. This is far more than a node runs.
const INDEXED_MAX: usize = 1024;

/// Static pods, by namespace and name.
pub type StaticPods = BTreeMap<Key, Arc<Value>>;

/// Identifies one version of an API object.
#[derive(Debug)]
pub(crate) struct ObjectVersion {
    pub(crate) uid: String,
    pub(crate) resource_version: String,
}

impl ObjectVersion {
    fn of(pod: &Pod) -> Self {
        Self { uid: pod.metadata().uid().to_owned(), resource_version: pod.metadata().resource_version().to_owned() }
    }
}

/// The pods of this node.
#[derive(Debug)]
pub struct PodManager {
    bound: Informer,
    static_pods: watch::Sender<Arc<StaticPods>>,
    /// The namespace and name of each pod that was looked up by UID, so that a sync does not scan all pods.
    keys: Mutex<BTreeMap<Uid, Key>>,
    /// Stands in for the informer until that has synced.
    last_known: Arc<PodStore>,
    /// Set when the node is leaving the cluster. All of its pods then count as deleted.
    leaving: AtomicBool,
}

/// A stream of the keys of changed pods.
#[derive(Debug)]
pub struct Changes {
    bound: api_client::Changes,
    static_pods: watch::Receiver<Arc<StaticPods>>,
    static_keys: BTreeSet<Key>,
}

impl Changes {
    /// Waits for a change and returns the keys that changed since the last call.
    pub async fn next(&mut self) -> BTreeSet<Key> {
        tokio::select! {
            keys = self.bound.next() => keys,
            Ok(()) = self.static_pods.changed() => {
                let current: BTreeSet<Key> = self.static_pods.borrow_and_update().keys().cloned().collect();
                let previous = std::mem::replace(&mut self.static_keys, current.clone());
                previous.into_iter().chain(current).collect()
            }
        }
    }
}

impl PodManager {
    /// Creates the manager with no static pods.
    pub fn new(bound: Informer, last_known: Arc<PodStore>) -> Self {
        Self {
            bound,
            static_pods: watch::Sender::default(),
            keys: Mutex::default(),
            last_known,
            leaving: AtomicBool::new(false),
        }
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
    pub fn set_static_pods(&self, static_pods: StaticPods) {
        self.static_pods.send_if_modified(|current| {
            let changed = **current != static_pods;
            *current = Arc::new(static_pods);
            changed
        });
    }

    /// Returns a pod by namespace and name.
    pub fn get(&self, namespace: &str, name: &str) -> Option<Arc<Value>> {
        let static_pod = self.static_pods().get(&(namespace.to_owned(), name.to_owned())).cloned();
        let bound = self.bound.get(namespace, name);

        match static_pod {
            Some(static_pod) => Some(with_mirror_status(static_pod, bound.as_deref().map(Pod::of))),
            None => bound.filter(|pod| !is_mirror(Pod::of(pod))),
        }
    }

    /// Returns a pod by UID. It scans all pods only if this one is new or deleted.
    pub fn by_uid(&self, uid: &str) -> Option<Arc<Value>> {
        let key = self.keys.lock().get(uid).cloned();
        if let Some((namespace, name)) = key
            && let Some(pod) = self.get(&namespace, &name)
            && meta::uid(&pod) == uid
        {
            return Some(pod);
        }

        let pod = self.scan_for(uid)?;
        self.index(Pod::of(&pod));
        Some(pod)
    }

    /// Remembers a pod's namespace and name by its UID, so that the next lookup needs no scan.
    fn index(&self, pod: &Pod) {
        let metadata = pod.metadata();

        let mut keys = self.keys.lock();
        if keys.len() >= INDEXED_MAX {
            keys.clear();
        }
        keys.insert(metadata.uid().to_owned(), (metadata.namespace().to_owned(), metadata.name().to_owned()));
    }

    /// Searches the static pods and then the bound pods for a UID. Mirror pods never match.
    fn scan_for(&self, uid: &str) -> Option<Arc<Value>> {
        for ((namespace, name), pod) in self.static_pods().iter() {
            if meta::uid(pod) == uid {
                return self.get(namespace, name);
            }
        }

        self.bound.find(|pod| meta::uid(pod) == uid && !is_mirror(Pod::of(pod)))
    }

    /// Returns a pod that this node should have: from the API, or from the checkpoint until the pod list has synced.
    pub fn desired(&self, uid: &str) -> Option<Arc<Value>> {
        if self.is_leaving() {
            return None;
        }

        match self.by_uid(uid) {
            Some(pod) => Some(pod),
            None if self.synced() => None,
            None => self.last_known.get(uid),
        }
    }

    /// Returns all pods.
    pub fn list(&self) -> Vec<Arc<Value>> {
        let static_pods = self.static_pods();

        let mut pods = self.bound.list();
        pods.retain(|pod| !is_mirror(Pod::of(pod)));
        pods.extend(static_pods.keys().filter_map(|(namespace, name)| self.get(namespace, name)));
        pods
    }

    pub(crate) fn uids(&self) -> BTreeSet<Uid> {
        self.list().iter().map(|pod| meta::uid(pod).to_owned()).collect()
    }

    /// Returns the pods that are not in a terminal phase, including checkpointed ones until the pod list has synced.
    pub fn running(&self) -> Vec<Pod> {
        let checkpointed = if self.synced() { Vec::new() } else { self.last_known.pods() };

        let mut pods = self.list();
        pods.extend(checkpointed.into_iter().filter(|pod| self.by_uid(meta::uid(pod)).is_none()));
        pods.into_iter().filter(|pod| !is_terminal(pod)).map(Pod::from).collect()
    }

    /// Returns the UIDs of the pods that are in a terminal phase.
    pub(crate) fn finished_uids(&self) -> BTreeSet<Uid> {
        self.list().iter().filter(|pod| is_terminal(pod)).map(|pod| meta::uid(pod).to_owned()).collect()
    }

    pub(crate) fn running_uids(&self) -> BTreeSet<Uid> {
        self.running().iter().map(|pod| pod.metadata().uid().to_owned()).collect()
    }

    /// Removes a deleted pod from the index by UID.
    pub fn forget(&self, uid: &str) {
        self.keys.lock().remove(uid);
    }

    /// Returns whether there is a pod list, from the API or from the checkpoint.
    pub(crate) fn is_loaded(&self) -> bool {
        self.synced() || self.last_known.is_loaded()
    }

    /// Returns whether a pod that is not [desired](Self::desired) is really deleted.
    pub(crate) fn is_authoritative(&self) -> bool {
        self.synced() || self.is_leaving()
    }

    /// Makes all pods count as deleted, because the node is leaving the cluster.
    pub(crate) fn set_leaving(&self) {
        self.leaving.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.leaving.load(Ordering::Relaxed)
    }

    /// Returns whether the informer has synced.
    pub fn synced(&self) -> bool {
        self.bound.synced()
    }

    /// Waits until [`PodManager::synced`] is true.
    pub async fn wait_synced(&self) {
        self.bound.wait_synced().await;
    }

    /// Subscribes to changes, starting with the keys of all existing pods.
    pub fn changes(&self) -> Changes {
        let mut static_pods = self.static_pods.subscribe();
        static_pods.mark_changed();
        Changes { bound: self.bound.changes(), static_pods, static_keys: BTreeSet::new() }
    }

    /// Returns the UID and resource version of the API object that holds a pod's status. A static pod has none until
    /// its mirror pod exists.
    pub(crate) fn api_identity(&self, pod: &Pod) -> Option<ObjectVersion> {
        let metadata = pod.metadata();
        let static_pods = self.static_pods();
        let static_pod = static_pods.get(&key_of(pod)).filter(|static_pod| meta::uid(static_pod) == metadata.uid());
        let Some(static_pod) = static_pod else { return Some(ObjectVersion::of(pod)) };

        let bound = self.bound.get(metadata.namespace(), metadata.name())?;
        let mirror = Pod::of(&bound);
        if !is_mirror_of(mirror, Pod::of(static_pod)) {
            return None;
        }
        Some(ObjectVersion::of(mirror))
    }

    /// Converts the response to a status update into a pod of this node, mapping a mirror pod to its static pod.
    pub fn resolve_mirror(&self, response: Pod) -> Option<Arc<Value>> {
        if !is_mirror(&response) {
            return Some(Arc::new(response.into()));
        }

        let static_pod = self.static_pods().get(&key_of(&response))?.clone();
        Some(with_mirror_status(static_pod, Some(&response)))
    }
}

/// Returns a pod's namespace and name.
pub(crate) fn key_of(pod: &Pod) -> Key {
    (pod.metadata().namespace().to_owned(), pod.metadata().name().to_owned())
}

/// Returns a static pod with its mirror pod's status.
fn with_mirror_status(static_pod: Arc<Value>, mirror: Option<&Pod>) -> Arc<Value> {
    let Some(mirror) = mirror.filter(|mirror| is_mirror_of(mirror, Pod::of(&static_pod))) else { return static_pod };

    let mut pod = Pod::from(static_pod);
    pod.metadata_mut().set_resource_version(mirror.metadata().resource_version_opt());
    pod.metadata_mut().set_creation_timestamp(mirror.metadata().creation_timestamp_opt());
    pod.set_status(mirror.status());
    Arc::new(pod.into())
}
