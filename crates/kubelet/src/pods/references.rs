//! A watch-based cache of the objects that this node's pods reference: ConfigMaps, Secrets, claims, PersistentVolumes,
//! RuntimeClasses, ClusterTrustBundles and Services. Each object is watched while a pod uses it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::kinds::Kind;
use api::kinds::cluster_trust_bundle::CLUSTER_TRUST_BUNDLE;
use api::kinds::config_map::CONFIG_MAP;
use api::kinds::persistent_volume::PERSISTENT_VOLUME;
use api::kinds::persistent_volume_claim::PERSISTENT_VOLUME_CLAIM;
use api::kinds::runtime_class::RUNTIME_CLASS;
use api::kinds::secret::SECRET;
use api::meta;
use api_client::{Api, Informer};
use api_json::{Value, json};
use api_views::{PersistentVolumeClaim, Pod};
use kubelet_core::observed::{Reference, References};
use kubelet_core::volume::{self, trust_bundle};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::AbortHandle;

use crate::Uid;
use crate::pods::pod_queue::PodQueue;
use crate::pods::pod_store::PodStore;

/// The Service of the API server, which every pod gets in its environment.
const API_SERVICE_NAMESPACE: &str = "default";
const API_SERVICE_NAME: &str = "kubernetes";

/// The kind under which the checkpoint records that it has all ClusterTrustBundles of a pod. The name is the pod's UID.
const TRUST_BUNDLES_LISTED: &str = "ListedClusterTrustBundles";

/// Identifies the watch of one object, or of all ClusterTrustBundles.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct WatchKey {
    resource: &'static str,
    namespace: String,
    name: String,
    /// Set if the watch is for one pod alone.
    pod: Option<Uid>,
}

impl WatchKey {
    /// Claims and volumes are watched per pod, because a name may refer to a different claim by the time the next pod
    /// arrives.
    fn new(kind: &'static Kind, namespace: &str, name: &str, uid: &str) -> Self {
        let is_per_pod = [PERSISTENT_VOLUME_CLAIM.plural(), PERSISTENT_VOLUME.plural()].contains(&kind.plural());
        let pod = is_per_pod.then(|| uid.to_owned());

        Self { resource: kind.plural(), namespace: namespace.to_owned(), name: name.to_owned(), pod }
    }

    /// All pods share one watch of all ClusterTrustBundles, because a pod can select hundreds.
    fn trust_bundles() -> Self {
        Self::new(&CLUSTER_TRUST_BUNDLE, "", "", "")
    }
}

/// The watch of one object.
struct ObjectWatch {
    informer: Informer,
    users: Arc<Mutex<BTreeSet<Uid>>>,
    task: AbortHandle,
}

impl Drop for ObjectWatch {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Caches the objects that pods reference.
pub struct ReferenceCache {
    api: Api,
    services: Informer,
    last_known: Arc<PodStore>,
    /// Pods from before this process started, which may use checkpointed objects.
    old: BTreeSet<Uid>,
    /// Notified when an object is first fetched or changes.
    changed: Arc<Notify>,
    followed: Mutex<BTreeMap<WatchKey, ObjectWatch>>,
    /// The watches of each pod that has any.
    used: Mutex<BTreeMap<Uid, BTreeSet<WatchKey>>>,
    queue: PodQueue,
}

impl std::fmt::Debug for ReferenceCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReferenceCache").field("followed", &self.followed.lock().len()).finish_non_exhaustive()
    }
}

impl ReferenceCache {
    /// Creates a cache that initially watches only Services.
    pub fn new(api: Api, services: Informer, last_known: Arc<PodStore>, queue: PodQueue) -> Self {
        let old = last_known.uids().into_iter().collect();
        Self {
            api,
            services,
            last_known,
            old,
            changed: Arc::default(),
            followed: Mutex::default(),
            used: Mutex::default(),
            queue,
        }
    }

    /// Returns the current state of the objects that a pod references, and starts watching them.
    pub fn of(&self, pod: &Pod) -> References {
        let mut used = BTreeSet::new();
        let references = self.resolve(pod, |kind, key| {
            self.ensure_watch(kind, key, pod);
            used.insert(key.clone());
            self.lookup(kind, key, pod.metadata().uid())
        });

        let mut trust_bundles = None;
        if trust_bundle::is_used_by(pod) {
            self.ensure_watch(&CLUSTER_TRUST_BUNDLE, &WatchKey::trust_bundles(), pod);
            used.insert(WatchKey::trust_bundles());
            trust_bundles = self.trust_bundles_of(pod);
        }

        self.drop_unused(pod.metadata().uid(), used);
        References { services: self.services_of(pod), trust_bundles, ..references }
    }

