//! The read-only calls of the Container Runtime Interface, for `crictl` and security agents. All others return
//! `Unimplemented`. See <https://kubernetes.io/docs/concepts/containers/cri/>.

mod containers;
mod images;
mod sandboxes;

use std::collections::HashMap;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use container_runtime::{ContainerRuntime, PodRef};
use hyper::body::Incoming;
use jiff::Timestamp;
use k8s_cri::v1 as cri;
use tokio::net::UnixListener;
use tonic::Status;
use tracing::warn;

use crate::network::NetworkHandle;
use crate::plugins::grpc;
use crate::pods::pod_manager::PodManager;
use crate::resources::stats_collector::StatsCollector;

/// The socket's name in the state directory.
const SOCKET: &str = "cri.sock";

type Labels = HashMap<String, String>;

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

    match listen_privately(&socket).await {
        Ok(listener) => grpc::serve(listener, move |request| call(service.clone(), request)).await,
        Err(error) => warn!(socket = %socket.display(), %error, "cannot serve the CRI socket"),
    }
}

async fn listen_privately(socket: &Path) -> io::Result<UnixListener> {
    let listener = grpc::listen(socket).await?;
    fs::set_permissions(socket, Permissions::from_mode(0o600))?;

    Ok(listener)
}

async fn call(service: Arc<Service>, call: hyper::Request<Incoming>) -> hyper::Response<tonic::body::Body> {
    match call.uri().path().strip_prefix("/runtime.v1.").unwrap_or_default() {
        "RuntimeService/Version" => grpc::unary(call, |_: cri::VersionRequest| service.version()).await,
        "RuntimeService/Status" => grpc::unary(call, |_: cri::StatusRequest| service.status()).await,
        "RuntimeService/ListPodSandbox" => grpc::unary(call, |request| service.list_sandboxes(request)).await,
        "RuntimeService/PodSandboxStatus" => grpc::unary(call, |request| service.sandbox_status(request)).await,
        "RuntimeService/ListContainers" => grpc::unary(call, |request| service.list_containers(request)).await,
        "RuntimeService/ContainerStatus" => grpc::unary(call, |request| service.container_status(request)).await,
        "RuntimeService/ListContainerStats" => grpc::unary(call, |request| service.list_stats(request)).await,
        "RuntimeService/ContainerStats" => grpc::unary(call, |request| service.container_stats(request)).await,
        "ImageService/ListImages" => grpc::unary(call, |_: cri::ListImagesRequest| service.list_images()).await,
        "ImageService/ImageStatus" => grpc::unary(call, |request| service.image_status(request)).await,
        "ImageService/ImageFsInfo" => grpc::unary(call, images::file_systems).await,
        _ => grpc::unknown(&call),
    }
}

impl Service {
    async fn version(&self) -> Result<cri::VersionResponse, Status> {
        let runtime = self.runtime.version().await.map_err(unavailable)?;

        Ok(cri::VersionResponse {
            version: "0.1.0".to_owned(),
            runtime_name: runtime.name,
            runtime_version: runtime.version,
            runtime_api_version: "v1".to_owned(),
        })
    }

    async fn status(&self) -> Result<cri::StatusResponse, Status> {
        let runtime_problem = self.runtime.version().await.err().map(|error| error.to_string());
        let network_problem = if self.network.is_open() { None } else { Some("the pod network is not ready".into()) };

        let conditions = vec![condition("RuntimeReady", runtime_problem), condition("NetworkReady", network_problem)];
        Ok(cri::StatusResponse { status: Some(cri::RuntimeStatus { conditions }), ..Default::default() })
    }
}

fn condition(kind: &str, problem: Option<String>) -> cri::RuntimeCondition {
    cri::RuntimeCondition {
        r#type: kind.to_owned(),
        status: problem.is_none(),
        message: problem.unwrap_or_default(),
        ..Default::default()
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

/// Returns the only item whose ID starts with `prefix`.
fn find_by_prefix<T>(items: Vec<T>, id: fn(&T) -> &str, prefix: &str) -> Result<T, Status> {
    let mut matching = items.into_iter().filter(|item| id(item).starts_with(prefix));

    let Some(item) = matching.next() else {
        return Err(Status::not_found(format!("no ID starts with {prefix:?}")));
    };
    if matching.next().is_some() {
        return Err(Status::invalid_argument(format!("several IDs start with {prefix:?}")));
    }

    Ok(item)
}

/// Returns the labels by which the upstream kubelet identifies a pod.
fn pod_labels(pod: &PodRef) -> Labels {
    Labels::from([
        ("io.kubernetes.pod.name".to_owned(), pod.name.clone()),
        ("io.kubernetes.pod.namespace".to_owned(), pod.namespace.clone()),
        ("io.kubernetes.pod.uid".to_owned(), pod.uid.clone()),
    ])
}
