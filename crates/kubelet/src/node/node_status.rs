//! Registers this node and maintains its Node object and Lease. The status is written when it changes, and
//! periodically. Labels, taints and annotations that users set are preserved.
//!
//! `NodeStatusManager` is a singleton [`Work`]. Heartbeats cause no status writes, because voters detect node
//! failures. The Lease is renewed only for external tools.
//!
//! See <https://kubernetes.io/docs/concepts/architecture/nodes/>.

use std::collections::BTreeMap;
use std::sync::{Arc, Once};
use std::time::Duration;

use api::kinds::node::{MEMBER_ID, NODE};
use api::meta;
use api_client::{Api, Informer};
use api_common::ApiError;
use api_common::client::PatchType;
use api_json::{Value, json};
use api_views::{Node, NodeCondition, NodeStatus};
use container_runtime::{ContainerRuntime, Features};
use futures::future::BoxFuture;
use jiff::Timestamp;
use kubelet_core::node;
use lease::LeaseRenewer;
use parking_lot::Mutex;
use registration::{addresses, node_patch, object, pod_cidrs, ranges};
use supervisor::{Error, Next, Rules, Work};
use tokio::sync::{OnceCell, watch};
use tokio::time::Instant;
use tracing::{info, warn};

use crate::context::Membership;
use crate::events::Recorder;
use crate::node::host_checks::HostChecks;
use crate::node::host_info;
use crate::node::host_monitor::HostMonitor;
use crate::node::node_info::SharedNodeInfo;
use crate::plugins::csi::Csi;
use crate::plugins::devices::DeviceManager;

mod lease;
mod lifecycle_events;
mod registration;
mod triggers;

pub use registration::{CloudSettings, IgnoredLabel, Registration};
pub(crate) use triggers::StatusTriggers;

/// How often the status is computed. Upstream's `nodeStatusUpdateFrequency`.
const PERIOD: Duration = Duration::from_secs(10);

/// A node with more images than this lists them less often than every [`PERIOD`].
const IMAGES_PER_PERIOD: u64 = 16;

const IMAGES_PERIOD_MAX: Duration = Duration::from_secs(600);

/// An unchanged status may be written this early, so that it goes with the Lease renewal that is due at the same time.
const REPORT_TOLERANCE: Duration = Duration::from_secs(1);

/// How long the first status waits for the host checks, so that a healthy node does not report NotReady first.
const HOST_CHECKS_WAIT: Duration = Duration::from_secs(5);

/// Maximum number of reported images. Upstream's `nodeStatusMaxImages`.
const IMAGES_MAX: usize = 50;

/// Returns the supervision rules for `NodeStatusManager`.
pub fn rules() -> Rules<()> {
    Rules { name: "node", deadline: Duration::from_secs(60), resync: Some((PERIOD, vec![()])) }
}

/// Why the Node object could not be brought up to date.
#[derive(Debug, thiserror::Error)]
enum NodeError {
    #[error("cannot create the Node object: {0}")]
    Create(ApiError),
    #[error("a Node object with this name belongs to a former member; waiting for it to be deleted")]
    FormerMember,
    #[error("cannot update the Node's labels: {0}")]
    Metadata(ApiError),
    #[error("cannot write the Node's status: {0}")]
    Status(ApiError),
}

impl NodeError {
    /// Returns whether the API server rejected a write, as opposed to being unavailable.
    fn is_rejection(&self) -> bool {
        match self {
            // A webhook that fails causes a 500.
            Self::Create(error) | Self::Metadata(error) | Self::Status(error) => {
                matches!(error.code(), 400 | 403 | 422 | 500)
            }
            Self::FormerMember => false,
        }
    }
}

