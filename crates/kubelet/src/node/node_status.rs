//! Registers this node and maintains its Node object and Lease. The status is written when it changes, and
//! periodically. Labels, taints and annotations that users set are preserved.
//!
//! [`NodeStatusManager`] is a singleton [`Work`]. Heartbeats cause no status writes, because voters detect node
//! failures. The Lease is renewed only for external tools.
//!
//! See <https://kubernetes.io/docs/concepts/architecture/nodes/>.

use std::collections::BTreeMap;
use std::sync::{Arc, Once};
use std::time::Duration;

use api::kinds::node::{BACKUP_TARGET, MEMBER_ID, NODE};
use api::kinds::read::{items, text};
use api::{condition, meta};
use api_client::Informer;
use api_common::ApiError;
use api_common::client::PatchType;
use api_json::{Value, json};
use container_runtime::Features;
use futures::future::BoxFuture;
use jiff::Timestamp;
use kubelet_core::node;
use lease::LeaseRenewer;
use parking_lot::Mutex;
use registration::{addresses, node_patch, object, pod_cidrs, ranges};
use supervisor::{Error, Next, Rules, Work};
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{info, warn};

use crate::context::KubeletContext;
use crate::node::host_info;

mod lease;
mod registration;

pub use registration::{CloudSettings, Registration};

/// How often the status is computed. Upstream's `nodeStatusUpdateFrequency`.
const PERIOD: Duration = Duration::from_secs(10);

/// An unchanged status may be written this early, so that it goes with the Lease renewal that is due at the same time.
const REPORT_TOLERANCE: Duration = Duration::from_secs(1);

/// How long the first status waits for the host checks, so that a healthy node does not report NotReady first.
const HOST_CHECKS_WAIT: Duration = Duration::from_secs(5);

/// Maximum number of reported images. Upstream's `nodeStatusMaxImages`.
const IMAGES_MAX: usize = 50;

/// Returns the supervision rules for [`NodeStatusManager`].
pub fn rules() -> Rules<()> {
    Rules { name: "node", deadline: Duration::from_secs(60), resync: Some((PERIOD, vec![()])) }
}

/// Keeps this node's Node object and Lease up to date.
pub struct NodeStatusManager {
    kubelet: Arc<KubeletContext>,
    registration: watch::Receiver<Option<Registration>>,
    /// Watches this node's Node object.
    informer: Informer,
    written: Mutex<Option<LastWrite>>,
    lease: LeaseRenewer,
    ignored_label_warning: Once,
    started: Instant,
}

/// The last written status, without heartbeat times.
#[derive(Debug)]
struct LastWrite {
    /// When it is written again even if it has not changed.
    due: Instant,
    computed: Value,
    /// The status as the API server stored it, which may omit empty fields.
    stored: Value,
}

impl LastWrite {
    /// Returns whether writing `computed` would change nothing, because it produced `stored` before.
    fn has(&self, computed: &Value, stored: &Value) -> bool {
        self.computed == *computed && self.stored == *stored
    }
}

impl NodeStatusManager {
    /// Creates the manager for this node.
    pub fn new(
        kubelet: Arc<KubeletContext>,
        registration: watch::Receiver<Option<Registration>>,
        informer: Informer,
    ) -> Self {
        Self {
            kubelet,
            registration,
            informer,
            written: Mutex::default(),
            lease: LeaseRenewer::new(),
            ignored_label_warning: Once::new(),
            started: Instant::now(),
        }
    }

