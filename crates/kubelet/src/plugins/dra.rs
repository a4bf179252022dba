//! Dynamic resource allocation (DRA). Drivers prepare a pod's claimed devices before its sandbox is created, and
//! unprepare them after its containers have exited.
//!
//! State is checkpointed before and after each driver call, so a restarted kubelet neither repeats nor forgets one. CDI
//! spec files on the node describe what a container needs for its devices (`devices/cdi.rs`).
//!
//! See <https://github.com/kubernetes/kubelet/blob/master/pkg/apis/dra/v1/api.proto>.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use api::kinds::resource_claim::{RESOURCE_CLAIM, claim_of_pod};
use api_client::Api;
use api_common::ApiError;
use api_views::{CoreResourceClaim, Pod, ResourceClaim, ResourceRequirements};
use container_runtime::ContainerSpec;
use driver::Driver;
use futures::future::BoxFuture;
use health::HealthCache;
use kubelet_core::Observed;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::Status;
use tracing::warn;

use crate::Uid;
use crate::plugins::devices::cdi::{self, CdiError};
use crate::plugins::grpc::client::{PluginClient, format_status};
use crate::plugins::plugin_watcher::wire::PluginInfo;
use crate::plugins::plugin_watcher::{self, PluginType, RegistrationError};
use crate::pods::checkpoint;

mod driver;
pub(crate) mod health;
pub mod resource_slices;
mod wire;

/// The plugin type under which DRA drivers register.
pub(crate) const PLUGIN_TYPE: PluginType = PluginType { kind: "DRAPlugin", register, deregister };

