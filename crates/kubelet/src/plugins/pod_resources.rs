//! The pod resources API (`v1.PodResourcesLister`), which shows monitoring agents each container's devices.
//!
//! The CPU and memory lists are always empty, because Mesh does not allocate them exclusively.
//!
//! See
//! <https://kubernetes.io/docs/concepts/extend-kubernetes/compute-storage-net/device-plugins/#monitoring-device-plugin-resources>.

use std::path::PathBuf;
use std::sync::Arc;

use api_views::Pod;
use hyper::body::Incoming;
use kubelet_core::pod_spec::is_sidecar;
use prost::Message;
use tonic::Status;
use tracing::warn;

use crate::plugins::devices::{self, Allocation, DeviceManager};
use crate::plugins::dra::{DraManager, Record};
use crate::plugins::grpc;
use crate::pods::pod_manager::PodManager;
use crate::runtime::runtime_cache::RuntimeCache;

/// The socket path, relative to the kubelet root directory.
const SOCKET: &str = "pod-resources/kubelet.sock";

#[derive(Clone, PartialEq, Message)]
struct EmptyRequest {}

#[derive(Clone, PartialEq, Message)]
struct ListResponse {
    #[prost(message, repeated, tag = "1")]
    pods: Vec<PodResources>,
}

#[derive(Clone, PartialEq, Message)]
struct AllocatableResponse {
    #[prost(message, repeated, tag = "1")]
    devices: Vec<ContainerDevices>,
}

#[derive(Clone, PartialEq, Message)]
struct GetRequest {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    namespace: String,
}

#[derive(Clone, PartialEq, Message)]
struct GetResponse {
    #[prost(message, optional, tag = "1")]
    pod: Option<PodResources>,
}

#[derive(Clone, PartialEq, Message)]
struct PodResources {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    namespace: String,
    #[prost(message, repeated, tag = "3")]
    containers: Vec<ContainerResources>,
}

#[derive(Clone, PartialEq, Message)]
struct ContainerResources {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, repeated, tag = "2")]
    devices: Vec<ContainerDevices>,
    #[prost(message, repeated, tag = "5")]
    claims: Vec<ClaimedDevices>,
}

/// The devices of a claim.
#[derive(Clone, PartialEq, Message)]
struct ClaimedDevices {
    #[prost(string, tag = "2")]
    name: String,
    #[prost(string, tag = "3")]
    namespace: String,
    #[prost(message, repeated, tag = "4")]
    devices: Vec<ClaimedDevice>,
}

#[derive(Clone, PartialEq, Message)]
struct ClaimedDevice {
    #[prost(message, repeated, tag = "1")]
    cdi: Vec<CdiName>,
    #[prost(string, tag = "2")]
    driver: String,
    #[prost(string, tag = "3")]
    pool: String,
    #[prost(string, tag = "4")]
    device: String,
}

#[derive(Clone, PartialEq, Message)]
struct CdiName {
    #[prost(string, tag = "1")]
    name: String,
}

#[derive(Clone, PartialEq, Message)]
struct ContainerDevices {
    #[prost(string, tag = "1")]
    resource: String,
    #[prost(string, repeated, tag = "2")]
    ids: Vec<String>,
}

#[derive(Clone)]
pub(crate) struct Handles {
    pub(crate) pods: Arc<PodManager>,
    pub(crate) cache: Arc<RuntimeCache>,
    pub(crate) devices: Arc<DeviceManager>,
    pub(crate) claims: Arc<DraManager>,
    /// The kubelet root directory.
    pub(crate) root_dir: PathBuf,
}

/// Serves the API until dropped.
pub(crate) async fn serve(handles: Handles) {
    let socket = handles.root_dir.join(SOCKET);
    let listener = match grpc::listen(&socket).await {
        Ok(listener) => listener,
        Err(error) => return warn!(socket = %socket.display(), %error, "cannot serve the pod resources API"),
    };

    grpc::serve(listener, move |request| call(handles.clone(), request)).await;
}