    async fn refresh(&self) -> Result<Next, Error> {
        let Some(registration) = self.registration.borrow().clone() else { return Ok(Next::Done) };
        if !self.informer.synced() {
            return Ok(Next::Done);
        }
        let node = match self.informer.get("", &self.kubelet.name) {
            Some(node) => self.reconcile_metadata(&registration, &node).await?,
            None => self.create(&registration).await?,
        };
        self.warn_about_ignored_label(&registration, &node);

        self.kubelet.node.send_replace(Some(node.clone()));
        let wake_at = self.write_status(&registration, &node).await?;
        let next_status = wake_at.map(|at| crate::until(at).max(crate::MIN_SYNC_DELAY));
        let next_renewal = self.lease.renew_if_due(&self.kubelet, &node).await;

        Ok(next_status.into_iter().chain(next_renewal).min().map_or(Next::Done, Next::After))
    }

    /// Warns if the node was configured with a backup target label that its Node does not have.
    fn warn_about_ignored_label(&self, registration: &Registration, node: &Value) {
        let Some(configured) = registration.labels.get(BACKUP_TARGET) else { return };
        if meta::label(node, BACKUP_TARGET) == Some(configured.as_str()) {
            return;
        }

        self.ignored_label_warning.call_once(|| {
            let name = &self.kubelet.name;
            let message = format!(
                "The label {BACKUP_TARGET} in the node's configuration is ignored. An administrator can set it with \
                 `kubectl label --overwrite node {name} {BACKUP_TARGET}={configured}`"
            );
            warn!("{message}");
            self.kubelet.recorder.node(name, "Warning", "LabelIgnored", &message);
        });
    }

    async fn create(&self, registration: &Registration) -> Result<Arc<Value>, Error> {
        let api = &self.kubelet.api;
        let made = match api.create(&NODE, "", &object(&self.kubelet.name, registration)).await {
            // A label that kubelets may not set must not prevent registration.
            Err(error) if error.code() == 403 && !registration.labels.is_empty() => {
                warn!(%error, "registering the node without its labels; an administrator must set them");
                let bare = Registration { labels: BTreeMap::new(), ..registration.clone() };
                api.create(&NODE, "", &object(&self.kubelet.name, &bare)).await
            }
            // The Node exists, but the informer has not seen it yet.
            Err(error) if error.code() == 409 => api.get(&NODE, "", &self.kubelet.name).await,
            result => result,
        };
        let made = made.map_err(|error| failed("cannot create the Node object", &error))?;
        info!(node = self.kubelet.name, "registered the node");
        self.kubelet.recorder.node(&self.kubelet.name, "Normal", "Starting", "Starting kubelet.");
        Ok(Arc::new(made))
    }

    /// Reconciles the labels, annotations and spec fields that the kubelet owns, and leaves all others alone.
    async fn reconcile_metadata(&self, registration: &Registration, node: &Arc<Value>) -> Result<Arc<Value>, Error> {
        let of = meta::annotation(node, MEMBER_ID);
        if of.is_some_and(|id| id != registration.id) && pod_cidrs(node) != ranges(registration) {
            // A Node's pod CIDRs are immutable, so the old Node must be deleted first.
            let why = "a Node object with this name belongs to a former member; waiting for it to be deleted";
            return Err(why.into());
        }
        let patch = node_patch(&self.kubelet.name, registration, node);
        if patch.is_null() {
            return Ok(node.clone());
        }
        let patched = self.kubelet.api.patch(&NODE, "", &self.kubelet.name, "", &patch, PatchType::MergePatch).await;
        Ok(Arc::new(patched.map_err(|error| failed("cannot update the Node's labels", &error))?))
    }

