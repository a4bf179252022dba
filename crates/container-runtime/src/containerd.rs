//! The containerd implementation of the runtime, using containerd's native gRPC API. It requires containerd 1.6 or
//! newer.
//!
//! A sandbox is a container record plus pinned namespaces, and needs no image or process. All state that must survive a
//! restart is stored in record labels, so a listing recovers it.
//!
//! See <https://github.com/containerd/containerd/tree/main/api>.

mod container;
mod create;
mod durability;
mod handlers;
mod host_check;
mod images;
mod inherited;
mod leaks;
mod mounts;
mod purge;
mod sandbox;
mod sandbox_container;
mod selinux;
mod shims;
mod streams;
mod tasks;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use async_trait::async_trait;
use containerd_client::services::v1::containers_client::ContainersClient;
use containerd_client::services::v1::events_client::EventsClient;
use containerd_client::services::v1::namespaces_client::NamespacesClient;
use containerd_client::services::v1::version_client::VersionClient;
use containerd_client::services::v1::{
    Container as Record, CreateNamespaceRequest, GetContainerRequest, ListContainersRequest, Namespace, PublishRequest,
    SubscribeRequest, UpdateContainerRequest,
};
use containerd_client::types::Envelope;
use futures::StreamExt;
use handlers::InstalledHandlers;
use hyper_util::rt::TokioIo;
pub(crate) use images::full;
use jiff::Timestamp;
use parking_lot::Mutex;
pub use purge::PurgeSummary;
use shims::groups::ShimGroups;
pub(crate) use shims::processes::ShimProcess;
use tokio::net::UnixStream;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status, Streaming};

use crate::image::registry::Identity;
use crate::image::registry::sources::RegistrySources;
use crate::keyed_mutex::KeyedMutex;
use crate::linux::cgroup::Cgroups;
use crate::linux::host::Host;
use crate::linux::pinned_namespaces::PinnedNamespaces;
use crate::log::LogJobs;
use crate::{
    BlobSource, BlobStream, CgroupUsage, Container, ContainerId, ContainerRuntime, ContainerSpec, Credentials, Events,
    Exec, ExecSpec, Features, HostReport, Image, LayerFetcher, NamespaceHolder, PullError, Resources, RuntimeError,
    Sandbox, SandboxId, SandboxSpec, UserNamespaceSpec, Version, labels,
};

/// The timeout of a call. Calls that wait for a container have none.
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum concurrent pulls. Each uses a few MiB and three connections.
const PULLS_MAX: usize = 5;

/// The topic and type of the marker event. containerd knows the type, and this client otherwise ignores it.
const SUBSCRIBED: &str = "/mesh/subscribed";
const SUBSCRIBED_TYPE: &str = "containerd.events.TaskPaused";

/// The interval and number of tries for confirming a subscription, about 30 s in total.
const SUBSCRIBE_PERIOD: Duration = Duration::from_millis(10);
const SUBSCRIBE_TRIES: usize = 3000;

/// The directory under the state directory that has the pinned namespaces of each sandbox.
const SANDBOXES: &str = "sandboxes";

/// The default OCI runtime: runc, through containerd's shim.
const SHIM: &str = "io.containerd.runc.v2";

/// The settings for connecting to containerd.
#[derive(Clone, Debug)]
pub struct ContainerdConfig {
    /// The containerd socket.
    pub socket: PathBuf,
    /// The containerd namespace to use. Containers in other namespaces are ignored.
    pub namespace: String,
    /// The snapshotter: `overlayfs`, or `native` where that does not work.
    pub snapshotter: String,
    /// The files that configure registries and their mirrors.
    pub registries: RegistrySources,
    /// containerd's configuration file, which defines the runtime handlers for RuntimeClasses.
    pub config: PathBuf,
    /// The directory for state that a reboot clears, such as `/run/mesh/containers`.
    pub state: PathBuf,
    /// A binary that calls [`crate::helper_main`] at startup.
    pub helper: PathBuf,
}

