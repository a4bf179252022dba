//! A cache of the runtime's sandboxes, containers and images. A pod is relisted after each change, and everything is
//! relisted periodically.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use container_runtime::{Container, ContainerId, ContainerRuntime, PodRef, RuntimeError, Sandbox};
use kubelet_core::Observed;
use kubelet_core::node::RuntimeOutage;
use kubelet_core::observed::Image;
use parking_lot::RwLock;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::debug;

use crate::Uid;
use crate::pods::pod_queue::PodQueue;

/// How long an image lookup is cached. If the image is removed meanwhile, the next container creation fails and
/// triggers a new lookup.
const IMAGE_FRESH: Duration = Duration::from_secs(60);

/// Maximum number of cached images. The cache is cleared when it is full.
const IMAGES_MAX: usize = 1024;

/// If more pods than this are waiting for a relist, listing everything is faster.
const SINGLY_MAX: u64 = 8;

/// What to relist.
#[derive(Clone, Copy, Debug)]
pub enum Scope<'a> {
    /// All pods.
    All,
    /// The pod with this UID.
    Pod(&'a str),
    /// The pods that own these containers.
    Containers(&'a [ContainerId]),
}

/// All sandbox and container attempts of one pod.
#[derive(Debug, Default, PartialEq)]
struct PodListing {
    pod: PodRef,
    sandboxes: Vec<Sandbox>,
    containers: Vec<Container>,
}

impl PodListing {
    /// Returns whether `id` belongs to this pod. The runtime treats a sandbox with a process as a container.
    fn has(&self, id: &ContainerId) -> bool {
        self.containers.iter().any(|container| container.id == *id)
            || self.sandboxes.iter().any(|sandbox| sandbox.id.as_str() == id.as_str())
    }
}

struct CachedImage {
    image: Image,
    fetched_at: Instant,
}

/// The runtime's state as of the last listing.
pub struct RuntimeCache {
    runtime: Arc<dyn ContainerRuntime>,
    pods: RwLock<Option<BTreeMap<Uid, PodListing>>>,
    outage: watch::Sender<Option<RuntimeOutage>>,
    images: RwLock<BTreeMap<String, CachedImage>>,
    /// The number of relist requests. `done` is the last request that a full listing has covered.
    requested: AtomicU64,
    done: tokio::sync::Mutex<u64>,
}

impl std::fmt::Debug for RuntimeCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RuntimeCache").field("outage", &*self.outage.borrow()).finish_non_exhaustive()
    }
}

impl RuntimeCache {
    /// Creates a cache that is empty until [`RuntimeCache::refresh`].
    pub fn new(runtime: Arc<dyn ContainerRuntime>) -> Self {
        Self {
            runtime,
            pods: RwLock::default(),
            outage: watch::Sender::new(None),
            images: RwLock::default(),
            requested: AtomicU64::new(0),
            done: tokio::sync::Mutex::new(0),
        }
    }

    /// Returns whether the cache is populated and the last request to the runtime succeeded.
    pub fn is_known(&self) -> bool {
        self.pods.read().is_some() && self.outage.borrow().is_none()
    }

    /// Returns the current runtime outage, if any.
    pub fn outage(&self) -> Option<RuntimeOutage> {
        self.outage.borrow().clone()
    }

    /// Returns a receiver that is notified when the runtime stops or resumes responding.
    pub fn watch_outage(&self) -> watch::Receiver<Option<RuntimeOutage>> {
        self.outage.subscribe()
    }