async fn call(handles: Handles, request: hyper::Request<Incoming>) -> hyper::Response<tonic::body::Body> {
    match request.uri().path().strip_prefix("/v1.PodResourcesLister/").unwrap_or_default() {
        "List" => grpc::unary(request, |_: EmptyRequest| async { Ok(list(&handles)) }).await,
        "GetAllocatableResources" => grpc::unary(request, |_: EmptyRequest| async { Ok(allocatable(&handles)) }).await,
        "Get" => grpc::unary(request, |message| async move { get(&handles, &message) }).await,
        _ => grpc::unknown(&request),
    }
}

/// Returns the resources of all pods that are not in a terminal phase.
fn list(handles: &Handles) -> ListResponse {
    let running = handles.pods.running_uids().into_iter().filter_map(|uid| handles.pods.desired(&uid));
    ListResponse { pods: running.map(|pod| describe_pod(handles, Pod::of(&pod))).collect() }
}

fn allocatable(handles: &Handles) -> AllocatableResponse {
    AllocatableResponse { devices: describe_devices(handles.devices.offered()) }
}

fn get(handles: &Handles, request: &GetRequest) -> Result<GetResponse, Status> {
    let object = handles.pods.get(&request.namespace, &request.name);

    match object.map(|pod| describe_pod(handles, Pod::of(&pod))) {
        Some(resources) => Ok(GetResponse { pod: Some(resources) }),
        None => Err(Status::unknown(format!("pod {} in namespace {} not found", request.name, request.namespace))),
    }
}

fn describe_pod(handles: &Handles, pod: &Pod) -> PodResources {
    let mut allocations = devices::of_pod(&handles.cache, pod.metadata().uid());
    let sidecars = pod.spec().init_containers().iter().filter(|container| is_sidecar(container));

    let mut containers = Vec::new();
    for container in sidecars.chain(pod.spec().containers()) {
        let name = container.name();
        containers.push(ContainerResources {
            name: name.to_owned(),
            devices: describe_devices(allocations.remove(name).unwrap_or_default()),
            claims: handles.claims.of_container(pod, name).into_iter().map(describe_claim).collect(),
        });
    }

    PodResources {
        name: pod.metadata().name().to_owned(),
        namespace: pod.metadata().namespace().to_owned(),
        containers,
    }
}

fn describe_claim(claim: Record) -> ClaimedDevices {
    let devices = claim.devices.into_iter().map(|device| ClaimedDevice {
        cdi: device.cdi.into_iter().map(|name| CdiName { name }).collect(),
        driver: device.driver,
        pool: device.pool,
        device: device.device,
    });

    ClaimedDevices { name: claim.name, namespace: claim.namespace, devices: devices.collect() }
}

fn describe_devices(allocation: Allocation) -> Vec<ContainerDevices> {
    allocation.into_iter().map(|(resource, ids)| ContainerDevices { resource, ids: Vec::from_iter(ids) }).collect()
}

#[cfg(test)]
pub(crate) mod tests {
    use std::path::Path;

    use hyper_util::rt::TokioIo;
    use tokio::net::UnixStream;
    use tonic::codegen::http::uri::PathAndQuery;
    use tonic::transport::Endpoint;
    use tonic_prost::ProstCodec;

    use super::*;

    /// Calls `List` and returns each pod with the devices of its first container.
    pub(crate) async fn list_devices(dir: &Path) -> Vec<(String, Vec<String>)> {
        let socket = dir.join(SOCKET);
        while !socket.exists() {
            // awaited: the socket, whose creation sends no notification
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
        let channel = Endpoint::from_static("http://node").connect_with_connector_lazy(tower::service_fn(move |_| {
            let socket = socket.clone();
            async move { UnixStream::connect(socket).await.map(TokioIo::new) }
        }));
        let mut client = tonic::client::Grpc::new(channel);
        client.ready().await.unwrap();
        let path = PathAndQuery::from_static("/v1.PodResourcesLister/List");
        let codec = ProstCodec::default();
        let listed: ListResponse =
            client.unary(tonic::Request::new(EmptyRequest {}), path, codec).await.unwrap().into_inner();
        let mut pods: Vec<_> = listed.pods.into_iter().collect();
        pods.sort_by(|one, other| one.name.cmp(&other.name));
        let ids = |pod: &PodResources| pod.containers[0].devices.iter().flat_map(|one| one.ids.clone()).collect();
        pods.iter().map(|pod| (pod.name.clone(), ids(pod))).collect()
    }
}
