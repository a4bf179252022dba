//! Tests of a node's calls through the real pipeline, in process and through voters that come and go.

#![allow(clippy::unwrap_used, reason = "test helpers panic on failure")]

use std::collections::BTreeSet;
use std::time::Duration;

use api::kinds::config_map::CONFIG_MAP;
use api::kinds::endpoint_slice::ENDPOINT_SLICE;
use api::kinds::node::NODE;
use api::kinds::pod::POD;
use api::kinds::secret::SECRET;
use api::kinds::service::SERVICE;
use api_client::{Api, ApiIdentity, Informer};
use api_client_testing::{Cluster, FakeVoters};
use api_json::{Value, json};
use futures::StreamExt;
use tokio::time::{Instant, timeout};

const TEST_TIMEOUT: Duration = Duration::from_secs(20);

fn node(name: &str) -> Value {
    json!({ "apiVersion": "v1", "kind": "Node", "metadata": { "name": name } })
}

fn map(name: &str, value: &str) -> Value {
    json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": name }, "data": { "k": value } })
}

async fn until(what: &str, holds: impl Fn() -> bool) {
    let waited = async {
        while !holds() {
            tokio::task::yield_now().await;
        }
    };
    timeout(TEST_TIMEOUT, waited).await.unwrap_or_else(|_| panic!("{what}"));
}

/// Checks the behavior that is the same in process and through a voter.
async fn check(api: Api) {
    let made = api.create(&NODE, "", &node("n1")).await.unwrap();
    assert_ne!(made["metadata"]["uid"], Value::Null);
    let error = api.create(&NODE, "", &node("n2")).await.unwrap_err();
    assert_eq!(error.code(), 403);
    assert!(error.to_string().ends_with(r#"node "n1" is not allowed to modify node "n2""#), "{error}");
    let patch = json!({ "status": { "nodeInfo": { "kernelVersion": "6" } } });
    let strategic = api_common::client::PatchType::StrategicPatch;
    let changed = api.patch(&NODE, "", "n1", "status", &patch, strategic).await.unwrap();
    assert_eq!(changed["status"]["nodeInfo"]["kernelVersion"], "6");
    assert_eq!(api.get(&SECRET, "default", "s").await.unwrap_err().code(), 403);
    let listed = api.list(&NODE, "", &[("fieldSelector", "metadata.name=n1")]).await.unwrap();
    assert_eq!(listed["items"].as_array().map(Vec::len), Some(1));
    assert_eq!(api.as_identity(ApiIdentity::Proxy).list(&NODE, "", &[]).await.unwrap()["kind"], "NodeList");
    // The network policy identity may watch pods but not list them.
    assert_eq!(api.as_identity(ApiIdentity::Policies).list(&POD, "", &[]).await.unwrap_err().code(), 403);
    let pods = Informer::start(api.as_identity(ApiIdentity::Policies), &POD, "", &[]);
    timeout(TEST_TIMEOUT, pods.wait_synced()).await.unwrap();
}

#[tokio::test]
async fn node_calls_as_itself_in_process() {
    check(Cluster::start().await.local_api()).await;
}

#[tokio::test]
async fn node_calls_as_itself_through_voter_and_skips_unavailable_one() {
    let cluster = Cluster::start().await;
    check(FakeVoters::new(vec![None, Some(cluster.server.clone())]).api()).await;
}

#[tokio::test(start_paused = true)]
async fn returns_503_without_voters() {
    let error = FakeVoters::new(vec![None]).api().get(&NODE, "", "n1").await.unwrap_err();
    assert_eq!(error.code(), 503, "{error}");
}

#[tokio::test]
async fn informer_survives_voter_loss_and_drops_deleted_objects() {
    let cluster = Cluster::start().await;
    let create = async |name: &str| cluster.create(&CONFIG_MAP, "default", &map(name, "v")).await;
    create("a").await;
    create("b").await;
    // Check as the administrator, because a node may not see all ConfigMaps.
    let line = FakeVoters::new(vec![Some(cluster.server.clone()), Some(cluster.server.clone())]);
    let informer = Informer::start(line.api().as_identity(ApiIdentity::Proxy), &NODE, "", &[]);
    timeout(TEST_TIMEOUT, informer.wait_synced()).await.unwrap();
    assert!(informer.list().is_empty());
    let mut changes = informer.changes();
    cluster.create(&NODE, "", &node("n1")).await;
    cluster.create(&NODE, "", &node("n2")).await;
    let mut seen = BTreeSet::new();
    while seen.len() < 2 {
        seen.extend(timeout(TEST_TIMEOUT, changes.next()).await.unwrap());
    }
    line.set(0, None);
    line.disconnect_all();
    cluster.admin.delete(&NODE, "", "n1", &Value::Null).await.unwrap();
    until("n1 is removed from the cache", || informer.get("", "n1").is_none()).await;
    let changed = timeout(TEST_TIMEOUT, changes.next()).await.unwrap();
    assert!(changed.contains(&(String::new(), "n1".to_owned())));
    assert!(informer.get("", "n2").is_some() && informer.synced());
    // Without a voter, the cache keeps its contents.
    line.set(1, None);
    line.disconnect_all();
    assert_eq!(informer.list().len(), 1);
    line.set(0, Some(cluster.server.clone()));
    cluster.create(&NODE, "", &node("n3")).await;
    until("n3 is in the cache", || informer.get("", "n3").is_some()).await;
}

#[tokio::test(start_paused = true)]
async fn node_receives_last_version_of_busy_slice() {
    let cluster = Cluster::start().await;
    let api = FakeVoters::new(vec![Some(cluster.server.clone())]).api().as_identity(ApiIdentity::Proxy);
    let mut slice = json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "metadata": { "name": "s" }, "addressType": "IPv4", "endpoints": [],
    });
    slice = cluster.create(&ENDPOINT_SLICE, "kube-system", &slice).await;
    let events = api.watch(&ENDPOINT_SLICE, "kube-system", &[]).await.unwrap();
    let mut turns = events.flat_map(futures::stream::iter).map(|events| match events {
        api_client::WatchEvent::Put(slice) => slice.value()["metadata"]["labels"]["turn"].clone(),
        other => panic!("{other:?}"),
    });
    assert_eq!(turns.next().await, Some(Value::Null));
    for turn in 1..=100 {
        slice["metadata"]["labels"] = json!({ "turn": turn.to_string() });
        slice = cluster.admin.update(&ENDPOINT_SLICE, "", &slice).await.unwrap();
    }
    assert_eq!(turns.next().await, Some(json!("100")));
}

