//! What the parts of a kubelet share. Main type: [`KubeletContext`].

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use api::{kinds::read::text, meta};
use kubelet::eviction::Eviction;
use kubelet::model::Pod;
use kubelet::node::Facts;
use kubelet::observed::{Network as PodAddresses, NodeFacts, Observed};
use parking_lot::{Mutex, RwLock};
use runtime::{ContainerRuntime, Features, RuntimeError};
use serde_json::Value;
use tokio::sync::{Notify, OnceCell, watch};

use super::Uid;
use super::cache::RuntimeCache;
use super::claims::Claims;
use super::csi::Csi;
use super::devices::Devices;
use super::events::Recorder;
use super::host_facts;
use super::network::Network;
use super::node_object::Registration;
use super::pods::Pods;
use super::providers::Providers;
use super::pulled::{FetchImage, Pulled};
use super::references::Watched;
use super::store::PodStore;
use super::users::UserRanges;
use node_api::Api;
use supervisor::Handle;

/// What the replicated membership says of a node, and what of the cluster's facts its pods need.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Membership {
    /// What the Node object tells.
    pub registration: Registration,
    /// How many nodes the cluster has.
    pub nodes: usize,
    /// The domain of Services' names.
    pub domain: String,
    /// Where pods ask for names.
    pub dns: Vec<IpAddr>,
    /// Of all pods and Services.
    pub ranges: Vec<ipnet::IpNet>,
    /// What is set for all kubelets, as written; see [`kubelet::config`].
    pub kubelet_config: Option<String>,
    /// ServiceAccount tokens from before this second (Unix time) are to be renewed: another key signs them now.
    pub tokens_since: Option<i64>,
}

/// Where things are on this machine.
#[derive(Clone, Debug)]
pub struct Places {
    /// Folder of the pods' folders: `<dataDir>/pods`.
    pub pods: PathBuf,
    /// Folder of the containers' logs: `<dataDir>/logs/pods`.
    pub logs: PathBuf,
    /// Where logs are collected: `/var/log`.
    pub collected: PathBuf,
    /// Folder of the volumes that outlive their pods: `<dataDir>/volumes`.
    pub volumes: PathBuf,
    /// Folder of the profiles that `seccompProfile.localhostProfile` names: `<dataDir>/seccomp`.
    pub seccomp: PathBuf,
}

impl Places {
    /// Those of a data directory, and where logs are collected.
    #[must_use]
    pub fn within(data: &Path, collected: &Path) -> Self {
        let at = |name: &str| data.join(name);
        Self {
            pods: at("pods"),
            logs: at("logs/pods"),
            collected: collected.to_owned(),
            volumes: at("volumes"),
            seccomp: at("seccomp"),
        }
    }
}

/// What the parts of a kubelet share.
pub struct KubeletContext {
    /// Name of this node.
    pub name: String,
    /// What the cluster says of this node and to all kubelets.
    pub membership: watch::Receiver<Option<Arc<Membership>>>,
    /// Where things are.
    pub places: Places,
    /// The API, as this node.
    pub api: Api,
    /// Who runs containers.
    pub runtime: Arc<dyn ContainerRuntime>,
    /// Who attaches pods; none until it is opened.
    pub network: watch::Sender<Option<Arc<dyn Network>>>,
    /// Why the network could not be opened, if so.
    pub network_error: RwLock<Option<String>>,
    /// What runs.
    pub cache: RuntimeCache,
    /// How images came.
    pub pulled: Arc<Pulled>,
    /// Other nodes' images; none in a world of one node.
    pub peer_images: Option<Arc<dyn FetchImage>>,
    /// Pods of this node.
    pub pods: Pods,
    /// Pods as this node knew them when it last ran.
    pub last_known: Arc<PodStore>,
    /// Objects that pods refer to.
    pub references: Watched,
    /// Tells of events.
    pub recorder: Recorder,
    /// The Node object, once it is known.
    pub node: watch::Sender<Option<Arc<Value>>>,
    /// See [`NodeFacts`].
    pub facts: RwLock<Arc<NodeFacts>>,
    /// Programs that know credentials for registries.
    pub providers: Providers,
    /// Devices that plugins offer.
    pub devices: Arc<Devices>,
    /// Drivers of devices, and what they hold ready.
    pub claims: Claims,
    /// Drivers of storage, and what they mounted.
    pub csi: Csi,
    /// Where its own endpoint listens, if it does.
    pub port: Option<u16>,
    /// Which ids are pods' own.
    pub users: UserRanges,
    /// What the runtime can do; asked once.
    pub features: OnceCell<Features>,
    /// Where the runtime keeps images; asked once.
    pub images_folder: OnceCell<Option<PathBuf>>,
    /// Pods that have to go.
    pub evictions: Mutex<BTreeMap<Uid, Eviction>>,
    /// The machine goes down.
    pub shutting_down: watch::Sender<bool>,
    /// Tells whoever waits that a pod was looked at: it is after everything that changes it.
    pub planned: Notify,
    /// Wakes pods.
    pub handle: OnceLock<Handle<Uid>>,
    /// This machine is no node any more: no pod is its.
    pub ending: AtomicBool,
}