/// How long to wait at startup for running drivers to be discovered.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a claim could not be prepared or unprepared, in upstream's wording.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DraError {
    #[error("pod \"{namespace}/{pod}\": ResourceClaim not created yet")]
    NotCreated { namespace: String, pod: String },
    #[error("fetch ResourceClaim {claim}: {cause}")]
    Fetch { claim: String, cause: ApiError },
    #[error("pod {pod} ({pod_uid}) is not allowed to use ResourceClaim {claim} ({claim_uid})")]
    NotReserved { pod: String, pod_uid: Uid, claim: String, claim_uid: Uid },
    #[error(
        "old ResourceClaim with same name {claim} and different UID {uid} still exists (previous pod force-deleted?!)"
    )]
    Predecessor { claim: String, uid: Uid },
    #[error("DRA driver {driver} is not registered")]
    NotRegistered { driver: String },
    #[error("{method}: {}", format_status(status))]
    Rpc { method: &'static str, status: Status },
    #[error("{method} skipped 1 ResourceClaims")]
    Skipped { method: &'static str },
    #[error("{method} failed for ResourceClaim {claim}: {message}")]
    Driver { method: &'static str, claim: String, message: String },
    #[error("checkpoint ResourceClaim state: {0}")]
    Checkpoint(io::Error),
}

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
    pub(crate) fn of_container(&self, pod: &Pod, container: &str) -> Vec<Record> {
        let records = self.records.lock();

        let mut claims = Vec::new();
        for ClaimRequest { claim, request } in container_requests(pod, container) {
            let Some(mut record) = find_record(&records, pod, claim).cloned() else { continue };
            record.devices.retain(|device| device.is_for(request));
            claims.push(record);
        }

        claims
    }

    /// Adds the health of each container's claimed devices to `observed`.
    pub(crate) fn observe(&self, pod: &Pod, observed: &mut Observed) {
        let records = self.records.lock();
        for container in pod.spec().containers() {
            for reference in container.resources().claims() {
                let Some(claim) = claim_name(pod, reference) else { continue };
                let Some(record) = find_record(&records, pod, claim) else { continue };

                for device in record.devices.iter().filter(|device| device.is_for(reference.request())) {
                    let resources = observed.devices.entry(container.name().to_owned()).or_default();
                    resources.entry(status_name(reference)).or_default().insert(device.id(), self.health.get(device));
                }
            }
        }
    }

    /// Applies the CDI edits for a container's claimed devices to its spec.
    ///
    /// # Errors
    /// Fails if no CDI spec describes one of the devices.
    pub(crate) fn apply_devices(&self, pod: &Pod, spec: &mut ContainerSpec) -> Result<(), CdiError> {
        let records = self.of_container(pod, &spec.name);
        let names = records.into_iter().flat_map(|record| record.devices).flat_map(|device| device.cdi).collect();
        cdi::inject_devices(&names, cdi::DIRS, spec)
    }

    /// Prepares all of a pod's claims.
    ///
    /// # Errors
    /// Fails, in upstream's wording, if a driver returns an error or is not registered.
    pub(crate) async fn prepare(&self, api: &Api, pod: &Pod) -> Result<(), DraError> {
        let namespace = pod.metadata().namespace();
        let uid = pod.metadata().uid();

        for name in claim_names(pod)? {
            if self.is_ready(namespace, &name, uid) {
                continue;
            }

            let claim = match api.get(&RESOURCE_CLAIM, namespace, &name).await {
                Ok(claim) => ResourceClaim::from(claim),
                Err(cause) => return Err(DraError::Fetch { claim: name, cause }),
            };
            if !claim.status().reserved_for().iter().any(|consumer| consumer.uid() == uid) {
                return Err(DraError::NotReserved {
                    pod: pod.metadata().name().to_owned(),
                    pod_uid: uid.to_owned(),
                    claim: name,
                    claim_uid: claim.metadata().uid().to_owned(),
                });
            }

            self.prepare_claim(&claim, uid).await?;
        }

        Ok(())
    }

    /// Returns whether the claim `name` is already prepared and recorded for the pod with the UID `pod`.
    fn is_ready(&self, namespace: &str, name: &str, pod: &str) -> bool {
        let is_match =
            |record: &&Record| record.name == name && record.namespace == namespace && record.pods.contains(pod);
        self.records.lock().values().find(is_match).is_some_and(|record| record.is_ready)
    }

    /// Fails if another claim with the same name is still recorded. A force-deleted pod may still use that claim's
    /// devices, which the scheduler has already given to the new one.
    fn check_no_predecessor(&self, claim: &ResourceClaim) -> Result<(), DraError> {
        let metadata = claim.metadata();
        let records = self.records.lock();
        if records.contains_key(metadata.uid()) {
            return Ok(());
        }

        for (uid, record) in records.iter() {
            if record.namespace == metadata.namespace() && record.name == metadata.name() {
                return Err(DraError::Predecessor { claim: record.name.clone(), uid: uid.clone() });
            }
        }
        Ok(())
    }

    /// Records that the pod with the UID `pod` uses a claim, and has each of its drivers prepare it unless it is ready.
    async fn prepare_claim(&self, claim: &ResourceClaim, pod: &str) -> Result<(), DraError> {
        let uid = claim.metadata().uid();
        let claim_lock = self.claim_lock(uid);
        let _guard = claim_lock.lock().await;
        self.check_no_predecessor(claim)?;

        let results = claim.status().allocation().devices().results();
        let drivers: BTreeSet<String> = results.iter().map(|result| result.driver().to_owned()).collect();
        let mut resolved = Vec::new();
        for name in &drivers {
            resolved.push((name, self.driver(name).await?));
        }

        // The claim is recorded before any driver is called, so that it is unprepared even after a crash.
        let is_ready = self.update(|records| {
            let record = records.entry(uid.to_owned()).or_default();
            record.namespace = claim.metadata().namespace().to_owned();
            record.name = claim.metadata().name().to_owned();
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
                record.devices = devices;
                record.is_ready = true;
            }
        })
    }

    /// Releases a pod's claims, and unprepares those that no other pod uses.
    ///
    /// # Errors
    /// Fails if a driver returns an error or is not registered.
    pub(crate) async fn release(&self, pod: &str) -> Result<(), DraError> {
        let claims: Vec<Uid> = self
            .records
            .lock()
            .iter()
            .filter(|(_, record)| record.pods.contains(pod))
            .map(|(uid, _)| uid.clone())
            .collect();

        for uid in claims {
            let claim_lock = self.claim_lock(&uid);
            let _guard = claim_lock.lock().await;

            let Some(record) = self.records.lock().get(&uid).cloned() else { continue };
            let is_last_user = record.pods.iter().all(|user| user == pod);
            if is_last_user {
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
    fn update<T>(&self, change: impl FnOnce(&mut BTreeMap<Uid, Record>) -> T) -> Result<T, DraError> {
        let mut records = self.records.lock();
        let result = change(&mut records);

        let json = serde_json::to_vec(&*records).map_err(|error| DraError::Checkpoint(error.into()))?;
        checkpoint::write(&self.file, &json).map_err(DraError::Checkpoint)?;
        Ok(result)
    }

    /// Returns the lock that serializes operations on the claim with this UID. It exists only while it is in use.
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

    async fn driver(&self, name: &str) -> Result<Driver, DraError> {
        // At startup, running drivers may not have been discovered yet.
        let mut discovered = self.discovered.subscribe();
        let _ = timeout(DISCOVERY_TIMEOUT, discovered.wait_for(|discovered| *discovered)).await.map(drop);

        let newest = self.drivers.borrow().get(name).and_then(|instances| instances.last()).cloned();
        newest.ok_or_else(|| DraError::NotRegistered { driver: name.to_owned() })
    }
}

impl Device {
    /// Returns the ID in a container's status: the first CDI name, if there is one.
    fn id(&self) -> String {
        self.cdi.first().cloned().unwrap_or_else(|| format!("{}/{}/{}", self.driver, self.pool, self.device))
    }

    /// Returns whether the device satisfies `request`, ignoring subrequest names. An empty request matches all.
    fn is_for(&self, request: &str) -> bool {
        if request.is_empty() || self.requests.is_empty() {
            return true;
        }

        self.requests.iter().any(|satisfied| without_subrequest(satisfied) == without_subrequest(request))
    }
}

fn without_subrequest(request: &str) -> &str {
    request.split('/').next().unwrap_or_default()
}

fn find_record<'a>(records: &'a BTreeMap<Uid, Record>, pod: &Pod, claim: &str) -> Option<&'a Record> {
    records.values().find(|record| record.name == claim && record.pods.contains(pod.metadata().uid()))
}

/// Returns the name of a container's claim in `allocatedResourcesStatus`.
fn status_name(reference: &CoreResourceClaim) -> String {
    match reference.request() {
        "" => format!("claim:{}", reference.name()),
        request => format!("claim:{}/{request}", reference.name()),
    }
}

/// Returns the names of a pod's ResourceClaims.
fn claim_names(pod: &Pod) -> Result<Vec<String>, DraError> {
    let mut names = Vec::new();
    for entry in pod.spec().resource_claims() {
        let has_status = pod.status().resource_claim_statuses().iter().any(|status| status.name() == entry.name());
        match claim_of_pod(pod.as_value(), entry.as_value()) {
            Some(name) => names.push(name.to_owned()),
            // No claim was needed for this entry.
            None if has_status => {}
            None => {
                let namespace = pod.metadata().namespace().to_owned();
                return Err(DraError::NotCreated { namespace, pod: pod.metadata().name().to_owned() });
            }
        }
    }

    names.extend(extended_resource_claim(pod).map(str::to_owned));
    Ok(names)
}

/// Returns the claim for extended resources that DRA drivers provide instead of device plugins.
fn extended_resource_claim(pod: &Pod) -> Option<&str> {
    pod.status().extended_resource_claim_status().resource_claim_name_opt()
}

/// Returns the name of the ResourceClaim that an entry of a container's `resources.claims` refers to.
fn claim_name<'a>(pod: &'a Pod, reference: &CoreResourceClaim) -> Option<&'a str> {
    let entry = pod.spec().resource_claims().iter().find(|entry| entry.name() == reference.name())?;
    claim_of_pod(pod.as_value(), entry.as_value())
}

