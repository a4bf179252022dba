//! A watch-based cache of the objects that this node's pods reference: ConfigMaps, Secrets, claims, PersistentVolumes,
//! RuntimeClasses and Services. Each object is watched while a pod uses it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use api::kinds::Kind;
use api::kinds::config_map::CONFIG_MAP;
use api::kinds::persistent_volume::PERSISTENT_VOLUME;
use api::kinds::persistent_volume_claim::PERSISTENT_VOLUME_CLAIM;
use api::kinds::read::text;
use api::kinds::runtime_class::RUNTIME_CLASS;
use api::kinds::secret::SECRET;
use api::meta;
use api_client::{Api, Informer};
use api_json::{Value, json};
use kubelet_core::model::Pod;
use kubelet_core::observed::{Reference, References};
use kubelet_core::volume;
use parking_lot::Mutex;
use supervisor::Handle;
use tokio::sync::Notify;
use tokio::task::AbortHandle;

use crate::Uid;
use crate::pods::pod_store::PodStore;

/// A watched object's resource, namespace and name, and the pod's UID if the watch is for that pod alone.
type WatchKey = (&'static str, String, String, Uid);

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
    handle: Arc<OnceLock<Handle<Uid>>>,
}

impl std::fmt::Debug for ReferenceCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReferenceCache").field("followed", &self.followed.lock().len()).finish_non_exhaustive()
    }
}

impl ReferenceCache {
    /// Creates a cache that initially watches only Services.
    pub fn new(api: Api, services: Informer, last_known: Arc<PodStore>) -> Self {
        let old = last_known.uids().into_iter().collect();
        Self {
            api,
            services,
            last_known,
            old,
            changed: Arc::default(),
            followed: Mutex::default(),
            used: Mutex::default(),
            handle: Arc::default(),
        }
    }

    /// Sets the handle that syncs pods when an object changes.
    pub fn wake_by(&self, handle: Handle<Uid>) {
        // This is called only once, at startup.
        let _ = self.handle.set(handle);
    }

    /// Returns the current state of the objects that a pod references, and starts watching them.
    pub fn of(&self, pod: &Pod) -> References {
        let mut used = BTreeSet::new();
        let references = self.resolve(pod, |kind, key| {
            self.ensure_watch(kind, key, pod);
            used.insert(key.clone());
            self.lookup(kind, key, &pod.metadata.uid)
        });

        self.drop_unused(&pod.metadata.uid, used);
        References { services: self.services_of(pod), ..references }
    }

    /// Calls `lookup` for each object that a pod references, except Services.
    fn resolve(&self, pod: &Pod, mut lookup: impl FnMut(&'static Kind, &WatchKey) -> Reference) -> References {
        let needs = volume::references(pod);
        let namespace = &pod.metadata.namespace;
        let mut fetch = |kind: &'static Kind, namespace: &str, names: &BTreeSet<String>| -> BTreeMap<_, _> {
            let key = |name: &str| self.key(kind, namespace, name, &pod.metadata.uid);
            names.iter().map(|name| (name.clone(), lookup(kind, &key(name)))).collect()
        };

        // Plans do not need the class, but the step that starts the sandbox does.
        if !pod.spec.runtime_class_name.is_empty() {
            fetch(&RUNTIME_CLASS, "", &BTreeSet::from([pod.spec.runtime_class_name.clone()]));
        }

        let config_maps = fetch(&CONFIG_MAP, namespace, &needs.config_maps);
        let secrets = fetch(&SECRET, namespace, &needs.secrets);
        let claims = fetch(&PERSISTENT_VOLUME_CLAIM, namespace, &needs.claims);
        let volumes = fetch(&PERSISTENT_VOLUME, "", &bound_to(&claims));
        References { config_maps, secrets, claims, volumes, services: None }
    }

