//! Pod networking on this node: each pod gets a network namespace, a routed veth pair and addresses from the node's pod
//! CIDRs. See <https://kubernetes.io/docs/concepts/services-networking/> for the network model.
//!
//! There is no bridge. All of a pod's packets go to the host end of its veth pair, also those for its own subnet.
//! The node has one route per pod. Services, network policies and traffic between nodes are implemented elsewhere.

mod addresses;
mod ipam;
mod ledger;
mod ledger_file;
mod link;
mod mtu;
mod references;
mod routes;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io, thread};

pub(crate) use addresses::probe_address;
pub use addresses::{ingress_address, overlay_address};
pub use ipam::{AddressHistory, Ipam, OLD_FILE as ADDRESSES, saved_fences};
use ipnet::IpNet;
pub use ledger::{Fences, PodAddresses};
pub use link::{HOST_LINK_PREFIX, POD_LINK, host_link, is_family_supported};
pub(crate) use link::{disable_route_localnet, enable_forwarding, enable_ipv6};
pub use mtu::pod_mtu;
use parking_lot::Mutex;
pub use references::{References, Survey};
pub use routes::Congestion;
use tokio::sync::{oneshot, watch};

use crate::netlink::RouteMonitor;
use crate::netns::{self, Namespace};

/// Maximum concurrent attach and detach operations. The kernel serializes most of the work.
const MAX_CONCURRENT: usize = 16;

/// Maximum UID length in bytes. The UID is used as a file name. Upstream UIDs have 36.
const MAX_UID: usize = 128;

/// Stands for the pod's UID in operations on the node as a whole.
const NO_POD: &str = "";

/// Configuration of a [`PodNetwork`].
#[derive(Clone, Debug)]
pub struct PodNetworkConfig {
    /// This node's pod CIDRs, at most one per IP family. The first usable address of each belongs to the node.
    pub ranges: Vec<IpNet>,
    /// A directory that does not survive a reboot. Holds `netns/<uid>`.
    pub state_dir: PathBuf,
    /// The pod MTU in bytes.
    pub mtu: u32,
}

/// A pod's network attachment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attachment {
    /// The path of its network namespace, which containers join.
    pub netns: PathBuf,
    /// Its addresses, one per IP family, in the order of the node's pod CIDRs.
    pub addresses: Vec<IpAddr>,
}

/// An error from changing a pod's network.
#[derive(Debug, thiserror::Error)]
pub enum PodNetworkError {
    /// No address is free. Retry after pods have been deleted.
    #[error(
        "all addresses of {range} are in use by pods: remove pods from this node, or give it a larger range \
         (`mesh up --pod-range`)"
    )]
    Exhausted {
        /// The exhausted pod CIDR.
        range: IpNet,
    },
    /// The remaining addresses wait for a [`Survey`]. Retry.
    #[error("the free addresses of {range} are held back until no Service or policy refers to their former pods")]
    Quarantined {
        /// The pod CIDR.
        range: IpNet,
    },
    /// The UID is not usable as a file name.
    #[error("{uid:?} is not a valid pod UID: use at most 128 letters, digits, `-`, `_` and `.`")]
    InvalidUid {
        /// The invalid UID.
        uid: String,
    },
    /// A kernel or file system operation failed. It can be retried.
    #[error("cannot {doing}")]
    Io {
        /// The operation.
        doing: String,
        /// The underlying error.
        source: io::Error,
    },
}

impl PodNetworkError {
    /// Returns a function for `map_err` that names the failed operation.
    fn io(doing: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let doing = doing.into();
        move |source| Self::Io { doing, source }
    }
}