/// Returns why a Node is not Ready, or `None` if it is. The arguments are the kubelet's `object` and `rejection`.
pub fn why_not_ready(node: Option<&Node>, rejection: Option<&str>) -> Option<String> {
    if let Some(rejection) = rejection {
        return Some(rejection.to_owned());
    }

    let Some(node) = node else { return Some("it is not registered yet".to_owned()) };
    match node.status().conditions().iter().find(|condition| condition.type_() == "Ready") {
        Some(ready) if ready.status() == "True" => None,
        Some(ready) => Some(ready.message().to_owned()),
        None => Some("it has no status yet".to_owned()),
    }
}

#[derive(Clone)]
pub(crate) struct Handles {
    pub(crate) name: String,
    pub(crate) api: Api,
    pub(crate) recorder: Recorder,
    pub(crate) membership: watch::Receiver<Option<Arc<Membership>>>,
    pub(crate) node_info: SharedNodeInfo,
    pub(crate) runtime: Arc<dyn ContainerRuntime>,
    pub(crate) host: HostMonitor,
    pub(crate) host_checks: Arc<HostChecks>,
    pub(crate) devices: Arc<DeviceManager>,
    pub(crate) csi: Arc<Csi>,
    /// The runtime's features, queried once.
    pub(crate) features: Arc<OnceCell<Features>>,
    /// The port of the kubelet API, if it is served.
    pub(crate) port: Option<u16>,
    pub(crate) node_sender: watch::Sender<Option<Arc<Value>>>,
    pub(crate) rejection_sender: watch::Sender<Option<String>>,
}

/// Keeps this node's Node object and Lease up to date.
pub(crate) struct NodeStatusManager {
    handles: Handles,
    registration: watch::Receiver<Option<Registration>>,
    /// Watches this node's Node object.
    informer: Informer,
    written: Mutex<Option<LastWrite>>,
    images: Mutex<Option<ImageList>>,
    lease: LeaseRenewer,
    ignored_label_warning: Once,
    rejected_metadata_warning: Once,
    started: Instant,
}

/// The last written status, without heartbeat times.
#[derive(Debug)]
struct LastWrite {
    /// When it is written again even if it has not changed.
    due: Instant,
    computed: NodeStatus,
    /// The status as the API server stored it, which may omit empty fields.
    stored: NodeStatus,
}

/// The `images` of the status.
struct ImageList {
    entries: Value,
    due: Instant,
}

impl LastWrite {
    /// Returns whether writing `computed` over `stored` is not due and would change nothing.
    fn is_current(&self, computed: &NodeStatus, stored: &NodeStatus) -> bool {
        let repeats_this_write = self.computed == *computed && self.stored == *stored;
        Instant::now() < self.due && (computed == stored || repeats_this_write)
    }
}

impl NodeStatusManager {
    /// Creates the manager for this node.
    pub(crate) fn new(
        handles: Handles,
        registration: watch::Receiver<Option<Registration>>,
        informer: Informer,
    ) -> Self {
        Self {
            handles,
            registration,
            informer,
            written: Mutex::default(),
            images: Mutex::default(),
            lease: LeaseRenewer::new(),
            ignored_label_warning: Once::new(),
            rejected_metadata_warning: Once::new(),
            started: Instant::now(),
        }
    }

    /// Creates or updates the Node, writes its status and renews its Lease, each if due. Returns when to run again.
    async fn refresh(&self) -> Result<Next, NodeError> {
        let Some(registration) = self.registration.borrow().clone() else { return Ok(Next::Done) };
        if !self.informer.synced() {
            return Ok(Next::Done);
        }

        // The leader marks a node with a hung disk as not ready, because the node may be unable to. Writing a status
        // would undo that.
        if self.handles.host_checks.has_hung_disk() {
            return Ok(Next::Done);
        }

        let object = match self.informer.get("", &self.handles.name) {
            Some(object) => self.reconcile_metadata(&registration, &object).await?,
            None => self.create(&registration).await?,
        };
        let node = Node::of(&object);
        self.warn_about_ignored_labels(&registration, node);

        let previous = self.handles.node_sender.send_replace(Some(object.clone()));
        self.record(lifecycle_events::on_observed(previous.as_deref().map(Node::of), node));

        let wake_at = self.update_status(&registration, node).await?;
        let next_status = wake_at.map(|at| crate::until(at).max(crate::MIN_SYNC_DELAY));
        let next_renewal = self.lease.renew_if_due(&self.handles, node).await;

        let next_run = [next_status, next_renewal].into_iter().flatten().min();
        Ok(next_run.map_or(Next::Done, Next::After))
    }

