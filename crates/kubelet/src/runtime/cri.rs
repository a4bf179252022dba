//! The read-only calls of the Container Runtime Interface, for `crictl` and security agents. All others return
//! `Unimplemented`. See <https://kubernetes.io/docs/concepts/containers/cri/>.

pub(crate) mod messages;

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;

use api::meta;
use container_runtime::{Container, ContainerRuntime, ContainerState, PodRef, Sandbox};
use hyper::body::Incoming;
use jiff::Timestamp;
use messages as cri;
use tonic::Status;
use tracing::warn;

use crate::network::NetworkHandle;
use crate::plugins::grpc;
use crate::pods::pod_manager::PodManager;
use crate::resources::stats_collector::StatsCollector;

/// The socket's name in the state directory.
const SOCKET: &str = "cri.sock";

type Labels = BTreeMap<String, String>;

pub(crate) struct Service {
    pub(crate) runtime: Arc<dyn ContainerRuntime>,
    pub(crate) pods: Arc<PodManager>,
    pub(crate) network: NetworkHandle,
    pub(crate) stats: StatsCollector,
    pub(crate) logs_dir: PathBuf,
    pub(crate) state_dir: PathBuf,
}

/// Serves until the future is dropped.
pub(crate) async fn serve(service: Arc<Service>) {
    let socket = service.state_dir.join(SOCKET);
    let restrict =
        |listener| std::fs::set_permissions(&socket, std::fs::Permissions::from_mode(0o600)).map(|()| listener);
    let listener = match grpc::listen(&socket).await.and_then(restrict) {
        Ok(listener) => listener,
        Err(error) => return warn!(socket = %socket.display(), %error, "cannot serve the CRI socket"),
    };

    grpc::serve(listener, move |request| call(service.clone(), request)).await;
}

async fn call(service: Arc<Service>, request: hyper::Request<Incoming>) -> hyper::Response<tonic::body::Body> {
    match request.uri().path().strip_prefix("/runtime.v1.").unwrap_or_default() {
        "RuntimeService/Version" => grpc::unary(request, |_: cri::Empty| service.version()).await,
        "RuntimeService/Status" => grpc::unary(request, |_: cri::Empty| service.status()).await,
        "RuntimeService/ListPodSandbox" => grpc::unary(request, |sent| service.list_sandboxes(sent)).await,
        "RuntimeService/PodSandboxStatus" => grpc::unary(request, |sent| service.sandbox_status(sent)).await,
        "RuntimeService/ListContainers" => grpc::unary(request, |sent| service.list_containers(sent)).await,
        "RuntimeService/ContainerStatus" => grpc::unary(request, |sent| service.container_status(sent)).await,
        "RuntimeService/ListContainerStats" => grpc::unary(request, |sent| service.list_stats(sent)).await,
        "RuntimeService/ContainerStats" => grpc::unary(request, |sent| service.container_stats(sent)).await,
        "ImageService/ListImages" => grpc::unary(request, |_: cri::Empty| service.images(None)).await,
        "ImageService/ImageStatus" => {
            grpc::unary(request, |sent: cri::ImageRequest| service.images(Some(sent.image.unwrap_or_default().image)))
                .await
        }
        // Clients call it to test the connection.
        "ImageService/ImageFsInfo" => grpc::unary(request, |_: cri::Empty| async { Ok(cri::Empty {}) }).await,
        _ => grpc::unknown(&request),
    }
}

fn unavailable(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}

fn nanos(at: Timestamp) -> i64 {
    at.as_nanosecond().try_into().unwrap_or_default()
}

fn is_selected(selector: &Labels, labels: &Labels) -> bool {
    selector.iter().all(|(name, value)| labels.get(name) == Some(value))
}

/// Returns the item whose ID starts with `prefix`.
fn only<T>(all: Vec<T>, id: fn(&T) -> &str, prefix: &str) -> Result<T, Status> {
    let mut found = all.into_iter().filter(|one| id(one).starts_with(prefix));
    match (found.next(), found.next()) {
        (Some(one), None) => Ok(one),
        (None, _) => Err(Status::not_found(format!("no ID starts with {prefix:?}"))),
        _ => Err(Status::invalid_argument(format!("several IDs start with {prefix:?}"))),
    }
}

/// Returns the labels by which the upstream kubelet identifies a pod.
fn pod_labels(pod: &PodRef) -> Labels {
    let all = [("name", &pod.name), ("namespace", &pod.namespace), ("uid", &pod.uid)];
    all.into_iter().map(|(name, value)| (format!("io.kubernetes.pod.{name}"), value.clone())).collect()
}