/// A containerd client. Clones share the connection.
#[derive(Clone)]
pub struct Containerd {
    shared: Arc<Shared>,
}

struct Shared {
    config: ContainerdConfig,
    channel: Channel,
    host: Host,
    cgroups: Cgroups,
    pins: PinnedNamespaces,
    installed: InstalledHandlers,
    logs: Arc<LogJobs>,
    shims: ShimGroups,
    /// Locks by sandbox ID for creating it or its containers, and by container ID for starting or signalling it. A
    /// sandbox's lock is taken first.
    operations: KeyedMutex,
    /// Whether this process has started, or has removed a container, since the last search for leaks.
    may_have_leaks: AtomicBool,
    /// The directories of the commands that an earlier process started, until they are adopted.
    orphaned_execs: Mutex<Vec<String>>,
    /// The containers that have received their stop signal.
    signalled: Mutex<HashSet<ContainerId>>,
    /// Serializes the allocation of SELinux levels.
    selinux_levels: tokio::sync::Mutex<()>,
    images: Mutex<images::Cache>,
    leases: Arc<Mutex<images::leases::Leases>>,
    /// Serializes imports, which are disk-intensive.
    import: tokio::sync::Mutex<()>,
    pulls: tokio::sync::Semaphore,
    /// Locks by content digest and snapshot chain ID, because images share layers.
    storing: KeyedMutex,
}

impl std::fmt::Debug for Containerd {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Containerd({})", self.shared.config.socket.display())
    }
}

impl Containerd {
    /// Connects and creates the namespace.
    ///
    /// # Errors
    /// Returns [`RuntimeError::Unavailable`] if containerd does not respond.
    pub async fn connect(config: ContainerdConfig) -> Result<Self, RuntimeError> {
        let client = Self::open(config)?;
        client.create_namespace().await?;
        Ok(client)
    }

    /// Creates a client that connects on first use and reconnects when needed. The namespace is created implicitly.
    /// Requires a Tokio runtime.
    ///
    /// # Errors
    /// Returns [`RuntimeError::Host`] if this process lacks what containers need.
    pub fn open(config: ContainerdConfig) -> Result<Self, RuntimeError> {
        // The directory is private because it holds exec streams and pods' shared memory.
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&config.state)
            .map_err(RuntimeError::host(format!("create {}", config.state.display())))?;

        let cgroups = Cgroups::detect();
        let orphaned_execs = leaks::names(&config.state.join(streams::exec::ROOT));
        let orphaned_execs = orphaned_execs.map_err(RuntimeError::host("list the streams of earlier commands"))?;

        let shared = Shared {
            channel: channel(config.socket.clone()),
            host: Host::read().map_err(RuntimeError::host("read the host's capabilities and limits"))?,
            pins: PinnedNamespaces::new(config.state.join(SANDBOXES), config.helper.clone()),
            installed: InstalledHandlers::here(cgroups.is_unified()),
            logs: LogJobs::new(config.helper.clone(), config.state.join(streams::stdio::ROOT)),
            shims: ShimGroups::default(),
            operations: KeyedMutex::default(),
            may_have_leaks: AtomicBool::new(true),
            orphaned_execs: Mutex::new(orphaned_execs),
            signalled: Mutex::default(),
            selinux_levels: tokio::sync::Mutex::default(),
            images: Mutex::default(),
            leases: Arc::default(),
            import: tokio::sync::Mutex::default(),
            pulls: tokio::sync::Semaphore::new(PULLS_MAX),
            storing: KeyedMutex::default(),
            cgroups,
            config,
        };