    /// Publishes the error of a refresh if it keeps the Node from becoming Ready.
    fn publish_rejection(&self, error: Option<&NodeError>) {
        let node = self.informer.get("", &self.handles.name);
        let is_ready = node.is_some_and(|node| condition_status(Node::of(&node), "Ready") == Some("True"));

        let rejection = error.filter(|error| error.is_rejection() && !is_ready);
        self.handles.rejection_sender.send_replace(rejection.map(ToString::to_string));
    }

    /// Warns once about each ignored label, unless an administrator has set it.
    fn warn_about_ignored_labels(&self, registration: &Registration, node: &Node) {
        self.ignored_label_warning.call_once(|| {
            for IgnoredLabel { key, value, reason } in &registration.ignored_labels {
                if meta::label(node.as_value(), key) != Some(value.as_str()) {
                    self.warn_about_label(&format!("The configured label {key}={value} is ignored: {reason}"));
                }
            }
        });
    }

    fn warn_about_label(&self, message: &str) {
        warn!("{message}");
        self.handles.recorder.node(&self.handles.name, "Warning", "LabelIgnored", message);
    }

    /// Registers the Node, and returns the stored object.
    async fn create(&self, registration: &Registration) -> Result<Arc<Value>, NodeError> {
        let api = &self.handles.api;
        let created = match api.create(&NODE, "", &object(&self.handles.name, registration)).await {
            // A policy that forbids a label must not prevent registration.
            Err(error) if error.code() == 403 && !registration.labels.is_empty() => {
                warn!(%error, "registering the node without its labels; an administrator must set them");
                let bare = Registration { labels: BTreeMap::new(), ..registration.clone() };
                api.create(&NODE, "", &object(&self.handles.name, &bare)).await
            }
            // The Node exists, but the informer has not seen it yet.
            Err(error) if error.code() == 409 => api.get(&NODE, "", &self.handles.name).await,
            result => result,
        };
        let created = created.map_err(NodeError::Create)?;

        info!(node = self.handles.name, "registered the node");
        Ok(Arc::new(created))
    }

    /// Reconciles the labels, annotations and spec fields that the kubelet owns, and leaves all others alone.
    async fn reconcile_metadata(
        &self,
        registration: &Registration,
        node: &Arc<Value>,
    ) -> Result<Arc<Value>, NodeError> {
        let is_former_member = meta::annotation(node, MEMBER_ID).is_some_and(|id| id != registration.id);
        if is_former_member && pod_cidrs(Node::of(node)) != ranges(registration) {
            // A Node's pod CIDRs are immutable, so the old Node must be deleted first.
            return Err(NodeError::FormerMember);
        }

        let patch = node_patch(&self.handles.name, registration, Node::of(node));
        if patch.is_null() {
            return Ok(node.clone());
        }

        let patched = self.handles.api.patch(&NODE, "", &self.handles.name, "", &patch, PatchType::MergePatch).await;
        match patched.map_err(NodeError::Metadata) {
            Ok(patched) => Ok(Arc::new(patched)),
            // A policy that forbids a label must not block the status either. Each resync tries the patch again.
            Err(error) if error.is_rejection() && !is_former_member => {
                self.rejected_metadata_warning.call_once(|| self.warn_about_label(&error.to_string()));
                Ok(node.clone())
            }
            Err(error) => Err(error),
        }
    }