    /// Calls `lookup` for each object that a pod references, except Services and ClusterTrustBundles.
    fn resolve(&self, pod: &Pod, mut lookup: impl FnMut(&'static Kind, &WatchKey) -> Reference) -> References {
        let needs = volume::references(pod);
        let namespace = pod.metadata().namespace();
        let mut fetch = |kind: &'static Kind, namespace: &str, names: &BTreeSet<String>| -> BTreeMap<_, _> {
            let key = |name: &str| WatchKey::new(kind, namespace, name, pod.metadata().uid());
            names.iter().map(|name| (name.clone(), lookup(kind, &key(name)))).collect()
        };

        // Plans do not need the class, but the step that starts the sandbox does.
        if !pod.spec().runtime_class_name().is_empty() {
            fetch(&RUNTIME_CLASS, "", &BTreeSet::from([pod.spec().runtime_class_name().to_owned()]));
        }

        let config_maps = fetch(&CONFIG_MAP, namespace, &needs.config_maps);
        let secrets = fetch(&SECRET, namespace, &needs.secrets);
        let claims = fetch(&PERSISTENT_VOLUME_CLAIM, namespace, &needs.claims);
        let volumes = fetch(&PERSISTENT_VOLUME, "", &bound_to(&claims));
        References { config_maps, secrets, claims, volumes, ..References::default() }
    }

    /// Returns the last known state of a Secret, ConfigMap or RuntimeClass that a pod references.
    pub(crate) fn cached(&self, kind: &'static Kind, namespace: &str, name: &str) -> Option<Arc<Value>> {
        match self.lookup(kind, &WatchKey::new(kind, namespace, name, ""), "") {
            Reference::Found(object) => Some(object),
            Reference::Missing | Reference::Unknown => None,
        }
    }

    /// Stops the watches that only this pod used.
    pub fn release(&self, uid: &str) {
        self.drop_unused(uid, BTreeSet::new());
    }

    /// Returns the informer for all Services in the cluster.
    pub fn services(&self) -> &Informer {
        &self.services
    }

    /// Returns what the checkpoint must hold for `pods` to start. An object that has not been fetched since this process
    /// started is carried over.
    pub fn objects(&self, pods: &[Pod]) -> Vec<Arc<Value>> {
        let mut objects = self.services_in(&pods.iter().map(|pod| pod.metadata().namespace()).collect());

        for pod in pods {
            self.resolve(pod, |kind, key| {
                let reference = self.lookup(kind, key, pod.metadata().uid());
                match &reference {
                    Reference::Found(object) => objects.push(object.clone()),
                    Reference::Missing => objects.push(absence(kind, key)),
                    Reference::Unknown => {}
                }
                reference
            });

            if trust_bundle::is_used_by(pod)
                && let Some(bundles) = self.trust_bundles_of(pod)
            {
                objects.extend(bundles);
                objects.push(Arc::new(
                    json!({ "kind": TRUST_BUNDLES_LISTED, "metadata": { "name": pod.metadata().uid() } }),
                ));
            }
        }

        objects
    }

    /// Waits until an object has been fetched or changed since the last call.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Returns the ClusterTrustBundles that a pod selects, from the checkpoint until the watch has synced.
    fn trust_bundles_of(&self, pod: &Pod) -> Option<Vec<Arc<Value>>> {
        let informer = self.followed.lock().get(&WatchKey::trust_bundles()).map(|watch| watch.informer.clone());
        let bundles = match informer.filter(Informer::synced) {
            Some(informer) => informer.list(),
            None => {
                self.last_known.object(TRUST_BUNDLES_LISTED, "", pod.metadata().uid())?;
                self.last_known.objects(CLUSTER_TRUST_BUNDLE.kind())
            }
        };

        Some(trust_bundle::selected_by_pod(pod, &bundles))
    }

    /// Returns a pod's Services. The checkpoint has only those of checkpointed pods, so a newer pod waits for the
    /// informer to sync.
    fn services_of(&self, pod: &Pod) -> Option<Vec<Arc<Value>>> {
        let cannot_wait = self.old.contains(pod.metadata().uid()) || pod.metadata().resource_version().is_empty();
        let are_known = self.services.synced() || (cannot_wait && self.last_known.is_loaded());
        if !are_known {
            return None;
        }

        Some(self.services_in(&BTreeSet::from([pod.metadata().namespace()])))
    }

