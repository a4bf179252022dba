//! Dynamic resource allocation (DRA). Drivers prepare a pod's claimed devices before its sandbox is created, and
//! unprepare them after its containers have exited.
//!
//! State is checkpointed before and after each driver call, so a restarted kubelet neither repeats nor forgets one. CDI
//! spec files on the node describe what a container needs for its devices (`devices/cdi.rs`).
//!
//! See <https://github.com/kubernetes/kubelet/blob/master/pkg/apis/dra/v1/api.proto>.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use api::kinds::read::{items, text};
use api::kinds::resource_claim::{RESOURCE_CLAIM, claim_of_pod};
use api::meta;
use api_json::Value;
use container_runtime::ContainerSpec;
use driver::Driver;
use futures::future::BoxFuture;
use health::HealthCache;
use kubelet_core::Observed;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::warn;

use crate::Uid;
use crate::context::KubeletContext;
use crate::plugins::devices::cdi;
use crate::plugins::grpc::client::PluginClient;
use crate::plugins::plugin_watcher::PluginType;
use crate::plugins::plugin_watcher::wire::PluginInfo;
use crate::pods::checkpoint;

mod driver;
pub(crate) mod health;
pub mod resource_slices;
mod wire;

/// The plugin type under which DRA drivers register.
pub(crate) const PLUGIN_TYPE: PluginType = PluginType { kind: "DRAPlugin", register, deregister };

/// How long to wait at startup for running drivers to be discovered.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(10);

/// Tracks DRA drivers and the claims that they have prepared.
#[derive(Debug)]
pub struct DraManager {
    /// The checkpoint file.
    file: PathBuf,
    /// The instances of each driver, oldest first. There are two during a rolling update, and the newest is used.
    drivers: watch::Sender<BTreeMap<String, Vec<Driver>>>,
    health: HealthCache,
    /// Set once the initial plugin discovery is complete.
    discovered: watch::Sender<bool>,
    /// The claims that drivers were asked to prepare, by UID.
    records: Mutex<BTreeMap<Uid, Record>>,
    /// Per-claim locks that serialize driver calls.
    claim_locks: Mutex<HashMap<Uid, Weak<tokio::sync::Mutex<()>>>>,
}

/// The checkpointed state of a claim on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Record {
    pub(crate) namespace: String,
    pub(crate) name: String,
    drivers: BTreeSet<String>,
    /// UIDs of the pods that use the claim.
    pods: BTreeSet<Uid>,
    /// Whether all drivers have prepared it.
    is_ready: bool,
    pub(crate) devices: Vec<Device>,
}

/// A prepared device.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Device {
    pub(crate) driver: String,
    pub(crate) pool: String,
    pub(crate) device: String,
    /// The claim's requests that the device satisfies. Empty means all.
    requests: Vec<String>,
    /// CDI device IDs.
    pub(crate) cdi: Vec<String>,
}

/// Loads the checkpoint. A missing file gives an empty state.
fn load_checkpoint(file: &Path) -> BTreeMap<Uid, Record> {
    let Ok(text) = std::fs::read(file) else { return BTreeMap::new() };
    let records = serde_json::from_slice(&text);
    records.unwrap_or_else(|error| {
        warn!(%error, file = %file.display(), "the DRA checkpoint is corrupt; the claims in it may never be unprepared");
        BTreeMap::new()
    })
}

impl DraManager {
    /// Loads the state from the checkpoint `file`.
    pub fn new(file: PathBuf) -> Self {
        let records = Mutex::new(load_checkpoint(&file));
        Self {
            file,
            drivers: watch::Sender::new(BTreeMap::new()),
            health: HealthCache::default(),
            discovered: watch::Sender::new(false),
            records,
            claim_locks: Mutex::default(),
        }
    }

    /// Marks the initial plugin discovery as complete.
    pub(crate) fn discovered(&self) {
        self.discovered.send_if_modified(|discovered| !std::mem::replace(discovered, true));
    }