/// The part of a ResourceClaim that a container uses.
struct ClaimRequest<'a> {
    claim: &'a str,
    /// Empty means all of the claim's requests.
    request: &'a str,
}

/// Returns the claim requests that a container uses, including those generated for its extended resources.
fn container_requests<'a>(pod: &'a Pod, container: &str) -> Vec<ClaimRequest<'a>> {
    let mut requests = Vec::new();

    let references = container_resources(pod, container).map(ResourceRequirements::claims).unwrap_or_default();
    for reference in references {
        if let Some(claim) = claim_name(pod, reference) {
            requests.push(ClaimRequest { claim, request: reference.request() });
        }
    }

    if let Some(claim) = extended_resource_claim(pod) {
        for mapping in pod.status().extended_resource_claim_status().request_mappings() {
            if mapping.container_name() == container {
                requests.push(ClaimRequest { claim, request: mapping.request_name() });
            }
        }
    }

    requests
}

fn container_resources<'a>(pod: &'a Pod, name: &str) -> Option<&'a ResourceRequirements> {
    let spec = pod.spec();
    let mut containers = spec.init_containers().iter().chain(spec.containers());
    if let Some(container) = containers.find(|container| container.name() == name) {
        return Some(container.resources());
    }

    let ephemeral = spec.ephemeral_containers().iter().find(|container| container.name() == name)?;
    Some(ephemeral.resources())
}

/// Registers a driver.
fn register(handles: &plugin_watcher::Handles, info: PluginInfo) -> BoxFuture<'_, Result<(), RegistrationError>> {
    Box::pin(async move {
        let socket = PluginClient::at(handles.root.host_path(info.endpoint.as_ref()));
        let driver = Driver::of(socket, &info)?;

        handles.claims.drivers.send_modify(|drivers| {
            let instances = drivers.entry(info.name).or_default();
            instances.retain(|other| other.endpoint != driver.endpoint);
            instances.push(driver);
        });

        // Pods may be waiting for this driver.
        handles.queue.wake_each(&handles.claims.pods());
        Ok(())
    })
}

/// Deregisters one instance of a driver. If an older one is still registered, it takes over.
fn deregister(handles: &plugin_watcher::Handles, info: &PluginInfo, _: Option<&PluginInfo>) {
    handles.claims.drivers.send_modify(|drivers| {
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

    fn pod() -> Pod {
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
        }).into()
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
                .check_no_predecessor(
                    &json!({ "metadata": { "namespace": namespace, "name": "gpu", "uid": uid } }).into(),
                )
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
        assert_eq!(claim_names(&pod()).unwrap(), ["p-gpu", "shared"]);
        assert!(claims.has("u") && claims.is_ready("n", "shared", "u") && !claims.is_ready("n", "shared", "other"));
    }
}