    /// Relists `scope` with a listing that starts after this call. Listings are serialized. Returns the pods that
    /// changed, which may include pods outside `scope`; no other caller is notified of them.
    ///
    /// # Errors
    /// Returns the runtime's error. The cached state is kept.
    pub async fn refresh(&self, scope: Scope<'_>) -> Result<BTreeSet<Uid>, RuntimeError> {
        let request = self.requested.fetch_add(1, Ordering::AcqRel) + 1;
        let mut done = self.done.lock().await;
        if *done >= request {
            return Ok(BTreeSet::new());
        }

        let latest_request = self.requested.load(Ordering::Acquire);
        let waiting = latest_request - request;

        // List a few pods one by one, unless many requests are waiting. If that fails, fall back to a full listing,
        // because a failure for one pod does not mean that the runtime is down.
        if let Some(uids) = self.pods_in(scope)
            && uids.len() as u64 + waiting <= SINGLY_MAX
            && let Ok(listed) = self.list_some(&uids).await
        {
            return Ok(self.replace(Some(uids), listed));
        }

        let listed = self.list_all().await.inspect_err(|error| {
            debug!(%error, "cannot list the runtime's containers");
            // Omit the error's sources, which only repeat it.
            self.set_outage(Some(error.to_string()));
        })?;
        *done = latest_request;
        let changed = self.replace(None, listed);

        // Notify last, because the woken tasks read the new listing.
        self.set_outage(None);
        Ok(changed)
    }

    /// Relists and queues a sync of the pods that changed, because the next listing will not report them again.
    pub(crate) async fn refresh_and_wake(&self, scope: Scope<'_>, queue: &PodQueue) -> Result<(), RuntimeError> {
        let changed = self.refresh(scope).await?;
        queue.wake_each(&changed);
        Ok(())
    }

    /// Returns the pods in `scope`, or `None` if a full listing is needed.
    fn pods_in(&self, scope: Scope<'_>) -> Option<BTreeSet<Uid>> {
        let pods = self.pods.read();
        let pods = pods.as_ref()?;
        if self.outage.borrow().is_some() {
            return None;
        }

        let owner = |id: &ContainerId| pods.iter().find(|(_, listed)| listed.has(id)).map(|(uid, _)| uid.clone());
        match scope {
            Scope::All => None,
            Scope::Pod(uid) => Some([uid.to_owned()].into()),
            Scope::Containers(ids) => ids.iter().map(owner).collect(),
        }
    }

    /// Replaces the cached state of the given pods, or of all pods. Returns the pods that changed.
    fn replace(&self, uids: Option<BTreeSet<Uid>>, mut listed: BTreeMap<Uid, PodListing>) -> BTreeSet<Uid> {
        let mut pods = self.pods.write();
        let pods = pods.get_or_insert_default();

        let mut changed = uids.unwrap_or_else(|| pods.keys().chain(listed.keys()).cloned().collect());
        changed.retain(|uid| pods.get(uid) != listed.get(uid));

        for uid in &changed {
            match listed.remove(uid) {
                Some(listed) => pods.insert(uid.clone(), listed),
                None => pods.remove(uid),
            };
        }

        changed
    }

    /// Publishes why the runtime is down, or `None` once it responds. An ongoing outage keeps its start time.
    fn set_outage(&self, why: Option<String>) {
        self.outage.send_if_modified(|published| {
            let since = published.as_ref().map_or_else(clock::now, |outage| outage.since);
            let current = why.map(|why| RuntimeOutage { why, since });

            let changed = *published != current;
            *published = current;
            changed
        });
    }

    async fn list_all(&self) -> Result<BTreeMap<Uid, PodListing>, RuntimeError> {
        // List containers first, so that every listed container's sandbox is in the second list.
        Ok(by_pod(self.runtime.containers().await?, self.runtime.sandboxes().await?))
    }

    async fn list_some(&self, uids: &BTreeSet<Uid>) -> Result<BTreeMap<Uid, PodListing>, RuntimeError> {
        let mut pods = BTreeMap::new();
        for uid in uids {
            pods.extend(by_pod(self.runtime.containers_of_pod(uid).await?, self.runtime.sandboxes_of_pod(uid).await?));
        }
        Ok(pods)
    }

    /// Copies a pod's sandboxes and containers into `observed`.
    pub fn observe(&self, uid: &str, observed: &mut Observed) {
        if let Some(listed) = self.pods.read().as_ref().and_then(|pods| pods.get(uid)) {
            observed.sandboxes.clone_from(&listed.sandboxes);
            observed.containers.clone_from(&listed.containers);
        }
    }