fn describe(container: &Container) -> cri::Container {
    let mut labels = pod_labels(&container.pod);
    labels.insert("io.kubernetes.container.name".to_owned(), container.name.clone());
    cri::Container {
        id: container.id.to_string(),
        pod_sandbox_id: container.sandbox.to_string(),
        metadata: Some(cri::ContainerMetadata { name: container.name.clone(), attempt: container.attempt }),
        image: Some(cri::ImageSpec { image: container.image.clone() }),
        image_ref: container.image_digest.clone(),
        state: match container.state {
            ContainerState::Created => 0,
            ContainerState::Running { .. } => 1,
            ContainerState::Exited(_) => 2,
        },
        created_at: nanos(container.created_at),
        labels,
    }
}

impl Service {
    async fn version(&self) -> Result<cri::VersionResponse, Status> {
        let runtime = self.runtime.version().await.map_err(unavailable)?;
        let (version, runtime_api_version) = ("0.1.0".to_owned(), "v1".to_owned());
        Ok(cri::VersionResponse {
            version,
            runtime_name: runtime.name,
            runtime_version: runtime.version,
            runtime_api_version,
        })
    }

    async fn status(&self) -> Result<cri::StatusResponse, Status> {
        let runtime = self.runtime.version().await.err().map(|error| error.to_string());
        let network = (!self.network.is_open()).then(|| "the pod network is not ready".to_owned());
        let conditions = [("RuntimeReady", runtime), ("NetworkReady", network)].map(|(kind, error)| {
            cri::RuntimeCondition { kind: kind.to_owned(), status: error.is_none(), message: error.unwrap_or_default() }
        });
        Ok(cri::StatusResponse { status: Some(cri::RuntimeStatus { conditions: conditions.into() }) })
    }

    fn describe_sandbox(&self, sandbox: Sandbox) -> cri::PodSandbox {
        let (pod, owned) = (self.pods.desired(&sandbox.pod.uid).unwrap_or_default(), |(name, value): (&str, &str)| {
            (name.into(), value.into())
        });
        let labels = meta::labels(&pod).map(owned).chain(pod_labels(&sandbox.pod)).collect();
        let PodRef { uid, namespace, name } = sandbox.pod;
        cri::PodSandbox {
            id: sandbox.id.to_string(),
            metadata: Some(cri::PodSandboxMetadata { name, uid, namespace, attempt: sandbox.attempt }),
            state: i32::from(!sandbox.ready),
            created_at: nanos(sandbox.created_at),
            labels,
            annotations: meta::annotations(&pod).map(owned).collect(),
        }
    }

    async fn list_sandboxes(&self, request: cri::ListPodSandboxRequest) -> Result<cri::ListPodSandboxResponse, Status> {
        let (filter, all) = (request.filter.unwrap_or_default(), self.runtime.sandboxes().await.map_err(unavailable)?);
        let items = all.into_iter().map(|sandbox| self.describe_sandbox(sandbox)).filter(|one| {
            one.id.starts_with(&filter.id)
                && filter.state.as_ref().is_none_or(|wanted| wanted.state == one.state)
                && is_selected(&filter.label_selector, &one.labels)
        });
        Ok(cri::ListPodSandboxResponse { items: items.collect() })
    }

    async fn sandbox_status(&self, request: cri::IdRequest) -> Result<cri::PodSandboxStatusResponse, Status> {
        let sandbox = only(self.runtime.sandboxes().await.map_err(unavailable)?, |one| one.id.as_str(), &request.id)?;
        let addresses = self.network.attachment(&sandbox.pod.uid).into_iter().flat_map(|network| network.addresses);
        let mut addresses =
            addresses.map(|address| cri::PodIps { ip: address.to_string(), additional_ips: Vec::new() });
        let network =
            Some(cri::PodIps { ip: addresses.next().unwrap_or_default().ip, additional_ips: addresses.collect() });
        let cri::PodSandbox { id, metadata, state, created_at, labels, annotations } = self.describe_sandbox(sandbox);
        let status = cri::PodSandboxStatus { id, metadata, state, created_at, network, labels, annotations };
        Ok(cri::PodSandboxStatusResponse { status: Some(status) })
    }