    /// Computes the status, and writes it if necessary. Returns when it must be computed again.
    async fn update_status(&self, registration: &Registration, node: &Node) -> Result<Option<Timestamp>, NodeError> {
        let is_checking = self.handles.host_checks.report().is_none() && self.started.elapsed() < HOST_CHECKS_WAIT;

        // Pods need the allocatable resources that this publishes, even if the status is not written yet.
        let (status, wake_at) = self.status(registration, node).await;
        if is_checking {
            return Ok(wake_at);
        }

        // The node was marked as down, so its Lease may have been shortened.
        if condition_status(node, "Ready") == Some("Unknown") {
            self.lease.make_due();
        }

        self.write_status_if_due(node, &status).await?;
        Ok(wake_at)
    }

    /// Writes the Node's status, unless neither it nor the stored status has changed since the last write and the
    /// periodic report is not due yet.
    async fn write_status_if_due(&self, node: &Node, status: &NodeStatus) -> Result<(), NodeError> {
        let computed = without_heartbeats(status);
        let stored = without_heartbeats(node.status());
        if self.written.lock().as_ref().is_some_and(|last| last.is_current(&computed, &stored)) {
            return Ok(());
        }

        let patch = json!([
            { "op": "test", "path": "/metadata/uid", "value": node.metadata().uid() },
            { "op": "test", "path": "/metadata/resourceVersion", "value": node.metadata().resource_version() },
            { "op": "add", "path": "/status", "value": status },
        ]);
        let response =
            self.handles.api.patch(&NODE, "", &self.handles.name, "status", &patch, PatchType::JsonPatch).await;
        let patched = Node::from(response.map_err(NodeError::Status)?);

        let due = Instant::now() + lease::schedule(&self.handles).next_report(clock::now()) - REPORT_TOLERANCE;
        *self.written.lock() = Some(LastWrite { due, computed, stored: without_heartbeats(patched.status()) });

        self.record(lifecycle_events::on_status_written(node, &patched));
        self.record_condition_events(node, &patched);
        self.handles.node_sender.send_replace(Some(Arc::new(patched.into())));
        Ok(())
    }

    /// Returns the status, and when it must be computed again.
    async fn status(&self, registration: &Registration, node: &Node) -> (NodeStatus, Option<Timestamp>) {
        let handles = &self.handles;
        let host = handles.host.info().await;

        let mut plan = node::plan(&host, node.status(), clock::now());
        for (resource, count) in handles.devices.counts() {
            if let Some(capacity) = count.capacity {
                plan.capacity.insert(resource.clone(), capacity.to_string().into());
            }
            plan.allocatable.insert(resource, count.allocatable.to_string().into());
        }

        let runtime_version = match handles.runtime.version().await {
            Ok(version) => format!("{}://{}", version.name, version.version),
            Err(_) => node.status().node_info().container_runtime_version().to_owned(),
        };

        // Preserve the status fields that other components own.
        let mut status = node.status().clone();
        status.set_capacity(json!(plan.capacity));
        status.set_allocatable(json!(plan.allocatable));
        status.set_conditions(json!(plan.conditions));
        status.set_addresses(addresses(&handles.name, registration, node));
        status.set_node_info(host_info::node_info(&runtime_version));
        status.set_declared_features(json!(api::kinds::pod::features::DECLARED));
        status.set_daemon_endpoints(json!({ "kubeletEndpoint": { "Port": handles.port.unwrap_or_default() } }));

        let volumes_in_use = handles.csi.in_use();
        if volumes_in_use.is_empty() {
            remove_field(status.as_value_mut(), "volumesInUse");
        } else {
            status.set_volumes_in_use(json!(volumes_in_use));
        }
        self.add_runtime_fields(&mut status).await;

        self.publish_allocatable(&plan.allocatable, host.memory_bytes);
        (status, plan.wake_at)
    }