/// A cloneable handle to the pod network. The state lives in the kernel and in files, so dropping the handle changes
/// nothing.
#[derive(Clone, Debug)]
pub struct PodNetwork(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    congestion: Mutex<Congestion>,
    /// The pod MTU in bytes.
    mtu: u32,
    /// `<stateDir>/netns`.
    directory: PathBuf,
    /// The node's network namespace.
    node: Namespace,
    ipam: Arc<Ipam>,
    /// Incremented whenever a pod gains or loses its addresses.
    changes: watch::Sender<u64>,
    /// Serializes the operations on each pod and bounds the total concurrency. A pod's lock is chosen by the hash of
    /// its UID.
    locks: [Arc<tokio::sync::Mutex<()>>; MAX_CONCURRENT],
}

impl PodNetwork {
    /// Like [`PodNetwork::resume`], for a network whose addresses need not survive a reboot.
    ///
    /// # Errors
    /// [`PodNetworkError::Io`], for example without root privileges.
    pub fn open(config: PodNetworkConfig) -> Result<Self, PodNetworkError> {
        let history = AddressHistory { dir: config.state_dir.clone(), reported: None };
        Self::resume(config, history)
    }

    /// Opens the pod network, with the calling thread's network namespace as the node's. Keeps attached pods, and
    /// cleans up partial attachments and leftovers from before a reboot. Blocks for a few milliseconds.
    ///
    /// # Errors
    /// [`PodNetworkError::Io`], for example without root privileges.
    pub fn resume(config: PodNetworkConfig, history: AddressHistory) -> Result<Self, PodNetworkError> {
        let directory = config.state_dir.join("netns");
        let directory = netns::prepare_directory(&directory)
            .map_err(PodNetworkError::io(format!("prepare {} for network namespace mounts", directory.display())))?;
        let node = Namespace::current().map_err(PodNetworkError::io("open the node's network namespace"))?;

        link::prepare_node(&config.ranges).map_err(PodNetworkError::io("prepare the node's network namespace"))?;

        let attached = find_attached(&directory, &node).map_err(PodNetworkError::io("list the attached pods"))?;

        Ok(Self(Arc::new(Shared {
            congestion: Mutex::default(),
            mtu: config.mtu,
            directory,
            node,
            ipam: Arc::new(Ipam::load(history, &config.ranges, attached)),
            changes: watch::Sender::default(),
            locks: std::array::from_fn(|_| Arc::default()),
        })))
    }

    /// Returns the address management.
    pub fn ipam(&self) -> Arc<Ipam> {
        self.0.ipam.clone()
    }

    /// Sets the TCP congestion control for pods that are attached from now on.
    ///
    /// # Errors
    /// Fails if the algorithm changed and the kernel does not support it. Pods then use the host's default.
    pub fn set_congestion(&self, congestion: &Congestion) -> io::Result<()> {
        let previous = std::mem::replace(&mut *self.0.congestion.lock(), congestion.clone());
        if previous.control == congestion.control { Ok(()) } else { congestion.check() }
    }

    /// Attaches a pod. If it is already attached, repairs anything that is missing and keeps its addresses.
    ///
    /// # Errors
    /// It is safe to retry after a [`PodNetworkError`].
    pub async fn attach(&self, uid: &str) -> Result<Attachment, PodNetworkError> {
        self.attach_in(uid, None).await
    }

    /// Like [`PodNetwork::attach`], but uses an existing namespace if one is given and the pod is not yet attached.
    ///
    /// # Errors
    /// It is safe to retry after a [`PodNetworkError`].
    pub async fn attach_in(&self, uid: &str, namespace: Option<&Path>) -> Result<Attachment, PodNetworkError> {
        let namespace = namespace.map(Path::to_owned);
        self.run_locked(uid, move |shared, uid| shared.attach(uid, namespace.as_deref())).await
    }

    /// Gives a pod only its network namespace, which a later [`PodNetwork::attach`] uses. Returns its path.
    ///
    /// # Errors
    /// It is safe to retry after a [`PodNetworkError`].
    pub async fn create_namespace(&self, uid: &str, existing: Option<&Path>) -> Result<PathBuf, PodNetworkError> {
        let existing = existing.map(Path::to_owned);
        let create = move |shared: &Shared, uid: &str| {
            let path = shared.path(uid)?;
            let created = link::namespace(&path, existing.as_deref());
            created.map(|_| path).map_err(PodNetworkError::io(format!("create the network namespace of pod {uid}")))
        };
        self.run_locked(uid, create).await
    }