    /// Returns all containers, including exited ones.
    pub fn containers(&self) -> Vec<Container> {
        self.pods.read().iter().flatten().flat_map(|(_, listed)| &listed.containers).cloned().collect()
    }

    /// Returns the image digests of all containers.
    pub fn images_in_use(&self) -> BTreeSet<String> {
        let pods = self.pods.read();
        let containers = pods.iter().flatten().flat_map(|(_, listed)| &listed.containers);
        containers.map(|container| container.image_digest.clone()).collect()
    }

    /// Returns the pods that have a sandbox or container.
    pub fn pods(&self) -> Vec<PodRef> {
        self.pods.read().iter().flatten().map(|(_, listed)| listed.pod.clone()).collect()
    }

    /// Returns the images that are present for the given references.
    pub async fn images(&self, references: BTreeSet<String>) -> BTreeMap<String, Image> {
        let mut present = BTreeMap::new();
        for reference in references {
            if let Some(image) = self.image(&reference).await {
                present.insert(reference, image);
            }
        }
        present
    }

    /// Returns an image from the cache or the runtime, or `None` if the node does not have it.
    async fn image(&self, reference: &str) -> Option<Image> {
        if let Some(cached) = self.images.read().get(reference)
            && cached.fetched_at.elapsed() < IMAGE_FRESH
        {
            return Some(cached.image.clone());
        }

        // An invalid reference or a runtime error counts as a missing image. The pull then reports the cause.
        let image = self.runtime.image(reference).await.ok().flatten().map(Image::from)?;

        let mut images = self.images.write();
        if images.len() >= IMAGES_MAX {
            images.clear();
        }
        images.insert(reference.to_owned(), CachedImage { image: image.clone(), fetched_at: Instant::now() });
        Some(image)
    }

    /// Clears the image cache.
    pub fn forget_images(&self) {
        self.images.write().clear();
    }
}

fn by_pod(containers: Vec<Container>, sandboxes: Vec<Sandbox>) -> BTreeMap<Uid, PodListing> {
    let mut pods: BTreeMap<Uid, PodListing> = BTreeMap::new();
    for container in containers {
        let listed = pods.entry(container.pod.uid.clone()).or_default();
        listed.pod = container.pod.clone();
        listed.containers.push(container);
    }

    for sandbox in sandboxes {
        let listed = pods.entry(sandbox.pod.uid.clone()).or_default();
        listed.pod = sandbox.pod.clone();
        listed.sandboxes.push(sandbox);
    }

    pods
}

#[cfg(test)]
mod tests {
    use container_runtime::{MemoryRuntime, SandboxSpec};

    use super::*;

    #[tokio::test]
    async fn relists_only_requested_pods_and_reports_changes_once() {
        let runtime = Arc::new(MemoryRuntime::default());
        let cache = RuntimeCache::new(runtime.clone());
        let run = async |uid: &str| {
            let pod = PodRef { uid: uid.into(), namespace: "n".into(), name: uid.into() };
            runtime.run_sandbox(&SandboxSpec { pod, ..SandboxSpec::default() }).await.unwrap()
        };
        let changed = async |scope| Vec::from_iter(cache.refresh(scope).await.unwrap());
        let a = run("a").await;
        assert_eq!(changed(Scope::Pod("b")).await, ["a"], "the first listing is a full one");
        run("b").await;
        run("c").await;
        assert_eq!(changed(Scope::Pod("b")).await, ["b"]);
        runtime.remove_sandbox(&a).await.unwrap();
        let known = [a.to_string().into()];
        let unknown = [ContainerId::from("other".to_owned())];
        assert_eq!(changed(Scope::Containers(&known)).await, ["a"]);
        assert_eq!(changed(Scope::Containers(&unknown)).await, ["c"], "only a full listing finds the owner");
        assert!(changed(Scope::All).await.is_empty());
        assert_eq!(cache.pods().iter().map(|pod| &pod.uid).collect::<Vec<_>>(), ["b", "c"]);
    }
}