    /// Sets the runtime's features and images. They keep their values while the runtime does not respond.
    async fn add_runtime_fields(&self, status: &mut NodeStatus) {
        let runtime = &self.handles.runtime;
        if let Ok(features) = self.handles.features.get_or_try_init(|| runtime.features()).await {
            status.set_features(json!({ "supplementalGroupsPolicy": true }));
            if let Ok(handlers) = runtime.handlers().await {
                status.set_runtime_handlers(runtime_handlers(&handlers, features));
            }
        }

        if let Some(images) = self.images().await {
            status.set_images(images);
        }
    }

    /// Publishes the allocatable resources to the pod planner.
    fn publish_allocatable(&self, allocatable: &node::ResourceList, memory_bytes: i64) {
        let mut info = self.handles.node_info.write();
        if info.allocatable != *allocatable || info.memory_bytes != memory_bytes {
            let changed = Arc::make_mut(&mut info);
            changed.allocatable.clone_from(allocatable);
            changed.memory_bytes = memory_bytes;
        }
    }

    /// Returns the node's images, largest first, as upstream.
    async fn images(&self) -> Option<Value> {
        if let Some(list) = self.images.lock().as_ref().filter(|list| Instant::now() < list.due) {
            return Some(list.entries.clone());
        }

        let mut images = self.handles.runtime.images().await.ok()?;
        images.sort_by(|a, b| b.size.cmp(&a.size).then_with(|| a.reference.cmp(&b.reference)));

        let entries = images.iter().take(IMAGES_MAX).map(|image| {
            let names = image_names(&image.reference, &image.digest);
            json!({ "names": names, "sizeBytes": image.size })
        });
        let entries: Value = entries.collect();

        // The next run after the list is due may be one period later.
        let period = clock::scan_period(PERIOD, IMAGES_PERIOD_MAX, images.len() as u64, IMAGES_PER_PERIOD);
        *self.images.lock() = Some(ImageList { entries: entries.clone(), due: Instant::now() + (period - PERIOD) });
        Some(entries)
    }

    fn record(&self, event: Option<lifecycle_events::NodeEvent>) {
        if let Some(event) = event {
            self.handles.recorder.node(&self.handles.name, event.severity, event.reason, &event.message);
        }
    }

    /// Records Events for the conditions that changed.
    fn record_condition_events(&self, old: &Node, new: &Node) {
        let recorder = &self.handles.recorder;
        let name = &self.handles.name;

        for condition in new.status().conditions() {
            let has_changed = condition_status(old, condition.type_()) != Some(condition.status());
            if has_changed && let Some(reason) = event_reason(condition) {
                recorder.node(name, "Normal", reason, &format!("Node {name} status is now: {reason}"));
            }
        }
    }
}

/// Returns an image's names in the Node's status: the one with its digest, and then the one with its tag, if any.
fn image_names(reference: &str, digest: &str) -> Vec<String> {
    let name = reference.split_once('@').map_or(reference, |(name, _)| name);

    match name.rsplit_once(':') {
        // A colon before the last slash belongs to the registry's port.
        Some((repository, tag)) if !tag.contains('/') => vec![format!("{repository}@{digest}"), name.to_owned()],
        _ => vec![format!("{name}@{digest}")],
    }
}

/// Returns `status.runtimeHandlers`, the features of each runtime handler.
fn runtime_handlers(handlers: &BTreeMap<String, bool>, features: &Features) -> Value {
    let entries = handlers.iter().map(|(name, supports_user_namespaces)| {
        let user_namespaces = *supports_user_namespaces && features.userns_error.is_none();
        json!({ "name": name, "features": { "recursiveReadOnlyMounts": true, "userNamespaces": user_namespaces } })
    });
    entries.collect()
}

fn condition_status<'a>(node: &'a Node, condition_type: &str) -> Option<&'a str> {
    let condition = node.status().conditions().iter().find(|condition| condition.type_() == condition_type)?;
    Some(condition.status())
}