    /// Returns the pods that have prepared claims.
    pub fn pods(&self) -> Vec<Uid> {
        self.records.lock().values().flat_map(|record| record.pods.iter().cloned()).collect()
    }

    /// Returns whether a pod has prepared claims.
    pub fn has(&self, pod: &str) -> bool {
        self.records.lock().values().any(|record| record.pods.contains(pod))
    }

    /// Returns a container's claims, each with only the devices for that container.
    pub(crate) fn of_container(&self, pod: &Value, container: &str) -> Vec<Record> {
        let records = self.records.lock();
        let named = |(claim, request): &(String, String)| {
            let mut own = records.values().find(|one| one.name == *claim && one.pods.contains(meta::uid(pod)))?.clone();
            own.devices.retain(|device| device.is_for(request));
            Some(own)
        };
        container_requests(pod, container).iter().filter_map(named).collect()
    }

    /// Adds the health of each container's claimed devices to `observed`.
    pub(crate) fn observe(&self, pod: &Value, observed: &mut Observed) {
        let records = self.records.lock();
        for container in items(pod, "/spec/containers") {
            for reference in items(container, "/resources/claims") {
                let claim = claim_name(pod, reference);
                let is_it =
                    |record: &&Record| Some(record.name.as_str()) == claim && record.pods.contains(meta::uid(pod));
                let (name, request) = (text(reference, "/name"), text(reference, "/request"));
                let resource =
                    if request.is_empty() { format!("claim:{name}") } else { format!("claim:{name}/{request}") };
                let devices = records.values().find(is_it).into_iter().flat_map(|record| &record.devices);
                for device in devices.filter(|device| device.is_for(request)) {
                    let resources = observed.devices.entry(text(container, "/name").to_owned()).or_default();
                    resources.entry(resource.clone()).or_default().insert(device.id(), self.health.get(device));
                }
            }
        }
    }

    /// Applies the CDI edits for a container's claimed devices to its spec.
    ///
    /// # Errors
    /// Fails if no CDI spec describes one of the devices.
    pub(crate) fn apply_devices(&self, pod: &Value, spec: &mut ContainerSpec) -> Result<(), String> {
        let records = self.of_container(pod, &spec.name);
        let names = records.into_iter().flat_map(|record| record.devices).flat_map(|device| device.cdi).collect();
        cdi::inject_devices(&names, cdi::DIRS, spec)
    }

    /// Prepares all of a pod's claims.
    ///
    /// # Errors
    /// Fails, in upstream's wording, if a driver returns an error or is not registered.
    pub(crate) async fn prepare(&self, kubelet: &KubeletContext, pod: &Value) -> Result<(), String> {
        for name in names(pod)? {
            let namespace = meta::namespace(pod);
            if self.is_ready(namespace, &name, meta::uid(pod)) {
                continue;
            }
            let claim = kubelet.api.get(&RESOURCE_CLAIM, namespace, &name).await;
            let claim = claim.map_err(|error| format!("fetch ResourceClaim {name}: {error}"))?;
            let uid = meta::uid(pod);
            if !items(&claim, "/status/reservedFor").iter().any(|one| text(one, "/uid") == uid) {
                let (pod, claim) = (meta::name(pod), meta::uid(&claim));
                return Err(format!("pod {pod} ({uid}) is not allowed to use ResourceClaim {name} ({claim})"));
            }
            self.prepare_one(&claim, uid).await?;
        }
        Ok(())
    }

    fn is_ready(&self, namespace: &str, name: &str, pod: &str) -> bool {
        let is_it = |one: &&Record| one.name == name && one.namespace == namespace && one.pods.contains(pod);
        self.records.lock().values().find(is_it).is_some_and(|one| one.is_ready)
    }

