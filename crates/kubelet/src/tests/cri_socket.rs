//! Tests the CRI socket against the in-memory runtime.

use k8s_cri::v1::{
    ContainerFilter, ContainerStatusRequest, ContainerStatusResponse, ListContainersRequest, ListContainersResponse,
};

use super::*;
use crate::plugins::grpc::client::PluginClient;
use crate::runtime::cri;

#[tokio::test]
async fn lists_and_inspects_but_never_changes_containers() {
    let node = node().await;
    let dir = tempfile::tempdir().unwrap();
    node.create("web", "serve", Value::Null).await;
    node.until("web", |pod| pod.is_some_and(|pod| pod["status"]["phase"] == "Running")).await;
    let mut serving = Box::pin(cri::serve(actors::cri(&node.kubelet.kubelet, dir.path().into())));
    // The first poll binds the socket.
    assert!(futures::poll!(&mut serving).is_pending());
    tokio::spawn(serving);
    let client = PluginClient::at(dir.path().join("cri.sock"));
    let list = async |pod: &str| {
        let filter = ContainerFilter {
            label_selector: [("io.kubernetes.pod.name".into(), pod.into())].into(),
            ..Default::default()
        };
        let listed =
            client.call("/runtime.v1.RuntimeService/ListContainers", ListContainersRequest { filter: Some(filter) });
        listed.await.map(|response: ListContainersResponse| response.containers).unwrap()
    };
    assert_eq!(list("other").await, []);
    let request = ContainerStatusRequest { verbose: false, container_id: list("web").await[0].id.clone() };
    let stopped = client.call::<_, ()>("/runtime.v1.RuntimeService/StopContainer", request.clone()).await;
    assert_eq!(stopped.unwrap_err().code(), tonic::Code::Unimplemented);
    let response: ContainerStatusResponse =
        client.call("/runtime.v1.RuntimeService/ContainerStatus", request).await.unwrap();
    let status = response.status.unwrap();
    assert!(status.state == 1 && status.log_path.contains("/default_web_"), "{status:?}");
}