        Ok(Self { shared: Arc::new(shared) })
    }

    async fn create_namespace(&self) -> Result<(), RuntimeError> {
        let namespace = Namespace { name: self.shared.config.namespace.clone(), labels: HashMap::new() };
        let request = self.request(CreateNamespaceRequest { namespace: Some(namespace) });

        match NamespacesClient::new(self.channel()).create(request).await {
            Err(status) if status.code() != Code::AlreadyExists => Err(self.call_error("create a namespace")(status)),
            _ => Ok(()),
        }
    }

    fn channel(&self) -> Channel {
        self.shared.channel.clone()
    }

    fn snapshotter(&self) -> String {
        self.shared.config.snapshotter.clone()
    }

    /// Builds a request in this client's namespace, with the default timeout.
    fn request<T>(&self, body: T) -> Request<T> {
        let mut request = self.request_without_timeout(body);
        request.set_timeout(CALL_TIMEOUT);
        request
    }

    fn request_without_timeout<T>(&self, body: T) -> Request<T> {
        let mut request = Request::new(body);
        if let Ok(namespace) = self.shared.config.namespace.parse() {
            request.metadata_mut().insert("containerd-namespace", namespace);
        }
        request
    }

    /// Returns a `map_err` function for a call.
    fn call_error(&self, call: &'static str) -> impl FnOnce(Status) -> RuntimeError {
        let socket = self.shared.config.socket.clone();
        move |status| match status.code() {
            Code::Unavailable => RuntimeError::Unavailable { socket, source: cause(&status).into() },
            _ => RuntimeError::Refused { call, message: status.message().to_owned() },
        }
    }

    /// Subscribes to task events, and returns once the subscription is active.
    async fn subscribe(&self) -> Result<Streaming<Envelope>, RuntimeError> {
        let namespace = &self.shared.config.namespace;
        let topics = ["topic~=\"^/tasks/\"".to_owned(), format!("topic==\"{SUBSCRIBED}\"")];
        let filters = topics.iter().map(|topic| format!("namespace=={namespace},{topic}")).collect();

        let mut client = EventsClient::new(self.channel());
        // The call does not return before its first event, so publish markers until one arrives.
        let mut subscribing = pin!(client.subscribe(self.request_without_timeout(SubscribeRequest { filters })));
        for _ in 0..SUBSCRIBE_TRIES {
            self.publish_subscribed().await?;
            if let Ok(response) = timeout(SUBSCRIBE_PERIOD, &mut subscribing).await {
                return Ok(response.map_err(self.call_error("subscribe to events"))?.into_inner());
            }
        }

        Err(RuntimeError::Refused { call: "subscribe to events", message: "no response".to_owned() })
    }

    /// Publishes a marker event. containerd acknowledges a subscription only with its first event, so this confirms
    /// that it is active.
    async fn publish_subscribed(&self) -> Result<(), RuntimeError> {
        let event = prost_types::Any { type_url: SUBSCRIBED_TYPE.to_owned(), value: Vec::new() };
        let request = self.request(PublishRequest { topic: SUBSCRIBED.to_owned(), event: Some(event) });

        let published = EventsClient::new(self.channel()).publish(request).await;
        published.map(|_| ()).map_err(self.call_error("publish"))
    }

    async fn record(&self, id: &str) -> Result<Option<Record>, RuntimeError> {
        let request = self.request(GetContainerRequest { id: id.to_owned() });
        match ContainersClient::new(self.channel()).get(request).await {
            Ok(response) => Ok(response.into_inner().container),
            Err(status) if status.code() == Code::NotFound => Ok(None),
            Err(status) => Err(self.call_error("read a container")(status)),
        }
    }

    /// Lists the records of a kind, optionally filtered by another label.
    async fn records(&self, kind: &str, label: Option<(&str, &str)>) -> Result<Vec<Record>, RuntimeError> {
        let selectors = [(labels::KIND, kind)].into_iter().chain(label);
        let selectors: Vec<_> =
            selectors.map(|(key, value)| format!("labels.{}=={}", quoted(key), quoted(value))).collect();

        // containerd requires all selectors of one filter to match.
        self.list_records(vec![selectors.join(",")]).await
    }

    /// Lists the records that match any filter. Without filters, it includes those that Mesh did not create.
    async fn list_records(&self, filters: Vec<String>) -> Result<Vec<Record>, RuntimeError> {
        // Stream the list, because one message could exceed gRPC's size limit.
        let request = self.request(ListContainersRequest { filters });
        let mut client = ContainersClient::new(self.channel());
        let mut listed = client.list_stream(request).await.map_err(self.call_error("list containers"))?.into_inner();

        let mut records = Vec::new();
        while let Some(message) = listed.message().await.map_err(self.call_error("list containers"))? {
            records.extend(message.container);
        }

        Ok(records)
    }

    /// Sets labels on a record. A missing record is not an error.
    async fn label<K: AsRef<str>>(&self, id: &str, entries: Vec<(K, String)>) -> Result<(), RuntimeError> {
        // The mask names single labels, so concurrent updates of different labels do not overwrite each other.
        let paths = entries.iter().map(|(key, _)| format!("labels.{}", key.as_ref())).collect();
        let labels = entries.into_iter().map(|(key, value)| (key.as_ref().to_owned(), value)).collect();
        let record = Record { id: id.to_owned(), labels, ..Record::default() };
        let update_mask = Some(prost_types::FieldMask { paths });

        let request = self.request(UpdateContainerRequest { container: Some(record), update_mask });
        match ContainersClient::new(self.channel()).update(request).await {
            Err(status) if status.code() != Code::NotFound => Err(self.call_error("label a container")(status)),
            _ => Ok(()),
        }
    }
}