    /// A force-deleted pod may still use the devices of an earlier claim with this name, which the scheduler has
    /// already given to the new one.
    fn check_no_predecessor(&self, claim: &Value) -> Result<(), String> {
        let (namespace, name, records) = (meta::namespace(claim), meta::name(claim), self.records.lock());
        let is_predecessor = |(_, one): &(&Uid, &Record)| one.namespace == namespace && one.name == name;
        match records.iter().find(is_predecessor).filter(|_| !records.contains_key(meta::uid(claim))) {
            Some((uid, _)) => Err(format!(
                "old ResourceClaim with same name {name} and different UID {uid} still exists (previous pod force-deleted?!)"
            )),
            None => Ok(()),
        }
    }

    async fn prepare_one(&self, claim: &Value, pod: &str) -> Result<(), String> {
        let uid = meta::uid(claim);
        let claim_lock = self.claim_lock(uid);
        let _guard = claim_lock.lock().await;
        self.check_no_predecessor(claim)?;
        let results = items(claim, "/status/allocation/devices/results");
        let drivers: BTreeSet<String> = results.iter().map(|one| text(one, "/driver").to_owned()).collect();
        let mut resolved = Vec::new();
        for name in &drivers {
            resolved.push((name, self.driver(name).await?));
        }
        let is_ready = self.update(|records| {
            let record = records.entry(uid.to_owned()).or_default();
            (record.namespace, record.name) = (meta::namespace(claim).to_owned(), meta::name(claim).to_owned());
            record.drivers.clone_from(&drivers);
            record.pods.insert(pod.to_owned());
            record.is_ready
        })?;
        if is_ready {
            return Ok(());
        }
        let mut devices = Vec::new();
        for (name, driver) in resolved {
            devices.extend(driver.prepare(name, claim).await?);
        }
        self.update(|records| {
            if let Some(record) = records.get_mut(uid) {
                (record.is_ready, record.devices) = (true, devices);
            }
        })
    }

    /// Releases a pod's claims, and unprepares those that no other pod uses.
    ///
    /// # Errors
    /// Fails if a driver returns an error or is not registered.
    pub(crate) async fn release(&self, pod: &str) -> Result<(), String> {
        let own = |(uid, record): (&Uid, &Record)| record.pods.contains(pod).then(|| uid.clone());
        let claims: Vec<Uid> = self.records.lock().iter().filter_map(own).collect();
        for uid in claims {
            let claim_lock = self.claim_lock(&uid);
            let _guard = claim_lock.lock().await;
            let Some(record) = self.records.lock().get(&uid).cloned() else { continue };
            if record.pods.iter().all(|other| other == pod) {
                for name in &record.drivers {
                    self.driver(name).await?.unprepare(&uid, &record).await?;
                }
            }
            self.update(|records| {
                if let Some(record) = records.get_mut(&uid) {
                    record.pods.remove(pod);
                }
                records.retain(|_, record| !record.pods.is_empty());
            })?;
        }
        Ok(())
    }

    /// Updates the state and writes the checkpoint.
    fn update<T>(&self, change: impl FnOnce(&mut BTreeMap<Uid, Record>) -> T) -> Result<T, String> {
        let mut records = self.records.lock();
        let result = change(&mut records);
        let text = serde_json::to_vec(&*records).map_err(|error| error.to_string())?;
        checkpoint::write(&self.file, &text).map_err(|error| format!("checkpoint ResourceClaim state: {error}"))?;
        Ok(result)
    }

    fn claim_lock(&self, claim: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut claim_locks = self.claim_locks.lock();
        claim_locks.retain(|_, claim_lock| claim_lock.strong_count() > 0);
        if let Some(claim_lock) = claim_locks.get(claim).and_then(Weak::upgrade) {
            return claim_lock;
        }
        let claim_lock = Arc::default();
        claim_locks.insert(claim.to_owned(), Arc::downgrade(&claim_lock));
        claim_lock
    }

    async fn driver(&self, name: &str) -> Result<Driver, String> {
        // At startup, running drivers may not have been discovered yet.
        let mut discovered = self.discovered.subscribe();
        let _ = timeout(DISCOVERY_TIMEOUT, discovered.wait_for(|discovered| *discovered)).await.map(drop);
        let found = self.drivers.borrow().get(name).and_then(|instances| instances.last()).cloned();
        found.ok_or_else(|| format!("DRA driver {name} is not registered"))
    }
}