    async fn write_status(&self, registration: &Registration, node: &Value) -> Result<Option<Timestamp>, Error> {
        let is_checking = self.kubelet.host_checks.report().is_none() && self.started.elapsed() < HOST_CHECKS_WAIT;

        // Pods need the allocatable resources that this publishes, even if the status is not written yet.
        let (status, wake_at) = self.status(registration, node).await;
        if is_checking {
            return Ok(wake_at);
        }

        let old = node.get("status").cloned().unwrap_or_default();

        // The node was marked as down, so its Lease may have been shortened.
        if condition::find(items(&old, "/conditions"), "Ready").is_some_and(|ready| ready["status"] == "Unknown") {
            self.lease.make_due();
        }

        let (computed, stored) = (without_heartbeats(&status), without_heartbeats(&old));
        let is_current =
            |last: &LastWrite| Instant::now() < last.due && (computed == stored || last.has(&computed, &stored));
        if self.written.lock().as_ref().is_some_and(is_current) {
            return Ok(wake_at);
        }
        let patch = json!([
            { "op": "test", "path": "/metadata/uid", "value": meta::uid(node) },
            { "op": "test", "path": "/metadata/resourceVersion", "value": meta::resource_version(node) },
            { "op": "add", "path": "/status", "value": status },
        ]);
        let name = &self.kubelet.name;
        let patched = self.kubelet.api.patch(&NODE, "", name, "status", &patch, PatchType::JsonPatch).await;
        let patched = patched.map_err(|error| failed("cannot write the Node's status", &error))?;
        let stored = without_heartbeats(patched.get("status").unwrap_or(&Value::Null));
        let due = Instant::now() + lease::schedule(&self.kubelet).next_report(clock::now()) - REPORT_TOLERANCE;
        *self.written.lock() = Some(LastWrite { due, computed, stored });
        self.record_condition_events(&old, &patched);
        self.kubelet.node.send_replace(Some(Arc::new(patched)));
        Ok(wake_at)
    }

    async fn status(&self, registration: &Registration, node: &Value) -> (Value, Option<Timestamp>) {
        let kubelet = &self.kubelet;
        let info = kubelet.host_info().await;
        let mut plan = node::plan(&info, node.get("status").unwrap_or(&Value::Null), clock::now());
        for (resource, (all, healthy)) in kubelet.devices.counts() {
            all.into_iter().for_each(|all| _ = plan.capacity.insert(resource.clone(), all.to_string().into()));
            plan.allocatable.insert(resource, healthy.to_string().into());
        }
        let runtime = match kubelet.runtime.version().await {
            Ok(version) => format!("{}://{}", version.name, version.version),
            Err(_) => text(node, "/status/nodeInfo/containerRuntimeVersion").to_owned(),
        };
        // Preserve the status fields that other components own.
        let mut status = node.get("status").and_then(Value::as_object).cloned().unwrap_or_default();
        let mut set = |name: &str, value: Value| _ = status.insert(name, value);
        set("capacity", json!(plan.capacity));
        set("allocatable", json!(plan.allocatable));
        set("conditions", json!(plan.conditions));
        set("addresses", addresses(&kubelet.name, registration, node));
        set("nodeInfo", host_info::node_info(&runtime));
        set("declaredFeatures", json!(api::kinds::pod::features::DECLARED));
        set("daemonEndpoints", json!({ "kubeletEndpoint": { "Port": kubelet.port.unwrap_or_default() } }));
        match kubelet.csi.in_use() {
            none if none.is_empty() => _ = status.remove("volumesInUse"),
            names => _ = status.insert("volumesInUse", json!(names)),
        }
        let mut set = |name: &str, value: Value| _ = status.insert(name, value);
        if let Ok(features) = kubelet.features().await {
            set("features", json!({ "supplementalGroupsPolicy": true }));
            if let Ok(handlers) = kubelet.runtime.handlers().await {
                set("runtimeHandlers", runtime_handlers(&handlers, features));
            }
        }
        if let Some(images) = self.images().await {
            set("images", images);
        }
        self.publish_allocatable(&plan.allocatable, info.memory_bytes);
        (Value::Object(status), plan.wake_at)
    }

    /// Publishes the allocatable resources to the pod planner.
    fn publish_allocatable(&self, allocatable: &node::ResourceList, memory_bytes: i64) {
        let mut info = self.kubelet.node_info.write();
        if info.allocatable != *allocatable || info.memory_bytes != memory_bytes {
            let mut changed = (**info).clone();
            (changed.allocatable, changed.memory_bytes) = (allocatable.clone(), memory_bytes);
            *info = Arc::new(changed);
        }
    }

