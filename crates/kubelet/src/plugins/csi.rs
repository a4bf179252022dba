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

use crate::Uid;
use crate::context::KubeletContext;
use crate::plugins::grpc::client::{PluginClient, format_status};
use crate::plugins::plugin_watcher::PluginType;
use crate::plugins::plugin_watcher::wire::PluginInfo;

mod attachment;
pub mod csi_node;
mod expand;
pub mod limits;
mod mount;
mod record;
pub mod republish;
pub mod unmount;
pub mod volume_stats;
mod wire;

/// The plugin type under which CSI drivers register.
pub(crate) const PLUGIN_TYPE: PluginType =
    PluginType { kind: "CSIPlugin", register, deregister: |kubelet, info| deregister(kubelet, &info.name) };

/// How long to wait at startup for running drivers to be discovered.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(10);

/// A pod's UID and the name of a volume as the driver knows it.
type Key = (Uid, String);

/// Serializes the operations on one volume.
type VolumeLock = tokio::sync::Mutex<()>;

/// Tracks CSI drivers and their volumes on this node.
#[derive(Debug)]
pub struct Csi {
    root: Root,
    drivers: watch::Sender<BTreeMap<String, Driver>>,
    /// Set once the initial plugin discovery is complete.
    discovered: watch::Sender<bool>,
    /// Volumes that are mounted or being mounted, including those from an earlier run.
    volumes: Mutex<BTreeMap<Key, Record>>,
    volume_locks: Mutex<HashMap<(String, String), Weak<VolumeLock>>>,
    /// The latest volume stats from the drivers.
    usage: Mutex<volume_stats::StatsByVolume>,
    /// Notified when `volumes` changes.
    changed: watch::Sender<()>,
}

/// A registered CSI driver.
#[derive(Clone, Debug)]
struct Driver {
    socket: PluginClient,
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
        Ok(response.all.iter().filter_map(|one| Some(one.rpc?.kind)).collect())
    }
}

impl Csi {
    /// Loads the volume records from the kubelet root directory.
    pub fn new(root: Root) -> Self {
        Self {
            drivers: watch::Sender::new(BTreeMap::new()),
            discovered: watch::Sender::new(false),
            volumes: Mutex::new(record::load_all(&root)),
            volume_locks: Mutex::default(),
            usage: Mutex::default(),
            changed: watch::Sender::new(()),
            root,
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
        volumes.iter().filter(|(_, one)| !one.is_unpublished).map(|((uid, _), _)| uid.clone()).collect()
    }

    /// Returns whether a pod has CSI volumes.
    pub fn has(&self, uid: &str) -> bool {
        self.volumes.lock().iter().any(|((of, _), one)| of == uid && !one.is_unpublished)
    }

    /// Returns a registered driver. The error matches upstream, so that users can search for it.
    async fn driver(&self, name: &str) -> Result<Driver, String> {
        // At startup, running drivers may not have been discovered yet.
        let mut discovered = self.discovered.subscribe();
        let _ = timeout(DISCOVERY_TIMEOUT, discovered.wait_for(|discovered| *discovered)).await.map(drop);
        let found = self.drivers.borrow().get(name).cloned();
        found.ok_or_else(|| format!("driver name {name} not found in the list of registered CSI drivers"))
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
    fn is_mounted_by_other(&self, key: &Key, record: &Record) -> bool {
        self.volumes.lock().iter().any(|(of, one)| of != key && one.state == State::Mounted && one.is_same(record))
    }

    /// Returns the staging path, which all pods that use the volume share.
    fn staging(&self, record: &Record) -> PathBuf {
        let all = self.root.join("plugins/kubernetes.io/csi");
        match record.is_device() {
            true => all.join("volumeDevices/staging").join(&record.name),
            false => all.join(&record.driver).join(record::hash(&[&record.handle])).join("globalmount"),
        }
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
fn register(kubelet: &KubeletContext, info: PluginInfo) -> BoxFuture<'_, Result<(), String>> {
    Box::pin(async move {
        if !info.versions.iter().any(|version| version.trim_start_matches('v').starts_with("1.")) {
            let PluginInfo { name, versions, .. } = &info;
            return Err(format!("CSI driver {name:?}: none of the versions specified {versions:?} are supported"));
        }
        let socket = PluginClient::at(kubelet.csi.root.host_path(info.endpoint.as_ref()));
        let node_info: NodeGetInfoResponse =
            socket.call("/csi.v1.Node/NodeGetInfo", Empty {}).await.map_err(|status| format_status(&status))?;
        if node_info.id.is_empty() {
            return Err("error adding CSI driver node info: driverNodeID must not be empty".to_owned());
        }
        let driver = Driver { socket, info: node_info };
        kubelet.csi.drivers.send_modify(|drivers| _ = drivers.insert(info.name, driver));
        // Pods may be waiting for this driver.
        kubelet.csi.pods().iter().for_each(|uid| kubelet.wake(uid));
        Ok(())
    })
}

fn deregister(kubelet: &KubeletContext, name: &str) {
    kubelet.csi.drivers.send_modify(|drivers| _ = drivers.remove(name));
}

/// Updates a volume's state in memory and on disk.
async fn set_state(kubelet: &KubeletContext, key: &Key, state: State) -> Result<(), String> {
    let record = {
        let mut volumes = kubelet.csi.volumes.lock();
        let record = volumes.get_mut(key).ok_or("the pod no longer needs the volume")?;
        (record.state, record.is_unpublished) = (state, false);
        record.clone()
    };
    kubelet.csi.changed.send_replace(());
    let (root, uid) = (kubelet.csi.root.clone(), key.0.clone());
    let saved = crate::volumes::mounts::blocking(move || record.save(&root, &uid)).await;
    saved.inspect_err(|error| warn!(volume = key.1, error, "cannot write the volume record"))
}