impl Device {
    /// Returns the ID in a container's status: the first CDI name, if there is one.
    fn id(&self) -> String {
        self.cdi.first().cloned().unwrap_or_else(|| format!("{}/{}/{}", self.driver, self.pool, self.device))
    }

    /// Returns whether the device satisfies `request`, ignoring subrequest names. An empty request matches all.
    fn is_for(&self, request: &str) -> bool {
        let short = |name: &str| name.split('/').next().unwrap_or_default().to_owned();
        let mut names = self.requests.iter();
        request.is_empty() || self.requests.is_empty() || names.any(|one| short(one) == short(request))
    }
}

/// Returns the names of a pod's ResourceClaims.
fn names(pod: &Value) -> Result<Vec<String>, String> {
    let mut names = Vec::new();
    for entry in items(pod, "/spec/resourceClaims") {
        let has_status = items(pod, "/status/resourceClaimStatuses").iter().any(|one| one["name"] == entry["name"]);
        match claim_of_pod(pod, entry) {
            Some(name) => names.push(name.to_owned()),
            // No claim was needed for this entry.
            None if has_status => {}
            None => {
                let (namespace, name) = (meta::namespace(pod), meta::name(pod));
                return Err(format!("pod \"{namespace}/{name}\": ResourceClaim not created yet"));
            }
        }
    }
    names.extend(extended(pod).map(str::to_owned));
    Ok(names)
}

/// Returns the claim for extended resources that DRA drivers provide instead of device plugins.
fn extended(pod: &Value) -> Option<&str> {
    pod.pointer("/status/extendedResourceClaimStatus/resourceClaimName").and_then(Value::as_str)
}

/// Returns the name of the ResourceClaim that an entry of a container's `resources.claims` refers to.
fn claim_name<'a>(pod: &'a Value, reference: &Value) -> Option<&'a str> {
    let entry = items(pod, "/spec/resourceClaims").iter().find(|entry| entry["name"] == reference["name"])?;
    claim_of_pod(pod, entry)
}

/// Returns a container's (claim, request) pairs. An empty request means all.
fn container_requests(pod: &Value, container: &str) -> Vec<(String, String)> {
    let lists = ["/spec/initContainers", "/spec/containers", "/spec/ephemeralContainers"];
    let spec = lists.iter().flat_map(|list| items(pod, list)).find(|one| text(one, "/name") == container);
    let mut all = Vec::new();
    for one in spec.map(|spec| items(spec, "/resources/claims")).unwrap_or_default() {
        all.extend(claim_name(pod, one).map(|claim| (claim.to_owned(), text(one, "/request").to_owned())));
    }
    let mapped = items(pod, "/status/extendedResourceClaimStatus/requestMappings").iter();
    let mapped = mapped.filter(|one| text(one, "/containerName") == container);
    all.extend(mapped.filter_map(|one| Some((extended(pod)?.to_owned(), text(one, "/requestName").to_owned()))));
    all
}

/// Registers a driver.
fn register(kubelet: &KubeletContext, info: PluginInfo) -> BoxFuture<'_, Result<(), String>> {
    let socket = PluginClient::at(kubelet.node_info().root.host_path(info.endpoint.as_ref()));
    let registered = Driver::of(socket, &info).map(|driver| {
        kubelet.claims.drivers.send_modify(|drivers| {
            let instances = drivers.entry(info.name).or_default();
            instances.retain(|other| other.endpoint != driver.endpoint);
            instances.push(driver);
        });
        // Pods may be waiting for this driver.
        kubelet.claims.pods().iter().for_each(|uid| kubelet.wake(uid));
    });
    Box::pin(std::future::ready(registered))
}