#[async_trait]
impl ContainerRuntime for Containerd {
    async fn version(&self) -> Result<Version, RuntimeError> {
        let mut request = Request::new(());
        request.set_timeout(CALL_TIMEOUT);

        let response =
            VersionClient::new(self.channel()).version(request).await.map_err(self.call_error("report its version"))?;

        let version = response.into_inner().version;

        // Strip distribution suffixes, as in 1.6.20~ds1.
        let release = version.split(['~', ' ']).next().unwrap_or_default().trim_start_matches('v').to_owned();
        Ok(Version { name: "containerd".to_owned(), version: release })
    }

    async fn images(&self) -> Result<Vec<Image>, RuntimeError> {
        self.list_images().await
    }

    async fn image(&self, reference: &str) -> Result<Option<Image>, RuntimeError> {
        Ok(self.find_image(reference).await?.map(|local| local.image))
    }

    async fn import(&self, archive: &Path) -> Result<Vec<Image>, RuntimeError> {
        self.import_archive(archive).await
    }

    async fn pull(&self, reference: &str, credentials: Option<&Credentials>) -> Result<Image, PullError> {
        self.pull_image(reference, credentials.map_or(Identity::Node, Identity::Given), None).await
    }

    fn has_node_credentials(&self, reference: &str) -> bool {
        let parsed = image_format::reference::parse(reference);
        parsed.is_ok_and(|reference| self.shared.config.registries.has_credentials(&reference))
    }

    async fn pull_shared(&self, reference: &str, fetcher: &dyn LayerFetcher) -> Result<Image, PullError> {
        self.pull_image(reference, Identity::Anonymous, Some(fetcher)).await
    }

    async fn blob(&self, reference: &str, digest: &str) -> Result<Option<BlobStream>, RuntimeError> {
        self.read_blob(reference, digest).await
    }

    async fn receive(&self, reference: &str, digest: &str, source: &dyn BlobSource) -> Result<Image, PullError> {
        self.receive_image(reference, digest, source, None).await
    }

    async fn receive_shared(
        &self,
        reference: &str,
        digest: &str,
        source: &dyn BlobSource,
        fetcher: &dyn LayerFetcher,
    ) -> Result<Image, PullError> {
        self.receive_image(reference, digest, source, Some(fetcher)).await
    }