impl std::fmt::Debug for KubeletContext {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KubeletContext").field("name", &self.name).field("places", &self.places).finish_non_exhaustive()
    }
}

impl KubeletContext {
    /// Has a pod's tokens renewed that were signed by a key which has a successor: they count as at their end.
    pub fn age_tokens(&self, observed: &mut Observed) {
        let since = self.membership.borrow().as_ref().and_then(|known| known.tokens_since);
        let Some(since) = since.filter(|since| clock::unix_seconds() >= *since) else { return };
        for token in observed.tokens.values_mut().filter(|token| token.issued_at.as_second() < since) {
            token.expires_at = token.issued_at;
        }
    }

    /// Whether pods can be looked after: what runs is known, and there is a network to attach to.
    pub fn is_ready(&self) -> bool {
        self.cache.is_known() && self.network.borrow().is_some() && (self.pods.synced() || self.last_known.is_loaded())
    }

    /// Whether the pods of this node are known: only then does an absence say anything.
    pub fn knows_pods(&self) -> bool {
        self.pods.synced() || self.ending.load(Ordering::Relaxed)
    }

    /// A pod of this node by its uid: as the API has it, else, until that is known, as this node last knew it.
    pub fn pod(&self, uid: &str) -> Option<Arc<Value>> {
        if self.ending.load(Ordering::Relaxed) {
            return None;
        }
        let found = self.pods.find(|pod| meta::uid(pod) == uid);
        found.or_else(|| if self.pods.synced() { None } else { self.last_known.get(uid) })
    }

    /// Pods that have not ended.
    pub fn running(&self) -> Vec<Arc<Pod>> {
        let is_over = |pod: &Value| ["Succeeded", "Failed"].contains(&text(pod, "/status/phase"));
        let all = self.pods.list();
        all.iter().filter(|pod| !is_over(pod)).filter_map(|pod| self.pods.read(pod).ok()).collect()
    }

    /// What this machine has now, and what is to be left of it.
    pub async fn machine(&self) -> Facts {
        let images = self.images_folder.get_or_try_init(|| self.runtime.images_folder()).await.ok().cloned().flatten();
        let network_error = self.network_error.read().clone();
        let own = &self.places.pods;
        Facts {
            image_disk: images.and_then(|folder| host_facts::other_disk(&folder, own)),
            marks: self.facts().config.marks.clone(),
            shutting_down: *self.shutting_down.borrow(),
            ..host_facts::facts(own, self.cache.silence(), network_error)
        }
    }

    /// What the runtime can do.
    ///
    /// # Errors
    /// Where it does not answer.
    pub async fn features(&self) -> Result<&Features, RuntimeError> {
        self.features.get_or_try_init(|| self.runtime.features()).await
    }

    /// What is to be told to plans.
    pub fn facts(&self) -> Arc<NodeFacts> {
        self.facts.read().clone()
    }

    /// Where a pod is attached, if it is.
    pub fn attachment(&self, uid: &str) -> Option<PodAddresses> {
        let network = self.network.borrow().clone()?;
        network.attachment(uid).map(|found| PodAddresses { namespace: found.netns, addresses: found.addresses })
    }

    /// A pod's folder.
    pub fn pod_dir(&self, uid: &str) -> PathBuf {
        self.places.pods.join(uid)
    }

    /// Plan for a pod, soon.
    pub fn wake(&self, uid: &str) {
        if let Some(handle) = self.handle.get() {
            handle.refresh(uid.to_owned());
        }
    }
}