/// Returns the reason of the Event for a condition that has just changed.
fn event_reason(condition: &NodeCondition) -> Option<&'static str> {
    match (condition.type_(), condition.status()) {
        ("Ready", "True") => Some("NodeReady"),
        ("Ready", "False") => Some("NodeNotReady"),
        ("MemoryPressure", "False") => Some("NodeHasSufficientMemory"),
        ("MemoryPressure", "True") => Some("NodeHasInsufficientMemory"),
        ("DiskPressure", "False") => Some("NodeHasNoDiskPressure"),
        ("DiskPressure", "True") => Some("NodeHasDiskPressure"),
        ("PIDPressure", "False") => Some("NodeHasSufficientPID"),
        ("PIDPressure", "True") => Some("NodeHasInsufficientPID"),
        _ => None,
    }
}

fn without_heartbeats(status: &NodeStatus) -> NodeStatus {
    let mut status = status.clone();
    for condition in status.conditions_mut() {
        remove_field(condition.as_value_mut(), "lastHeartbeatTime");
    }

    status
}

fn remove_field(object: &mut Value, name: &str) {
    if let Some(fields) = object.as_object_mut() {
        fields.remove(name);
    }
}

impl Work for NodeStatusManager {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(async move {
            let result = self.refresh().await;
            self.publish_rejection(result.as_ref().err());
            Ok(result?)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_is_listed_by_digest_and_by_tag() {
        let cases: [(&str, &[&str]); 4] = [
            ("example.com/app:1", &["example.com/app@sha256:ab", "example.com/app:1"]),
            ("example.com/app@sha256:ab", &["example.com/app@sha256:ab"]),
            ("example.com:5000/app@sha256:ab", &["example.com:5000/app@sha256:ab"]),
            ("example.com:5000/app:1@sha256:ab", &["example.com:5000/app@sha256:ab", "example.com:5000/app:1"]),
        ];

        for (reference, names) in cases {
            assert_eq!(image_names(reference, "sha256:ab"), names, "{reference}");
        }
    }

    #[test]
    fn node_is_ready_only_with_a_true_condition() {
        let node = |ready: &str| {
            Node::from(json!({ "status": { "conditions": [{ "type": "Ready", "status": ready, "message": "why" }] } }))
        };
        let cases = [
            (None, None, Some("it is not registered yet")),
            (Some(Node::from(json!({}))), None, Some("it has no status yet")),
            (Some(node("False")), None, Some("why")),
            (Some(node("Unknown")), None, Some("why")),
            (Some(node("True")), None, None),
            // The Node was deleted, and cannot be created again.
            (Some(node("True")), Some("denied"), Some("denied")),
        ];

        for (node, rejection, expected) in cases {
            assert_eq!(why_not_ready(node.as_ref(), rejection).as_deref(), expected);
        }
    }

    #[test]
    fn heartbeat_times_are_not_a_change() {
        let status = |beat: &str, ready: &str| json!({ "conditions": [{ "type": "Ready", "status": ready, "lastHeartbeatTime": beat }] });
        assert_eq!(without_heartbeats(&status("1", "True").into()), without_heartbeats(&status("2", "True").into()));
        assert_ne!(without_heartbeats(&status("1", "True").into()), without_heartbeats(&status("1", "False").into()));
    }

    #[test]
    fn fields_omitted_by_the_api_are_not_a_change() {
        let last = LastWrite {
            due: Instant::now() + Duration::from_hours(1),
            computed: json!({ "name": "" }).into(),
            stored: json!({}).into(),
        };
        let is_current =
            |computed: &Value, stored: &Value| last.is_current(NodeStatus::of(computed), NodeStatus::of(stored));
        assert!(is_current(&json!({ "name": "" }), &json!({})));
        assert!(!is_current(&json!({ "name": "a" }), &json!({})));
        assert!(!is_current(&json!({ "name": "" }), &json!({ "name": "b" })), "another writer changed the status");
    }
}