    /// Detaches a pod, which keeps its addresses until it has ended. Succeeds if the pod is not
    /// attached. Any remaining pod processes keep a namespace with only `lo`.
    ///
    /// # Errors
    /// It is safe to retry after a [`PodNetworkError`].
    pub async fn detach(&self, uid: &str) -> Result<(), PodNetworkError> {
        self.run_locked(uid, Shared::detach).await
    }

    /// Returns all attached pods by UID, including those attached by earlier processes.
    pub fn attached(&self) -> Vec<(String, Attachment)> {
        let attachment = |(uid, addresses): (&String, &Vec<IpAddr>)| (uid.clone(), self.0.attachment(uid, addresses));
        self.0.ipam.attached().iter().map(attachment).collect()
    }

    /// Signals whenever a pod gains or loses its addresses. This happens before any process runs in the pod.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.0.changes.subscribe()
    }

    /// Adds pod CIDRs. Pods attached from now on also get an address from each.
    ///
    /// # Errors
    /// It is safe to retry after a [`PodNetworkError::Io`].
    pub async fn add_ranges(&self, ranges: Vec<IpNet>) -> Result<(), PodNetworkError> {
        self.run_locked(NO_POD, move |shared, _| shared.add_ranges(&ranges)).await
    }

    /// Restores the routes that reject unallocated pod addresses whenever another program deletes one. Returns only on
    /// failure.
    ///
    /// # Errors
    /// It is safe to retry after a [`PodNetworkError::Io`].
    pub async fn guard_routes(&self) -> Result<Infallible, PodNetworkError> {
        let failed = || PodNetworkError::io("watch the node's routes");
        let runtime = tokio::runtime::Handle::current();
        let open = move |shared: &Shared, _: &str| {
            // The monitor's socket must be opened in the node's namespace, and registered with the caller's runtime.
            let _entered = runtime.enter();
            shared.node.enter().and_then(|()| RouteMonitor::open()).map_err(failed())
        };
        let monitor = self.run_locked(NO_POD, open).await?;

        loop {
            // The monitor is already open, so a route that is deleted after this repair is not missed.
            self.run_locked(NO_POD, |shared, _| shared.restore_routes()).await?;

            // Wait until a route of this node is deleted, or notifications are lost.
            let is_foreign = |range: IpNet| !self.0.ipam.ranges().contains(&range);
            while monitor.deleted().await.map_err(failed())?.is_some_and(is_foreign) {}
        }
    }

    /// Detaches all pods and restores the node's namespace, for a node that leaves permanently.
    ///
    /// # Errors
    /// It is safe to retry after a [`PodNetworkError`].
    pub async fn dismantle(&self) -> Result<(), PodNetworkError> {
        for (uid, _) in self.attached() {
            self.detach(&uid).await?;
        }

        self.run_locked(NO_POD, |shared, _| shared.dismantle()).await
    }

    /// Runs `job` on a dedicated thread under the pod's lock. The job completes even if the caller is cancelled.
    async fn run_locked<T: Send + 'static>(
        &self,
        uid: &str,
        job: impl FnOnce(&Shared, &str) -> Result<T, PodNetworkError> + Send + 'static,
    ) -> Result<T, PodNetworkError> {
        let mut hasher = DefaultHasher::new();
        uid.hash(&mut hasher);
        let guard = self.0.locks[hasher.finish() as usize % MAX_CONCURRENT].clone().lock_owned().await;

        // The job enters other network namespaces, so it cannot run on tokio's pool. It owns the guard, so that a
        // cancelled caller does not release the lock early.
        let shared = self.0.clone();
        let uid = uid.to_owned();
        let (result_sender, result_receiver) = oneshot::channel();
        let run = move || {
            let _ = result_sender.send(job(&shared, &uid));
            drop(guard);
        };

        thread::Builder::new()
            .name("pod-network".into())
            .spawn(run)
            .map_err(PodNetworkError::io("start a thread for a pod's network"))?;

        let panicked = || PodNetworkError::io("change a pod's network")(io::Error::other("the thread panicked"));
        result_receiver.await.map_err(|_| panicked())?
    }
}

