//! The CSI drivers on this node and the volumes that they mount.
//!
//! Each operation is recorded next to the volume before the driver is called (`csi/record.rs`), so the volume is
//! unmounted even after a crash. `csi_node` publishes the drivers to the cluster. `mount` and `unmount` call them.
//!
//! See <https://github.com/container-storage-interface/spec/blob/master/spec.md>.

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use api_client::Api;
use api_json::Value;
use futures::future::BoxFuture;
use kubelet_core::root_dir::Root;
use parking_lot::Mutex;
use prost::Message;
use record::{Record, State};
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::{Code, Status};
use tracing::warn;
use wire::{Capabilities, Empty, NodeGetInfoResponse};

pub(crate) use self::error::OperationError;
use self::error::{CsiError, DriverNotFound};
pub(crate) use self::mount::MountMode;
use crate::Uid;
use crate::events::Recorder;
use crate::plugins::grpc::client::PluginClient;
use crate::plugins::plugin_watcher::wire::PluginInfo;
use crate::plugins::plugin_watcher::{self, PluginType, RegistrationError};
use crate::pods::pod_manager::PodManager;
use crate::volumes::mounts::blocking;

mod attachment;
pub mod csi_node;
mod error;
mod expand;
pub mod limits;
mod mount;
mod record;
pub mod republish;
pub mod unmount;
pub mod volume_stats;
mod wire;

/// The plugin type under which CSI drivers register.
pub(crate) const PLUGIN_TYPE: PluginType = PluginType { kind: "CSIPlugin", register, deregister };

/// How long to wait at startup for running drivers to be discovered.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(10);

/// Identifies one pod's use of a volume.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct VolumeKey {
    pod: Uid,
    /// The name of the PersistentVolume, or of the inline volume.
    volume: String,
}

/// The handles that volume operations use.
pub(crate) struct Handles {
    pub(crate) name: String,
    pub(crate) api: Api,
    pub(crate) recorder: Recorder,
    pub(crate) node: watch::Receiver<Option<Arc<Value>>>,
    pub(crate) pods: Arc<PodManager>,
    pub(crate) pods_dir: PathBuf,
}

/// Serializes the operations on one volume.
type VolumeLock = tokio::sync::Mutex<()>;

/// Tracks CSI drivers and their volumes on this node.
pub struct Csi {
    handles: Handles,
    root: Root,
    drivers: watch::Sender<BTreeMap<String, Driver>>,
    /// Set once the initial plugin discovery is complete.
    discovered: watch::Sender<bool>,
    /// Volumes that are mounted or being mounted, including those from an earlier run.
    volumes: Mutex<BTreeMap<VolumeKey, Record>>,
    /// By driver and volume handle.
    volume_locks: Mutex<HashMap<(String, String), Weak<VolumeLock>>>,
    /// The latest volume stats from the drivers.
    usage: Mutex<volume_stats::StatsByVolume>,
    /// Notified when `volumes` changes.
    changed: watch::Sender<()>,
}

impl std::fmt::Debug for Csi {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Csi").field("root", &self.root).finish_non_exhaustive()
    }
}

/// A registered CSI driver.
#[derive(Clone, Debug)]
struct Driver {
    socket: PluginClient,
    /// The socket's path as the driver reported it.
    endpoint: String,
    /// The driver's `NodeGetInfo` response.
    info: NodeGetInfoResponse,
}

impl Driver {
    async fn call<Q, A>(&self, method: &'static str, request: Q) -> Result<A, Status>
    where
        Q: Message + Send + Sync + 'static,
        A: Message + Default + Send + Sync + 'static,
    {
        self.socket.call(method, request).await
    }

    /// Returns the driver's node service capabilities.
    async fn capabilities(&self) -> Result<Vec<i32>, Status> {
        let response: Capabilities = self.call("/csi.v1.Node/NodeGetCapabilities", Empty {}).await?;
        Ok(response.all.iter().filter_map(|capability| Some(capability.rpc?.kind)).collect())
    }
}

impl Csi {
    /// Loads the volume records from the kubelet root directory.
    pub(crate) fn new(root: Root, handles: Handles) -> Self {
        Self {
            drivers: watch::Sender::new(BTreeMap::new()),
            discovered: watch::Sender::new(false),
            volumes: Mutex::new(record::load_all(&root)),
            volume_locks: Mutex::default(),
            usage: Mutex::default(),
            changed: watch::Sender::new(()),
            root,
            handles,
        }
    }

    /// Marks the initial plugin discovery as complete.
    pub(crate) fn discovered(&self) {
        self.discovered.send_if_modified(|discovered| !std::mem::replace(discovered, true));
    }

    /// Returns a receiver that is notified when the volumes change.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// Returns the pods that have CSI volumes.
    pub fn pods(&self) -> Vec<Uid> {
        let volumes = self.volumes.lock();
        volumes.iter().filter(|(_, record)| !record.is_unpublished).map(|(key, _)| key.pod.clone()).collect()
    }

    /// Returns whether a pod has CSI volumes.
    pub fn has(&self, uid: &str) -> bool {
        self.volumes.lock().iter().any(|(key, record)| key.pod == uid && !record.is_unpublished)
    }