/// Deregisters one instance of a driver. If an older one is still registered, it takes over.
fn deregister(kubelet: &KubeletContext, info: &PluginInfo) {
    kubelet.claims.drivers.send_modify(|drivers| {
        if let Some(instances) = drivers.get_mut(&info.name) {
            instances.retain(|driver| driver.endpoint != info.endpoint);
        }
        drivers.retain(|_, instances| !instances.is_empty());
    });
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    fn pod() -> Value {
        json!({
            "metadata": { "namespace": "n", "name": "p", "uid": "u" },
            "spec": {
                "resourceClaims": [
                    { "name": "gpu", "resourceClaimTemplateName": "t" }, { "name": "nic", "resourceClaimName": "shared" },
                    { "name": "none", "resourceClaimTemplateName": "t" },
                ],
                "containers": [
                    { "name": "a", "resources": { "claims": [{ "name": "gpu", "request": "big" }] } },
                    { "name": "b", "resources": { "claims": [{ "name": "gpu" }, { "name": "nic" }] } },
                    { "name": "c" },
                ],
            },
            "status": { "resourceClaimStatuses": [{ "name": "gpu", "resourceClaimName": "p-gpu" }, { "name": "none" }] },
        })
    }

    fn device(name: &str, requests: &[&str]) -> Device {
        let requests = requests.iter().map(|one| (*one).to_owned()).collect();
        Device { device: name.into(), requests, ..Device::default() }
    }

    #[test]
    fn recreated_claim_waits_until_the_old_one_is_unprepared() {
        let dir = tempfile::tempdir().unwrap();
        let claims = DraManager::new(dir.path().join("claims.json"));
        let old = Record { namespace: "n".into(), name: "gpu".into(), ..Record::default() };
        claims.update(|records| records.insert("old".into(), old)).unwrap();
        let may_prepare = |namespace: &str, uid: &str| {
            claims
                .check_no_predecessor(&json!({ "metadata": { "namespace": namespace, "name": "gpu", "uid": uid } }))
                .is_ok()
        };
        assert_eq!([may_prepare("n", "new"), may_prepare("n", "old"), may_prepare("m", "new")], [false, true, true]);
        claims.update(BTreeMap::clear).unwrap();
        assert!(may_prepare("n", "new"));
    }

    #[test]
    fn container_gets_only_its_requested_devices() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("claims.json");
        let claims = DraManager::new(file.clone());
        let record = |name: &str, devices: Vec<Device>| Record {
            namespace: "n".into(),
            name: name.into(),
            pods: BTreeSet::from(["u".to_owned()]),
            is_ready: true,
            devices,
            ..Record::default()
        };
        let gpus = vec![device("1", &["big/first"]), device("2", &["small"]), device("3", &[])];
        claims.update(|all| all.insert("1".into(), record("p-gpu", gpus))).unwrap();
        claims.update(|all| all.insert("2".into(), record("shared", vec![device("4", &[])]))).unwrap();
        // The checkpoint survives a restart.
        let claims = DraManager::new(file);
        let check = |container: &str, expect: &str| {
            let all = claims.of_container(&pod(), container).into_iter().flat_map(|one| one.devices);
            assert_eq!(all.map(|one| one.device).collect::<String>(), expect);
        };
        check("a", "13");
        check("b", "1234");
        check("c", "");
        let mut observed = Observed::default();
        claims.observe(&pod(), &mut observed);
        let reported = |container: &str| -> Vec<(&str, usize)> {
            observed.devices[container].iter().map(|(name, devices)| (name.as_str(), devices.len())).collect()
        };
        assert_eq!(reported("a"), [("claim:gpu/big", 2)]);
        assert_eq!(reported("b"), [("claim:gpu", 3), ("claim:nic", 1)]);
        assert_eq!(names(&pod()), Ok(vec!["p-gpu".to_owned(), "shared".to_owned()]));
        assert!(claims.has("u") && claims.is_ready("n", "shared", "u") && !claims.is_ready("n", "shared", "other"));
    }
}