impl Shared {
    fn attach(&self, uid: &str, namespace: Option<&Path>) -> Result<Attachment, PodNetworkError> {
        let path = self.path(uid)?;
        let addresses = self.ipam.attach(uid)?;
        self.changes.send_modify(|count| *count += 1);

        let congestion = &self.congestion.lock().clone();
        let ranges = &self.ipam.ranges();
        let pod = link::Pod { uid, path: &path, namespace, addresses: &addresses, ranges, mtu: self.mtu, congestion };

        match link::attach(&pod, &self.node) {
            Ok(()) => Ok(self.attachment(uid, &addresses)),
            Err(error) => Err(PodNetworkError::io(format!("attach pod {uid}"))(error)),
        }
    }

    fn detach(&self, uid: &str) -> Result<(), PodNetworkError> {
        let path = self.path(uid)?;
        link::detach(uid, &path, &self.node).map_err(PodNetworkError::io(format!("detach pod {uid}")))?;

        if self.ipam.detach(uid) {
            self.changes.send_modify(|count| *count += 1);
        }
        Ok(())
    }

    fn add_ranges(&self, ranges: &[IpNet]) -> Result<(), PodNetworkError> {
        let prepared = self.node.enter().and_then(|()| link::prepare_node(ranges));
        prepared.map_err(PodNetworkError::io("prepare the node's network namespace for more ranges"))?;
        self.ipam.add_ranges(ranges);
        Ok(())
    }

    fn restore_routes(&self) -> Result<(), PodNetworkError> {
        // A dismantled network has no directory, and its routes must stay deleted.
        let ranges = if self.directory.exists() { self.ipam.ranges() } else { Vec::new() };
        link::restore_node(&ranges, &self.node).map_err(PodNetworkError::io("restore the pod routes"))
    }

    fn dismantle(&self) -> Result<(), PodNetworkError> {
        let ranges = self.ipam.ranges();
        link::release_node(&ranges, &self.node).map_err(PodNetworkError::io("remove the pod routes"))?;
        self.ipam.remove_file().map_err(PodNetworkError::io("remove the address allocation file"))?;

        let doing = format!("remove {}", self.directory.display());
        netns::remove_directory(&self.directory).map_err(PodNetworkError::io(doing))
    }

    fn attachment(&self, uid: &str, addresses: &[IpAddr]) -> Attachment {
        Attachment { netns: self.directory.join(uid), addresses: addresses.to_vec() }
    }

    /// Returns the mount point of a pod's network namespace. Fails if the UID is not a safe file name.
    fn path(&self, uid: &str) -> Result<PathBuf, PodNetworkError> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
        // A leading dot would permit `.` and `..`.
        if !(1..=MAX_UID).contains(&uid.len()) || !uid.bytes().all(is_allowed) || uid.starts_with('.') {
            return Err(PodNetworkError::InvalidUid { uid: uid.into() });
        }

        Ok(self.directory.join(uid))
    }
}

/// Returns the attached pods and their addresses according to the kernel. Removes all other entries from the directory.
fn find_attached(directory: &Path, node: &Namespace) -> io::Result<BTreeMap<String, Vec<IpAddr>>> {
    let mut attached = BTreeMap::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let Ok(uid) = entry.file_name().into_string() else { continue };

        let addresses = match Namespace::mounted(&entry.path())? {
            Some(pod) => link::addresses(&pod)?,
            None => Vec::new(),
        };

        if addresses.is_empty() {
            link::detach(&uid, &entry.path(), node)?;
        } else {
            attached.insert(uid, addresses);
        }
    }
    Ok(attached)
}