    /// Returns the last known state of a Secret, ConfigMap or RuntimeClass that a pod references.
    pub(crate) fn cached(&self, kind: &Kind, namespace: &str, name: &str) -> Option<Arc<Value>> {
        match self.lookup(kind, &self.key(kind, namespace, name, ""), "") {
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
    pub fn objects(&self, pods: &[Arc<Pod>]) -> Vec<Arc<Value>> {
        let mut objects = self.services_in(&pods.iter().map(|pod| pod.metadata.namespace.as_str()).collect());

        for pod in pods {
            self.resolve(pod, |kind, key| {
                let reference = self.lookup(kind, key, &pod.metadata.uid);
                match &reference {
                    Reference::Found(object) => objects.push(object.clone()),
                    Reference::Missing => objects.push(absence(kind, key)),
                    Reference::Unknown => {}
                }
                reference
            });
        }

        objects
    }

    /// Waits until an object has been fetched or changed since the last call.
    pub async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Returns a pod's Services. The checkpoint has only those of checkpointed pods, so a newer pod waits for the
    /// informer to sync.
    fn services_of(&self, pod: &Pod) -> Option<Vec<Arc<Value>>> {
        let cannot_wait = self.old.contains(&pod.metadata.uid) || pod.metadata.resource_version.is_empty();
        let are_known = self.services.synced() || (cannot_wait && self.last_known.is_loaded());
        are_known.then(|| self.services_in(&BTreeSet::from([&*pod.metadata.namespace])))
    }

    /// Returns the Services in these namespaces, plus `default/kubernetes`.
    fn services_in(&self, namespaces: &BTreeSet<&str>) -> Vec<Arc<Value>> {
        let (api_namespace, name) = ("default", "kubernetes");
        if self.services.synced() {
            let api = self.services.get(api_namespace, name).filter(|_| !namespaces.contains(api_namespace));
            return namespaces.iter().flat_map(|namespace| self.services.within(namespace)).chain(api).collect();
        }
        let is_api = |service: &Value| (meta::namespace(service), meta::name(service)) == (api_namespace, name);
        let known = self.last_known.objects("Service").into_iter();
        known.filter(|service| namespaces.contains(meta::namespace(service)) || is_api(service)).collect()
    }

    /// Returns the watch key. Claims and volumes are watched per pod, because a name may refer to a different claim by
    /// the time the next pod arrives.
    fn key(&self, kind: &Kind, namespace: &str, name: &str, uid: &str) -> WatchKey {
        let shared = ![PERSISTENT_VOLUME_CLAIM.plural, PERSISTENT_VOLUME.plural].contains(&kind.plural);
        let pod = if shared { String::new() } else { uid.to_owned() };
        (kind.plural, namespace.to_owned(), name.to_owned(), pod)
    }

    fn ensure_watch(&self, kind: &'static Kind, key: &WatchKey, pod: &Pod) {
        let mut followed = self.followed.lock();
        let watch = followed.entry(key.clone()).or_insert_with(|| self.follow(kind, key, pod));
        watch.users.lock().insert(pod.metadata.uid.clone());
    }

    /// Reads an object from its watch, or from the checkpoint until the watch has synced.
    fn lookup(&self, kind: &Kind, key: &WatchKey, uid: &str) -> Reference {
        let (_, namespace, name, owner) = key;
        let is_old_pod = self.old.contains(uid);

        if let Some(watch) = self.followed.lock().get(key).filter(|watch| watch.informer.synced()) {
            return watch.informer.get(namespace, name).map_or(Reference::Missing, Reference::Found);
        }
        if !owner.is_empty() && !is_old_pod {
            return Reference::Unknown;
        }

        match self.last_known.object(kind.kind, namespace, name) {
            Some(object) => Reference::Found(object),
            None if is_old_pod && self.last_known.object(&absent_kind(kind), namespace, name).is_some() => {
                Reference::Missing
            }
            None => Reference::Unknown,
        }
    }

    /// Starts a watch. A per-pod watch is at least as fresh as the pod, whose claims were bound before it was
    /// scheduled.
    fn follow(&self, kind: &'static Kind, (_, namespace, name, own): &WatchKey, pod: &Pod) -> ObjectWatch {
        let selector = format!("metadata.name={name}");
        let since = pod.metadata.resource_version.parse().ok().filter(|_| !own.is_empty());
        let parameters = [("fieldSelector", selector.as_str())];
        let informer = Informer::start_from(self.api.clone(), kind, namespace, &parameters, since);
        let users = Arc::new(Mutex::new(BTreeSet::new()));
        let task =
            tokio::spawn(notify_users(informer.clone(), users.clone(), self.handle.clone(), self.changed.clone()))
                .abort_handle();
        ObjectWatch { informer, users, task }
    }

    /// Removes a pod from the watches that it no longer uses. Its references rarely change, except when ephemeral
    /// containers are added.
    fn drop_unused(&self, uid: &str, used: BTreeSet<WatchKey>) {
        let (mut by_pod, mut followed) = (self.used.lock(), self.followed.lock());
        for key in by_pod.remove(uid).unwrap_or_default().difference(&used) {
            let is_unused = followed.get(key).is_some_and(|watch| {
                let mut users = watch.users.lock();
                users.remove(uid);
                users.is_empty()
            });
            if is_unused {
                followed.remove(key);
            }
        }
        if !used.is_empty() {
            by_pod.insert(uid.to_owned(), used);
        }
    }
}

/// Returns the checkpoint's record that an object does not exist. A pod for which it is optional can then start.
fn absence(kind: &Kind, (_, namespace, name, _): &WatchKey) -> Arc<Value> {
    Arc::new(json!({ "kind": absent_kind(kind), "metadata": { "namespace": namespace, "name": name } }))
}

fn absent_kind(kind: &Kind) -> String {
    format!("Absent{}", kind.kind)
}

/// Returns the names of the volumes that claims are bound to.
fn bound_to(claims: &BTreeMap<String, Reference>) -> BTreeSet<String> {
    let name = |claim: &Reference| match claim {
        Reference::Found(claim) => Some(text(claim, "/spec/volumeName").to_owned()).filter(|name| !name.is_empty()),
        _ => None,
    };
    claims.values().filter_map(name).collect()
}

/// Syncs an object's pods when it is first fetched and whenever it changes.
async fn notify_users(
    informer: Informer,
    users: Arc<Mutex<BTreeSet<Uid>>>,
    handle: Arc<OnceLock<Handle<Uid>>>,
    changed: Arc<Notify>,
) {
    let wake = || {
        changed.notify_one();
        if let Some(handle) = handle.get() {
            users.lock().iter().for_each(|uid| handle.refresh(uid.clone()));
        }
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