    async fn shared_layer(&self, digest: &str) -> Result<Option<BlobStream>, RuntimeError> {
        self.read_shared_layer(digest).await
    }

    async fn remove_image(&self, reference: &str) -> Result<(), RuntimeError> {
        self.delete_image(reference).await
    }

    async fn image_ages(&self) -> Result<BTreeMap<String, Duration>, RuntimeError> {
        self.read_image_ages().await
    }

    async fn discard_partial_pulls(&self, except: &BTreeSet<String>) -> Result<bool, RuntimeError> {
        self.release_leases(except).await
    }

    async fn flush_removals(&self) -> Result<(), RuntimeError> {
        self.collect_garbage().await?;

        // btrfs reports the space as free only after a commit.
        self.sync_snapshots().await
    }

    async fn create_userns_network(&self, users: &UserNamespaceSpec) -> Result<NamespaceHolder, RuntimeError> {
        let pins = self.shared.pins.clone();
        let users = users.clone();
        sandbox::blocking("create a pod's user namespace", move || pins.hold(&users)).await
    }

    async fn handlers(&self) -> Result<BTreeMap<String, bool>, RuntimeError> {
        let shared = self.shared.clone();
        let list = move || Ok(handlers::all(&shared.config.config, &shared.installed));
        sandbox::blocking("list the runtime handlers", list).await
    }

    async fn check_host(&self) -> HostReport {
        self.try_host().await
    }

    async fn features(&self) -> Result<Features, RuntimeError> {
        self.find_features().await
    }

    async fn run_sandbox(&self, spec: &SandboxSpec) -> Result<SandboxId, RuntimeError> {
        let id = SandboxId::of(&spec.pod.uid, spec.attempt);
        let spec = spec.clone();
        self.run_to_completion(id.as_str(), |this| async move { this.create_sandbox(&spec).await }).await
    }

    async fn stop_sandbox(&self, id: &SandboxId) -> Result<(), RuntimeError> {
        self.terminate_sandbox(id).await
    }

    async fn remove_sandbox(&self, id: &SandboxId) -> Result<(), RuntimeError> {
        self.delete_sandbox(id).await
    }

    async fn sandboxes(&self) -> Result<Vec<Sandbox>, RuntimeError> {
        self.list_sandboxes(None).await
    }

    async fn sandboxes_of_pod(&self, uid: &str) -> Result<Vec<Sandbox>, RuntimeError> {
        self.list_sandboxes(Some(uid)).await
    }

    async fn create(&self, spec: &ContainerSpec) -> Result<ContainerId, RuntimeError> {
        let sandbox = spec.sandbox.as_str();
        let spec = spec.clone();
        self.run_to_completion(sandbox, |this| async move { this.create_container(spec).await }).await
    }

    async fn start(&self, id: &ContainerId) -> Result<(), RuntimeError> {
        let container = id.clone();
        self.run_to_completion(id.as_str(), |this| async move { this.start_container(&container).await }).await
    }

    async fn stop(&self, id: &ContainerId, grace: Duration) -> Result<(), RuntimeError> {
        self.stop_container(id, grace).await
    }

    async fn update(
        &self,
        id: &ContainerId,
        resources: &Resources,
        labels: &BTreeMap<String, String>,
    ) -> Result<(), RuntimeError> {
        self.update_container(id, resources, labels).await
    }

    async fn set_cgroup_limits(&self, cgroup: &Path, resources: &Resources) -> Result<(), RuntimeError> {
        let cgroups = self.shared.cgroups.clone();
        let cgroup = cgroup.to_owned();
        let resources = resources.clone();
        sandbox::blocking("set cgroup limits", move || cgroups.set_limits(&cgroup, &resources)).await
    }

