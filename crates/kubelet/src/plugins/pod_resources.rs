//! The pod resources API (`v1.PodResourcesLister`), which shows monitoring agents each container's devices.
//!
//! The CPU and memory lists are always empty, because Mesh does not allocate them exclusively.
//!
//! See
//! <https://kubernetes.io/docs/concepts/extend-kubernetes/compute-storage-net/device-plugins/#monitoring-device-plugin-resources>.

use std::path::Path;
use std::sync::Arc;

use api_json::Value;
use kubelet_core::model::Pod;
use prost::Message;
use tonic::{Code, Status};
use tracing::warn;

use crate::context::KubeletContext;
use crate::plugins::devices::{Allocation, alive};
use crate::plugins::dra::{Device, Record};
use crate::plugins::grpc;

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

/// Serves the API until dropped. `dir` is the kubelet root directory.
pub async fn serve(kubelet: Arc<KubeletContext>, dir: &Path) {
    let socket = dir.join(SOCKET);
    let listener = match grpc::listen(&socket).await {
        Ok(listener) => listener,
        Err(error) => return warn!(socket = %socket.display(), %error, "cannot serve the pod resources API"),
    };
    let call = move |request: hyper::Request<hyper::body::Incoming>| {
        let kubelet = kubelet.clone();
        async move {
            match request.uri().path() {
                "/v1.PodResourcesLister/List" => {
                    grpc::unary(request, |_: EmptyRequest| async move { Ok(ListResponse { pods: list(&kubelet) }) })
                        .await
                }
                "/v1.PodResourcesLister/GetAllocatableResources" => {
                    let devices = listed(kubelet.devices.offered());
                    grpc::unary(request, |_: EmptyRequest| async move { Ok(AllocatableResponse { devices }) }).await
                }
                "/v1.PodResourcesLister/Get" => {
                    grpc::unary(request, |get_request: GetRequest| async move { find(&kubelet, &get_request) }).await
                }
                _ => grpc::unknown(&request),
            }
        }
    };
    grpc::serve(listener, call).await;
}

/// Returns the resources of all pods that are not in a terminal phase.
fn list(kubelet: &KubeletContext) -> Vec<PodResources> {
    let pods = alive(kubelet).into_iter().filter_map(|uid| kubelet.pod(&uid));
    pods.filter_map(|pod| of_pod(kubelet, &pod)).collect()
}

fn find(kubelet: &KubeletContext, get_request: &GetRequest) -> Result<GetResponse, Status> {
    let pod = kubelet.pods.get(&get_request.namespace, &get_request.name).and_then(|pod| of_pod(kubelet, &pod));
    let missing = || {
        Status::new(Code::Unknown, format!("pod {} in namespace {} not found", get_request.name, get_request.namespace))
    };
    Ok(GetResponse { pod: Some(pod.ok_or_else(missing)?) })
}

fn of_pod(kubelet: &KubeletContext, object: &Value) -> Option<PodResources> {
    let pod = Pod::read(object).ok()?;
    let mut held = kubelet.devices.of_pod(kubelet, &pod.metadata.uid);
    let lasting = pod.spec.init_containers.iter().filter(|one| one.is_sidecar()).chain(&pod.spec.containers);
    let containers = lasting.map(|one| ContainerResources {
        name: one.name.clone(),
        devices: listed(held.remove(&one.name).unwrap_or_default()),
        claims: kubelet.claims.of_container(object, &one.name).into_iter().map(claimed).collect(),
    });
    let containers = containers.collect();
    Some(PodResources { name: pod.metadata.name, namespace: pod.metadata.namespace, containers })
}

fn claimed(claim: Record) -> ClaimedDevices {
    let device = |one: Device| ClaimedDevice {
        cdi: one.cdi.into_iter().map(|name| CdiName { name }).collect(),
        driver: one.driver,
        pool: one.pool,
        device: one.device,
    };
    let devices = claim.devices.into_iter().map(device).collect();
    ClaimedDevices { name: claim.name, namespace: claim.namespace, devices }
}

fn listed(held: Allocation) -> Vec<ContainerDevices> {
    let devices = |(resource, ids): (String, std::collections::BTreeSet<String>)| ContainerDevices {
        resource,
        ids: ids.into_iter().collect(),
    };
    held.into_iter().map(devices).collect()
}

#[cfg(test)]
pub(crate) mod tests {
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
        let (path, codec) = (PathAndQuery::from_static("/v1.PodResourcesLister/List"), ProstCodec::default());
        let listed: ListResponse =
            client.unary(tonic::Request::new(EmptyRequest {}), path, codec).await.unwrap().into_inner();
        let mut pods: Vec<_> = listed.pods.into_iter().collect();
        pods.sort_by(|one, other| one.name.cmp(&other.name));
        let ids = |pod: &PodResources| pod.containers[0].devices.iter().flat_map(|one| one.ids.clone()).collect();
        pods.iter().map(|pod| (pod.name.clone(), ids(pod))).collect()
    }
}