    /// Returns the node's images, largest first, as upstream.
    async fn images(&self) -> Option<Value> {
        let mut images = self.kubelet.runtime.images().await.ok()?;
        images.sort_by(|a, b| b.size.cmp(&a.size).then_with(|| a.reference.cmp(&b.reference)));
        let entries = images.iter().take(IMAGES_MAX).map(|image| {
            let repository = image.reference.rsplit_once(':').map_or(image.reference.as_str(), |(name, _)| name);
            json!({ "names": [format!("{repository}@{}", image.digest), image.reference], "sizeBytes": image.size })
        });
        Some(entries.collect())
    }

    /// Records Events for the conditions that changed.
    fn record_condition_events(&self, old: &Value, new: &Value) {
        let recorder = &self.kubelet.recorder;
        let name = &self.kubelet.name;
        for condition in items(new, "/status/conditions") {
            let (condition_type, status) = (text(condition, "/type"), text(condition, "/status"));
            let before = condition::find(items(old, "/conditions"), condition_type);
            if before.is_some_and(|before| text(before, "/status") == status) {
                continue;
            }
            if let Some((_, _, reason)) = REASONS.iter().find(|(of, is, _)| *of == condition_type && *is == status) {
                recorder.node(name, "Normal", reason, &format!("Node {name} status is now: {reason}"));
            }
        }
    }
}

/// Returns `status.runtimeHandlers`, the features of each runtime handler.
fn runtime_handlers(handlers: &BTreeMap<String, bool>, features: &Features) -> Value {
    let can = |users: bool| json!({ "recursiveReadOnlyMounts": true, "userNamespaces": users && features.userns_error.is_none() });
    handlers.iter().map(|(name, users)| json!({ "name": name, "features": can(*users) })).collect()
}

/// Event reasons by condition type and status.
const REASONS: &[(&str, &str, &str)] = &[
    ("Ready", "True", "NodeReady"),
    ("Ready", "False", "NodeNotReady"),
    ("MemoryPressure", "False", "NodeHasSufficientMemory"),
    ("MemoryPressure", "True", "NodeHasInsufficientMemory"),
    ("DiskPressure", "False", "NodeHasNoDiskPressure"),
    ("DiskPressure", "True", "NodeHasDiskPressure"),
    ("PIDPressure", "False", "NodeHasSufficientPID"),
    ("PIDPressure", "True", "NodeHasInsufficientPID"),
];

fn failed(what: &str, error: &ApiError) -> Error {
    format!("{what}: {error}").into()
}

/// Returns a status without `lastHeartbeatTime`.
fn without_heartbeats(status: &Value) -> Value {
    let mut status = status.clone();
    for condition in status.get_mut("conditions").and_then(Value::as_array_mut).into_iter().flatten() {
        if let Some(condition) = condition.as_object_mut() {
            condition.remove("lastHeartbeatTime");
        }
    }
    status
}

impl Work for NodeStatusManager {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.refresh())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeat_times_are_not_a_change() {
        let status = |beat: &str, ready: &str| json!({ "conditions": [{ "type": "Ready", "status": ready, "lastHeartbeatTime": beat }] });
        assert_eq!(without_heartbeats(&status("1", "True")), without_heartbeats(&status("2", "True")));
        assert_ne!(without_heartbeats(&status("1", "True")), without_heartbeats(&status("1", "False")));
    }

    #[test]
    fn fields_omitted_by_the_api_are_not_a_change() {
        let last = LastWrite { due: Instant::now(), computed: json!({ "name": "" }), stored: json!({}) };
        assert!(last.has(&json!({ "name": "" }), &json!({})));
        assert!(!last.has(&json!({ "name": "a" }), &json!({})));
        assert!(!last.has(&json!({ "name": "" }), &json!({ "name": "b" })), "another writer changed the status");
    }
}