    async fn list_containers(
        &self,
        request: cri::ListContainersRequest,
    ) -> Result<cri::ListContainersResponse, Status> {
        let (filter, all) = (request.filter.unwrap_or_default(), self.runtime.containers().await.map_err(unavailable)?);
        let containers = all.iter().map(describe).filter(|one| {
            one.id.starts_with(&filter.id)
                && one.pod_sandbox_id.starts_with(&filter.pod_sandbox_id)
                && filter.state.as_ref().is_none_or(|wanted| wanted.state == one.state)
                && is_selected(&filter.label_selector, &one.labels)
        });
        Ok(cri::ListContainersResponse { containers: containers.collect() })
    }

    async fn container(&self, prefix: &str) -> Result<Container, Status> {
        only(self.runtime.containers().await.map_err(unavailable)?, |one| one.id.as_str(), prefix)
    }

    async fn container_status(&self, request: cri::IdRequest) -> Result<cri::ContainerStatusResponse, Status> {
        let container = self.container(&request.id).await?;
        let cri::Container { id, metadata, image, image_ref, state, created_at, labels, .. } = describe(&container);
        let PodRef { uid, namespace, name } = &container.pod;
        let log = format!("{namespace}_{name}_{uid}/{}/{}.log", container.name, container.attempt);
        let log_path = self.logs_dir.join(log).display().to_string();
        let mut status = cri::ContainerStatus {
            id,
            metadata,
            image,
            image_ref,
            state,
            created_at,
            labels,
            log_path,
            ..Default::default()
        };
        let mut info = api_json::json!({ "sandboxID": container.sandbox, "pid": 0 });
        match container.state {
            ContainerState::Created => {}
            ContainerState::Running { started_at, pid } => {
                (status.started_at, info["pid"]) = (nanos(started_at), pid.into())
            }
            ContainerState::Exited(exit) => {
                (status.started_at, status.finished_at) = (nanos(exit.started_at), nanos(exit.finished_at));
                (status.exit_code, status.message) = (exit.code.unwrap_or(255), exit.message.unwrap_or_default());
                let reason = if exit.code == Some(0) { "Completed" } else { "Error" };
                status.reason = if exit.oom_killed { "OOMKilled" } else { reason }.to_owned();
            }
        }
        // Agents read the process ID from the key that containerd uses.
        Ok(cri::ContainerStatusResponse { status: Some(status), info: [("info".to_owned(), info.to_string())].into() })
    }

    async fn container_stats(&self, request: cri::IdRequest) -> Result<cri::ContainerStatsResponse, Status> {
        let filter =
            cri::ContainerStatsFilter { id: self.container(&request.id).await?.id.to_string(), ..Default::default() };
        self.list_stats(cri::ListContainerStatsRequest { filter: Some(filter) }).await
    }

    async fn list_stats(&self, request: cri::ListContainerStatsRequest) -> Result<cri::ContainerStatsResponse, Status> {
        let cri::ContainerStatsFilter { id, pod_sandbox_id, label_selector } = request.filter.unwrap_or_default();
        let filter = Some(cri::ContainerFilter { id, state: None, pod_sandbox_id, label_selector });
        let listed = self.list_containers(cri::ListContainersRequest { filter }).await?.containers;
        let node = self.stats.collect().await.map_err(unavailable)?;
        let usages: BTreeMap<_, _> =
            node.pods.iter().flat_map(|pod| &pod.containers).map(|one| (&one.id, &one.usage)).collect();
        let measured =
            |value: u64| Some(cri::Measurement { timestamp: nanos(node.at), value: Some(cri::Number { value }) });
        let stats = listed.into_iter().filter_map(|cri::Container { id, metadata, labels, .. }| {
            let usage = usages.get(&id)?;
            let (cpu, memory) = (measured(usage.cpu_nanos), measured(usage.working_set.try_into().unwrap_or_default()));
            Some(cri::ContainerStats {
                attributes: Some(cri::ContainerAttributes { id, metadata, labels }),
                cpu,
                memory,
            })
        });
        Ok(cri::ContainerStatsResponse { stats: stats.collect() })
    }

    /// Returns all images, or the one with this name or digest.
    async fn images(&self, wanted: Option<String>) -> Result<cri::ImagesResponse, Status> {
        let mut images: BTreeMap<String, cri::Image> = BTreeMap::new();
        for image in self.runtime.images().await.map_err(unavailable)? {
            let new = cri::Image { id: image.digest.clone(), repo_tags: Vec::new(), size: image.size };
            images.entry(image.digest).or_insert(new).repo_tags.push(image.reference);
        }
        let is_wanted =
            |image: &cri::Image| wanted.as_ref().is_none_or(|name| image.id == *name || image.repo_tags.contains(name));
        Ok(cri::ImagesResponse { images: images.into_values().filter(is_wanted).collect() })
    }
}