    async fn usage(&self, paths: Vec<PathBuf>) -> Result<BTreeMap<PathBuf, CgroupUsage>, RuntimeError> {
        let cgroups = self.shared.cgroups.clone();
        let with_usage = move |cgroup: PathBuf| cgroups.usage(&cgroup).map(|usage| (cgroup, usage));
        sandbox::blocking("read cgroup usage", move || Ok(paths.into_iter().filter_map(with_usage).collect())).await
    }

    async fn mount_image(
        &self,
        reference: &str,
        key: &str,
        dir: &Path,
        users: Option<&UserNamespaceSpec>,
    ) -> Result<(), RuntimeError> {
        self.view_image(reference, key, dir, users).await
    }

    async fn release_image(&self, key: &str) -> Result<(), RuntimeError> {
        self.remove_view(key).await
    }

    async fn images_dir(&self) -> Result<Option<PathBuf>, RuntimeError> {
        self.snapshots_dir().await
    }

    async fn remove(&self, id: &ContainerId) -> Result<(), RuntimeError> {
        self.remove_container(id).await
    }

    async fn collect_leaks(&self) -> Result<(), RuntimeError> {
        self.collect_suspected_leaks().await
    }

    async fn containers(&self) -> Result<Vec<Container>, RuntimeError> {
        self.resume_logs().await;
        self.list_containers(None).await
    }

    async fn containers_of_pod(&self, uid: &str) -> Result<Vec<Container>, RuntimeError> {
        self.list_containers(Some(uid)).await
    }

    async fn writable_layer(&self, id: &ContainerId) -> Result<Option<PathBuf>, RuntimeError> {
        self.writable_layer_of(id).await
    }

    async fn exec(&self, id: &ContainerId, spec: &ExecSpec) -> Result<Exec, RuntimeError> {
        self.run_exec(id, spec).await
    }

    async fn attach(&self, id: &ContainerId, stdin: bool) -> Result<Exec, RuntimeError> {
        self.attach_container(id, stdin).await
    }

    async fn events(&self) -> Result<Events, RuntimeError> {
        let envelopes = self.subscribe().await?;

        // The stream ends when the connection is lost. The caller then subscribes again.
        let events = envelopes.take_while(|envelope| futures::future::ready(envelope.is_ok()));
        let events = events.filter_map(|envelope| {
            let event = envelope.ok().and_then(|envelope| envelope.event);
            futures::future::ready(event.and_then(tasks::container_event))
        });
        Ok(events.boxed())
    }
}

/// Returns a record's OCI spec, or null if it has none.
fn stored_spec(record: &Record) -> serde_json::Value {
    record.spec.as_ref().and_then(|spec| serde_json::from_slice(&spec.value).ok()).unwrap_or_default()
}

/// Quotes a string for a containerd filter, which uses Go's syntax.
fn quoted(text: &str) -> String {
    let escaped = |character: char| match character {
        '"' | '\\' | ..' ' => format!("\\x{:02x}", u32::from(character)),
        _ => character.to_string(),
    };
    format!("\"{}\"", text.chars().map(escaped).collect::<String>())
}

/// Returns the root cause of an error. The outer errors only repeat its text.
fn cause(status: &Status) -> String {
    let causes = std::iter::successors(std::error::Error::source(status), |error| error.source());
    causes.last().map_or_else(|| status.message().to_owned(), ToString::to_string)
}

/// Creates a lazily connected channel.
fn channel(socket: PathBuf) -> Channel {
    // The URI is ignored. Every connection goes to the socket.
    Endpoint::from_static("http://containerd").connect_with_connector_lazy(tower::service_fn(move |_| {
        let socket = socket.clone();
        async move { UnixStream::connect(socket).await.map(TokioIo::new) }
    }))
}

/// Converts a containerd timestamp.
fn time(at: Option<&prost_types::Timestamp>) -> Option<Timestamp> {
    // Go's zero time (year 1) means unset.
    at.filter(|at| at.seconds > 0).and_then(|at| Timestamp::new(at.seconds, at.nanos).ok())
}