    /// Returns the Services in these namespaces, plus `default/kubernetes`.
    fn services_in(&self, namespaces: &BTreeSet<&str>) -> Vec<Arc<Value>> {
        if !self.services.synced() {
            let mut services = self.last_known.objects("Service");
            services.retain(|service| {
                let namespace = meta::namespace(service);
                let is_api = namespace == API_SERVICE_NAMESPACE && meta::name(service) == API_SERVICE_NAME;
                is_api || namespaces.contains(namespace)
            });
            return services;
        }

        let mut services: Vec<_> = namespaces.iter().flat_map(|namespace| self.services.within(namespace)).collect();
        if !namespaces.contains(API_SERVICE_NAMESPACE) {
            services.extend(self.services.get(API_SERVICE_NAMESPACE, API_SERVICE_NAME));
        }
        services
    }

    fn ensure_watch(&self, kind: &'static Kind, key: &WatchKey, pod: &Pod) {
        let mut followed = self.followed.lock();
        let watch = followed.entry(key.clone()).or_insert_with(|| self.follow(kind, key, pod));
        watch.users.lock().insert(pod.metadata().uid().to_owned());
    }

    /// Reads an object from its watch, or from the checkpoint until the watch has synced.
    fn lookup(&self, kind: &Kind, key: &WatchKey, uid: &str) -> Reference {
        let WatchKey { namespace, name, .. } = key;
        let is_old_pod = self.old.contains(uid);

        if let Some(watch) = self.followed.lock().get(key).filter(|watch| watch.informer.synced()) {
            return watch.informer.get(namespace, name).map_or(Reference::Missing, Reference::Found);
        }
        if key.pod.is_some() && !is_old_pod {
            return Reference::Unknown;
        }

        match self.last_known.object(kind.kind(), namespace, name) {
            Some(object) => Reference::Found(object),
            None if is_old_pod && self.last_known.object(&absent_kind(kind), namespace, name).is_some() => {
                Reference::Missing
            }
            None => Reference::Unknown,
        }
    }

    /// Starts a watch. A per-pod watch is at least as fresh as the pod, whose claims were bound before it was
    /// scheduled.
    fn follow(&self, kind: &'static Kind, key: &WatchKey, pod: &Pod) -> ObjectWatch {
        let selector = format!("metadata.name={}", key.name);
        let parameters: &[_] =
            if *key == WatchKey::trust_bundles() { &[] } else { &[("fieldSelector", selector.as_str())] };
        let since = if key.pod.is_some() { pod.metadata().resource_version().parse().ok() } else { None };
        let informer = Informer::start_from(self.api.clone(), kind, &key.namespace, parameters, since);

        let users = Arc::new(Mutex::new(BTreeSet::new()));
        let task =
            tokio::spawn(notify_users(informer.clone(), users.clone(), self.queue.clone(), self.changed.clone()));
        ObjectWatch { informer, users, task: task.abort_handle() }
    }

    /// Removes a pod from the watches that it no longer uses. Its references rarely change, except when ephemeral
    /// containers are added.
    fn drop_unused(&self, uid: &str, used: BTreeSet<WatchKey>) {
        let mut by_pod = self.used.lock();
        let mut followed = self.followed.lock();

        let previously_used = by_pod.remove(uid).unwrap_or_default();
        for key in previously_used.difference(&used) {
            let Some(watch) = followed.get(key) else { continue };
            watch.users.lock().remove(uid);
            if watch.users.lock().is_empty() {
                followed.remove(key);
            }
        }

        if !used.is_empty() {
            by_pod.insert(uid.to_owned(), used);
        }
    }
}

/// Returns the checkpoint's record that an object does not exist. A pod for which it is optional can then start.
fn absence(kind: &Kind, key: &WatchKey) -> Arc<Value> {
    Arc::new(json!({ "kind": absent_kind(kind), "metadata": { "namespace": key.namespace, "name": key.name } }))
}

/// Returns the kind under which the checkpoint records that an object of `kind` does not exist.
fn absent_kind(kind: &Kind) -> String {
    format!("Absent{}", kind.kind())
}

/// Returns the names of the volumes that claims are bound to.
fn bound_to(claims: &BTreeMap<String, Reference>) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for reference in claims.values() {
        let Reference::Found(claim) = reference else { continue };
        let name = PersistentVolumeClaim::of(claim).spec().volume_name();
        if !name.is_empty() {
            names.insert(name.to_owned());
        }
    }

    names
}

/// Syncs an object's pods when it is first fetched and whenever it changes.
async fn notify_users(informer: Informer, users: Arc<Mutex<BTreeSet<Uid>>>, queue: PodQueue, changed: Arc<Notify>) {
    let wake = || {
        changed.notify_one();
        queue.wake_each(users.lock().iter());
    };

    let mut changes = informer.changes();
    informer.wait_synced().await;
    wake();

    loop {
        changes.next().await;
        wake();
    }
}

#[cfg(test)]
mod tests;