    /// Returns a registered driver.
    async fn driver(&self, name: &str) -> Result<Driver, DriverNotFound> {
        // At startup, running drivers may not have been discovered yet.
        let mut discovered = self.discovered.subscribe();
        let _ = timeout(DISCOVERY_TIMEOUT, discovered.wait_for(|discovered| *discovered)).await.map(drop);

        self.drivers.borrow().get(name).cloned().ok_or_else(|| DriverNotFound { name: name.to_owned() })
    }

    /// Calls a registered driver, and returns the node ID that it reports.
    #[cfg(test)]
    pub(crate) async fn query_node_id(&self, name: &str) -> Option<String> {
        let driver = self.driver(name).await.ok()?;
        let info: NodeGetInfoResponse = driver.call("/csi.v1.Node/NodeGetInfo", Empty {}).await.unwrap();
        Some(info.id)
    }

    /// Returns the lock that serializes operations on a volume.
    fn volume_lock(&self, record: &Record) -> Arc<VolumeLock> {
        let mut volume_locks = self.volume_locks.lock();
        volume_locks.retain(|_, volume_lock| volume_lock.strong_count() > 0);

        let key = (record.driver.clone(), record.handle.clone());
        if let Some(volume_lock) = volume_locks.get(&key).and_then(Weak::upgrade) {
            return volume_lock;
        }

        let volume_lock = Arc::new(VolumeLock::default());
        volume_locks.insert(key, Arc::downgrade(&volume_lock));
        volume_lock
    }

    /// Returns whether another pod on this node has the same volume mounted.
    fn is_mounted_by_other(&self, key: &VolumeKey, record: &Record) -> bool {
        self.volumes
            .lock()
            .iter()
            .any(|(other_key, other)| other_key != key && other.state == State::Mounted && other.is_same(record))
    }

    /// Returns the staging path, which all pods that use the volume share.
    fn staging(&self, record: &Record) -> PathBuf {
        let plugin_dir = self.root.join("plugins/kubernetes.io/csi");
        if record.is_device() {
            return plugin_dir.join("volumeDevices/staging").join(&record.name);
        }

        plugin_dir.join(&record.driver).join(record::hash(&[&record.handle])).join("globalmount")
    }

    /// Returns the path at which a pod's volume is published.
    fn target(&self, key: &VolumeKey, record: &Record) -> PathBuf {
        self.root.target(&key.pod, &key.volume, record.is_device())
    }

    fn record(&self, key: &VolumeKey) -> Option<Record> {
        self.volumes.lock().get(key).cloned()
    }

    /// Updates a volume's state in memory and on disk.
    async fn set_state(&self, key: &VolumeKey, state: State) -> Result<(), CsiError> {
        let record = {
            let mut volumes = self.volumes.lock();
            let record = volumes.get_mut(key).ok_or(CsiError::NotNeeded)?;
            record.state = state;
            record.is_unpublished = false;
            record.clone()
        };
        self.changed.send_replace(());

        let root = self.root.clone();
        let uid = key.pod.clone();
        let saved = blocking(move || record.save(&root, &uid)).await;
        Ok(saved.inspect_err(|error| warn!(volume = key.volume, %error, "cannot write the volume record"))?)
    }
}

/// Returns whether a failed call is certainly not running any more. After a timeout or a broken connection, the driver
/// may still complete it.
fn is_final(status: &Status) -> bool {
    use Code::{Aborted, Cancelled, DeadlineExceeded, ResourceExhausted, Unavailable};
    let is_from_driver = std::error::Error::source(status).is_none();
    is_from_driver && ![Cancelled, DeadlineExceeded, Unavailable, ResourceExhausted, Aborted].contains(&status.code())
}

/// Registers a driver.
fn register(handles: &plugin_watcher::Handles, info: PluginInfo) -> BoxFuture<'_, Result<(), RegistrationError>> {
    Box::pin(async move {
        if !info.versions.iter().any(|version| version.trim_start_matches('v').starts_with("1.")) {
            return Err(RegistrationError::CsiVersion { name: info.name, versions: info.versions });
        }

        let socket = PluginClient::at(handles.csi.root.host_path(info.endpoint.as_ref()));
        let node_info: NodeGetInfoResponse = socket.call("/csi.v1.Node/NodeGetInfo", Empty {}).await?;
        if node_info.id.is_empty() {
            return Err(RegistrationError::NoNodeId);
        }

        let driver = Driver { socket, endpoint: info.endpoint, info: node_info };
        handles.csi.drivers.send_modify(|drivers| _ = drivers.insert(info.name, driver));

        // Pods may be waiting for this driver.
        handles.queue.wake_each(&handles.csi.pods());
        Ok(())
    })
}

/// Deregisters one instance of a driver. If that one was in use, `successor` takes over.
fn deregister(handles: &plugin_watcher::Handles, info: &PluginInfo, successor: Option<&PluginInfo>) {
    handles.csi.drivers.send_modify(|drivers| {
        let Some(successor) = successor else { return drop(drivers.remove(&info.name)) };

        if let Some(driver) = drivers.get_mut(&info.name).filter(|driver| driver.endpoint == info.endpoint) {
            driver.socket = PluginClient::at(handles.csi.root.host_path(successor.endpoint.as_ref()));
            driver.endpoint.clone_from(&successor.endpoint);
        }
    });
}
