//! Tests of device allocation, and a fake plugin with two devices ([`offer`]).

use std::collections::HashMap;
use std::convert::Infallible;
use std::path::Path;

use futures::stream::{self, StreamExt};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::{UnixListener, UnixStream};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Endpoint;
use tonic::{Request, Response, Status, client, server};
use tonic_prost::ProstCodec;

use super::wire::{
    AllocateRequest, AllocateResponse, ContainerResponse, Device, Empty, HEALTHY, ListAndWatchResponse, Options,
    RegisterRequest, VERSION,
};
use super::*;
use crate::plugins::grpc;

/// Starts a plugin with two devices and registers it with the kubelet. It serves until dropped.
pub(crate) async fn offer(dir: &Path, resource: &str) -> tokio::task::JoinSet<()> {
    let listener = UnixListener::bind(dir.join("twin.sock")).unwrap();
    let mut serving = tokio::task::JoinSet::new();
    serving.spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(
                http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service_fn(handle)),
            );
        }
    });
    let socket = dir.join("kubelet.sock");
    let channel = Endpoint::from_static("http://node").connect_with_connector_lazy(tower::service_fn(move |_| {
        let socket = socket.clone();
        async move { UnixStream::connect(socket).await.map(TokioIo::new) }
    }));
    let mut client = client::Grpc::new(channel);
    client.ready().await.unwrap();
    let message = RegisterRequest {
        version: VERSION.into(),
        endpoint: "twin.sock".into(),
        resource: resource.into(),
        options: None,
    };
    let codec: ProstCodec<RegisterRequest, Empty> = ProstCodec::default();
    client
        .unary(Request::new(message), PathAndQuery::from_static("/v1beta1.Registration/Register"), codec)
        .await
        .unwrap();
    serving
}

async fn handle(request: hyper::Request<Incoming>) -> Result<hyper::Response<tonic::body::Body>, Infallible> {
    if request.uri().path().ends_with("/ListAndWatch") {
        let listed = tower::service_fn(|_: Request<Empty>| async {
            let devices = ["one", "two"].map(|id| Device { id: id.into(), health: HEALTHY.into() });
            let first = stream::iter([Ok::<_, Status>(ListAndWatchResponse { devices: devices.into() })]);
            Ok(Response::new(first.chain(stream::pending())))
        });
        let codec: ProstCodec<ListAndWatchResponse, Empty> = ProstCodec::default();
        return Ok(server::Grpc::new(codec).server_streaming(listed, request).await);
    }
    if request.uri().path().ends_with("/GetDevicePluginOptions") {
        let options = Options { pre_start_required: true, has_preferences: false };
        return Ok(grpc::unary(request, move |_: Empty| async move { Ok(options) }).await);
    }
    if request.uri().path().ends_with("/PreStartContainer") {
        return Ok(grpc::unary(request, |_: Empty| async { Ok(Empty {}) }).await);
    }
    let allocated = tower::service_fn(|message: Request<AllocateRequest>| async {
        let container_response = |ids: Vec<String>| ContainerResponse {
            env: HashMap::from([("DEVICES".into(), ids.join(","))]),
            ..ContainerResponse::default()
        };
        Ok(Response::new(AllocateResponse {
            containers: message.into_inner().containers.into_iter().map(|one| container_response(one.ids)).collect(),
        }))
    });
    let codec: ProstCodec<AllocateResponse, AllocateRequest> = ProstCodec::default();
    Ok(server::Grpc::new(codec).unary(allocated, request).await)
}

#[tokio::test]
async fn options_come_from_the_plugin() {
    let dir = tempfile::tempdir().unwrap();
    let devices = std::sync::Arc::new(DeviceManager::new(dir.path().to_owned(), dir.path().join("names")));
    let mut changes = devices.changes();
    let _serving = tokio::task::JoinSet::from_iter([serve(devices.clone())]);
    while !dir.path().join("kubelet.sock").exists() {
        tokio::task::yield_now().await;
    }

    let _plugin = offer(dir.path(), "example.com/gpu").await;
    changes.changed().await.unwrap();
    assert!(devices.plugin("example.com/gpu").unwrap().options().pre_start_required);
}

fn held(ids: &[&str]) -> Allocation {
    BTreeMap::from([("r".to_owned(), ids.iter().map(|id| (*id).to_owned()).collect())])
}

#[test]
fn container_gets_only_free_devices() {
    let own = BTreeMap::from([
        ("setup".to_owned(), (held(&["1"]), true)),
        ("main".to_owned(), (held(&["2"]), false)),
        ("side".to_owned(), (held(&["3"]), false)),
    ]);
    let containers = own
        .into_iter()
        .map(|(name, (allocation, is_released))| (name, ContainerAllocation { allocation, is_released }))
        .collect();
    let known = NodeAllocations { other_pods: vec![held(&["4"]), held(&["5", "6"])], containers };
    let taken = |container: &str| known.taken(container, "r").into_iter().collect::<Vec<_>>().concat();
    assert_eq!(taken("main"), "3456");
    assert_eq!(taken("new"), "23456");
    assert_eq!(known.of_container("main", "r").map(BTreeSet::len), Some(1));
    assert!(known.taken("main", "other").is_empty());
}

#[test]
fn only_a_finished_init_container_releases_its_devices() {
    let pod = api_json::json!({
        "metadata": { "name": "p", "namespace": "n", "uid": "u" },
        "spec": {
            "initContainers": [{ "name": "setup" }, { "name": "side", "restartPolicy": "Always" }],
            "containers": [{ "name": "main" }],
        },
    });
    let pod = Pod::from(pod);
    let time = jiff::Timestamp::UNIX_EPOCH;
    let exit = observed::Exit { code: Some(0), oom_killed: false, started_at: time, finished_at: time, message: None };
    let exited = ContainerState::Exited(exit);

    assert!(has_released_devices(&pod, "setup", &exited));
    assert!(!has_released_devices(&pod, "setup", &ContainerState::Created));
    assert!(!has_released_devices(&pod, "side", &exited));
    assert!(!has_released_devices(&pod, "main", &exited));
}
