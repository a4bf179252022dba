//! What runs on this machine, as the runtime lists it: a pod anew after each change of it, all now and then. Main type: [`RuntimeCache`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kubelet::Observed;
use kubelet::node::Silence;
use kubelet::observed::Image;
use parking_lot::RwLock;
use runtime::{Container, ContainerId, ContainerRuntime, PodRef, RuntimeError, Sandbox};
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::debug;

use super::Uid;

/// How long an image that was found counts as present. One removed meanwhile fails its next container, which looks anew.
const IMAGE_FRESH: Duration = Duration::from_secs(60);

/// Images remembered; past it all are forgotten and looked up anew.
const IMAGES_MAX: usize = 1024;

/// With more pods than this waiting for a listing, one of all is quicker.
const SINGLY_MAX: u64 = 8;

/// What is to be listed.
#[derive(Clone, Copy, Debug)]
pub enum Scope<'a> {
    /// Everything.
    All,
    /// The pod of this uid.
    Pod(&'a str),
    /// The pods that these are of.
    Containers(&'a [ContainerId]),
}

/// What the runtime has of one pod: all attempts.
#[derive(Debug, Default, PartialEq)]
struct Listed {
    pod: PodRef,
    sandboxes: Vec<Sandbox>,
    containers: Vec<Container>,
}

impl Listed {
    /// A sandbox that has a process is a container to the runtime.
    fn has(&self, id: &ContainerId) -> bool {
        self.containers.iter().any(|one| one.id == *id)
            || self.sandboxes.iter().any(|one| one.id.as_str() == id.as_str())
    }
}

/// What runs, as last listed.
pub struct RuntimeCache {
    runtime: Arc<dyn ContainerRuntime>,
    pods: RwLock<Option<BTreeMap<Uid, Listed>>>,
    silence: watch::Sender<Option<Silence>>,
    images: RwLock<BTreeMap<String, (Image, Instant)>>,
    /// Listings asked for, and up to which of them one of all has begun after.
    wanted: AtomicU64,
    done: tokio::sync::Mutex<u64>,
}

impl std::fmt::Debug for RuntimeCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RuntimeCache").field("silence", &*self.silence.borrow()).finish_non_exhaustive()
    }
}

impl RuntimeCache {
    /// Nothing is known until [`RuntimeCache::refresh`].
    pub fn new(runtime: Arc<dyn ContainerRuntime>) -> Self {
        Self {
            runtime,
            pods: RwLock::default(),
            silence: watch::Sender::new(None),
            images: RwLock::default(),
            wanted: AtomicU64::new(0),
            done: tokio::sync::Mutex::new(0),
        }
    }

    /// Whether the runtime was ever heard, and answered last time.
    pub fn is_known(&self) -> bool {
        self.pods.read().is_some() && self.silence.borrow().is_none()
    }

    /// That the runtime does not answer, if so.
    pub fn silence(&self) -> Option<Silence> {
        self.silence.borrow().clone()
    }

    /// Changes when the runtime falls silent or answers again.
    pub fn told(&self) -> watch::Receiver<Option<Silence>> {
        self.silence.subscribe()
    }

    /// Lists again, from a time after this call, one listing after the other. Returns the pods that changed, which may be others, too: nobody
    /// else is told of them.
    ///
    /// # Errors
    /// What the runtime says; what was known stays.
    pub async fn refresh(&self, scope: Scope<'_>) -> Result<BTreeSet<Uid>, RuntimeError> {
        let mine = self.wanted.fetch_add(1, Ordering::AcqRel) + 1;
        let mut done = self.done.lock().await;
        if *done >= mine {
            return Ok(BTreeSet::new());
        }
        let covers = self.wanted.load(Ordering::Acquire);
        let is_few = |uids: &BTreeSet<Uid>| uids.len() as u64 + covers - mine <= SINGLY_MAX;
        // What fails for one pod says nothing of the runtime yet.
        if let Some(uids) = self.pods_in(scope).filter(is_few)
            && let Ok(listed) = self.list_some(&uids).await
        {
            return Ok(self.take(Some(uids), listed));
        }
        let listed = self.list_all().await.inspect_err(|error| {
            debug!(%error, "the runtime does not list");
            // Without its causes, which say the same once more.
            self.hear(Some(error.to_string()));
        })?;
        *done = covers;
        let changed = self.take(None, listed);
        // Whoever is woken by this looks at what was listed.
        self.hear(None);
        Ok(changed)
    }

    /// Which pods are meant; `None` for all, and where only a listing of all can tell.
    fn pods_in(&self, scope: Scope<'_>) -> Option<BTreeSet<Uid>> {
        let pods = self.pods.read();
        let pods = pods.as_ref().filter(|_| self.silence.borrow().is_none())?;
        let owner = |id: &ContainerId| pods.iter().find(|(_, listed)| listed.has(id)).map(|(uid, _)| uid.clone());
        match scope {
            Scope::All => None,
            Scope::Pod(uid) => Some([uid.to_owned()].into()),
            Scope::Containers(ids) => ids.iter().map(owner).collect(),
        }
    }