/// The paused clock advances only if an event waits for a timer.
#[tokio::test(start_paused = true)]
async fn services_are_batched_unless_a_pod_may_need_them() {
    let cluster = Cluster::start().await;
    let api = FakeVoters::new(vec![Some(cluster.server.clone())]).api();
    let events = api.as_identity(ApiIdentity::Proxy).watch(&SERVICE, "kube-public", &[]).await.unwrap();
    let mut events = events.flat_map(futures::stream::iter);
    let pod = json!({
        "metadata": { "name": "p", "annotations": { "kubernetes.io/config.mirror": "1" } },
        "spec": { "nodeName": "n1", "containers": [{ "name": "c", "image": "i" }] },
    });
    let mut is_delayed = async |name: &str, pod: Option<&Value>| {
        let service = json!({ "metadata": { "name": name }, "spec": { "clusterIP": "None" } });
        let began = Instant::now();
        cluster.create(&SERVICE, "kube-public", &service).await;
        if let Some(pod) = pod {
            cluster.create(&POD, "kube-public", pod).await;
        }
        let Some(api_client::WatchEvent::Put(received)) = events.next().await else { panic!("no event") };
        assert_eq!(received.value()["metadata"]["name"], name);
        !began.elapsed().is_zero()
    };
    for name in ["a", "b"] {
        assert!(!is_delayed(name, None).await, "this voter does not see the node's pods");
    }
    let pods = api.watch(&POD, "", &[("fieldSelector", "spec.nodeName=n1")]).await.unwrap();
    // The first is sent at once, and the new pod watch ends one delay.
    for name in ["c", "d"] {
        is_delayed(name, None).await;
    }
    assert!(is_delayed("e", None).await);
    assert!(!is_delayed("f", Some(&pod)).await, "a new pod ends the delay");
    assert!(is_delayed("g", None).await);
    drop(pods);
    assert!(!is_delayed("h", None).await, "the pod watch may have moved to another voter");
}