    /// Puts a listing of these pods, or of all, in the place of what was known; tells where that differs.
    fn take(&self, of: Option<BTreeSet<Uid>>, mut listed: BTreeMap<Uid, Listed>) -> BTreeSet<Uid> {
        let mut pods = self.pods.write();
        let pods = pods.get_or_insert_default();
        let mut changed = of.unwrap_or_else(|| pods.keys().chain(listed.keys()).cloned().collect());
        changed.retain(|uid| pods.get(uid) != listed.get(uid));
        for uid in &changed {
            match listed.remove(uid) {
                Some(listed) => pods.insert(uid.clone(), listed),
                None => pods.remove(uid),
            };
        }
        changed
    }

    fn hear(&self, why: Option<String>) {
        self.silence.send_if_modified(|known| {
            let since = known.as_ref().map_or_else(clock::now, |silence| silence.since);
            let heard = why.map(|why| Silence { why, since });
            let news = *known != heard;
            *known = heard;
            news
        });
    }

    async fn list_all(&self) -> Result<BTreeMap<Uid, Listed>, RuntimeError> {
        // Containers first: one made in between has its sandbox in the second list.
        Ok(by_pod(self.runtime.containers().await?, self.runtime.sandboxes().await?))
    }

    async fn list_some(&self, uids: &BTreeSet<Uid>) -> Result<BTreeMap<Uid, Listed>, RuntimeError> {
        let mut pods = BTreeMap::new();
        for uid in uids {
            pods.extend(by_pod(self.runtime.containers_of_pod(uid).await?, self.runtime.sandboxes_of_pod(uid).await?));
        }
        Ok(pods)
    }

    /// What the runtime has of a pod.
    pub fn of(&self, uid: &str, observed: &mut Observed) {
        if let Some(listed) = self.pods.read().as_ref().and_then(|pods| pods.get(uid)) {
            observed.sandboxes.clone_from(&listed.sandboxes);
            observed.containers.clone_from(&listed.containers);
        }
    }

    /// All containers, also those that ended.
    pub fn containers(&self) -> Vec<Container> {
        self.pods.read().iter().flatten().flat_map(|(_, listed)| &listed.containers).cloned().collect()
    }

    /// Digests of the images that they have.
    pub fn images_in_use(&self) -> BTreeSet<String> {
        self.containers().into_iter().map(|one| one.image_digest).collect()
    }

    /// Whose the runtime's things are.
    pub fn pods(&self) -> Vec<PodRef> {
        self.pods.read().iter().flatten().map(|(_, listed)| listed.pod.clone()).collect()
    }

    /// The images that are present of these references.
    pub async fn images(&self, references: BTreeSet<String>) -> BTreeMap<String, Image> {
        let mut found = BTreeMap::new();
        for reference in references {
            if let Some(image) = self.image(&reference).await {
                found.insert(reference, image);
            }
        }
        found
    }

    async fn image(&self, reference: &str) -> Option<Image> {
        if let Some((image, at)) = self.images.read().get(reference)
            && at.elapsed() < IMAGE_FRESH
        {
            return Some(image.clone());
        }
        // A reference that is none, and a runtime that does not answer, have no image; the pull says why.
        let image = self.runtime.image(reference).await.ok().flatten().map(Image::from)?;
        let mut images = self.images.write();
        if images.len() >= IMAGES_MAX {
            images.clear();
        }
        images.insert(reference.to_owned(), (image.clone(), Instant::now()));
        Some(image)
    }

    /// Looks images up anew.
    pub fn forget_images(&self) {
        self.images.write().clear();
    }
}

fn by_pod(containers: Vec<Container>, sandboxes: Vec<Sandbox>) -> BTreeMap<Uid, Listed> {
    let mut pods: BTreeMap<Uid, Listed> = BTreeMap::new();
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
    use runtime::{MemoryRuntime, SandboxSpec};

    use super::*;

    #[tokio::test]
    async fn only_what_is_asked_for_is_listed_and_each_change_is_told_once() {
        let runtime = Arc::new(MemoryRuntime::default());
        let cache = RuntimeCache::new(runtime.clone());
        let run = async |uid: &str| {
            let pod = PodRef { uid: uid.into(), namespace: "n".into(), name: uid.into() };
            runtime.run_sandbox(&SandboxSpec { pod, ..SandboxSpec::default() }).await.unwrap()
        };
        let changed = async |scope| Vec::from_iter(cache.refresh(scope).await.unwrap());
        let a = run("a").await;
        assert_eq!(changed(Scope::Pod("b")).await, ["a"], "the first listing is of all");
        run("b").await;
        run("c").await;
        assert_eq!(changed(Scope::Pod("b")).await, ["b"]);
        runtime.remove_sandbox(&a).await.unwrap();
        let (known, unknown) = ([a.to_string().into()], [ContainerId::from("other".to_owned())]);
        assert_eq!(changed(Scope::Containers(&known)).await, ["a"]);
        assert_eq!(changed(Scope::Containers(&unknown)).await, ["c"], "whose it is only a listing of all tells");
        assert!(changed(Scope::All).await.is_empty());
        assert_eq!(cache.pods().iter().map(|pod| &pod.uid).collect::<Vec<_>>(), ["b", "c"]);
    }
}
