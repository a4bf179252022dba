//! Tests of the kubelet with an in-memory API, runtime and network, and volumes in a temporary directory.

use std::time::Duration;

use api::kinds::pod::POD;
use api::kinds::read::text;
use api::kinds::service::SERVICE;
use api::kinds::service_account::SERVICE_ACCOUNT;
use api::meta;
use api_client::Informer;
use api_client_testing::Cluster;
use api_json::json;
use container_runtime::{ContainerRuntime, FakeProgram, ImageConfig, MemoryRuntime};
use kubelet_core::observed::NodeInfo;
use net_cluster::seal::SealKey;
use tokio::sync::watch;
use tokio::time::timeout;

use super::context::{
    Counters, ImageContext, KubeletPaths, NetworkContext, NodeContext, PluginContext, PodContext, RuntimeContext,
    VolumeContext,
};
use super::events::Recorder;
use super::images::credential_providers::CredentialProviders;
use super::images::pull_records::PullRecords;
use super::network::Network;
use super::network::cni::{Cni, CniSettings};
use super::network::twin::NoNetwork;
use super::pods::pod_manager::PodManager;
use super::pods::pod_store::PodStore;
use super::*;
use crate::node::node_info::SharedNodeInfo;
use crate::plugins::devices::{DeviceCount, DeviceManager};
use crate::plugins::{csi, dra, pod_resources};
use crate::volumes::certificates::{self, CertificateManager};

mod cri_socket;
mod image_users;
mod plugin_sockets;
mod pressure;
mod removed_pods;
mod shutdown;
mod volume_gate;

const TIMEOUT: Duration = Duration::from_secs(30);

/// An in-memory node with a temporary directory.
struct Node {
    cluster: Cluster,
    runtime: MemoryRuntime,
    kubelet: Kubelet,
    gate: Arc<volume_gate::FakeGate>,
    _feed: tokio::task::JoinSet<()>,
    _dir: tempfile::TempDir,
}

async fn node() -> Node {
    let cluster = Cluster::start().await;
    for namespace in ["default"] {
        let account = json!({ "metadata": { "name": "default", "namespace": namespace } });
        let _ = cluster.admin.create(&SERVICE_ACCOUNT, namespace, &account).await;
    }
    let dir = tempfile::tempdir().unwrap();
    let runtime = MemoryRuntime::default();
    runtime.add_image("busybox", ImageConfig { command: vec!["sh".into()], ..ImageConfig::default() });
    let api = cluster.local_api();
    let paths = KubeletPaths::within(dir.path(), &dir.path().join("var-log"));
    let services = Informer::start(api.clone(), &SERVICE, "", &[]);
    let node_info = NodeInfo {
        name: "n1".into(),
        addresses: vec!["10.0.0.1".parse().unwrap()],
        pods_dir: paths.pods.clone(),
        root: kubelet_core::root_dir::Root::new(&dir.path().join("kubelet")),
        volumes_dir: paths.volumes.clone(),
        logs_dir: paths.logs.clone(),
        cgroup_root: "/mesh/n1/pods".into(),
        memory_bytes: 1 << 30,
        cluster_domain: "cluster.local".into(),
        runtime: "containerd".into(),
        ..NodeInfo::default()
    };
    let last_known = Arc::new(PodStore::open(dir.path(), SealKey::from_bytes([1; 32])));
    let bound = Informer::start(api.clone(), &POD, "", &[("fieldSelector", "spec.nodeName=n1")]);
    let pods = Arc::new(PodManager::new(bound, last_known.clone()));
    let recorder = Recorder::start(api.clone(), "n1");
    let node = watch::Sender::new(None);
    let csi_handles = csi::Handles {
        name: "n1".into(),
        api: api.clone(),
        recorder: recorder.clone(),
        node: node.subscribe(),
        pods: pods.clone(),
        pods_dir: paths.pods.clone(),
    };
    let gate = Arc::new(volume_gate::FakeGate::default());
    let network: Arc<dyn Network> = Arc::new(NoNetwork::default());

    let pods = PodContext::new(api.clone(), pods, last_known, services);
    let certificates = CertificateManager::new(certificates::Handles {
        api: api.clone(),
        recorder: recorder.clone(),
        node: node.subscribe(),
        queue: pods.queue.clone(),
        pods_dir: paths.pods.clone(),
        disk_key: SealKey::from_bytes([1; 32]),
    });

    let kubelet = KubeletContext {
        runtime: RuntimeContext::new(Arc::new(runtime.clone()), &paths),
        images: ImageContext {
            dir: Arc::default(),
            records: Arc::new(PullRecords::open(dir.path().join("pulled.sealed"), SealKey::from_bytes([1; 32]))),
            peers: None,
            providers: CredentialProviders::new("/none/such".into()),
            pulls: Arc::default(),
        },
        network: NetworkContext::new(Some(network), Cni::new(CniSettings::default(), dir.path())),
        volumes: VolumeContext { gate: gate.clone(), token_key: SealKey::from_bytes([1; 32]), certificates },
        plugins: PluginContext {
            claims: Arc::new(dra::DraManager::new(dir.path().join("claims.json"))),
            csi: Arc::new(csi::Csi::new(node_info.root.clone(), csi_handles)),
            devices: Arc::new(DeviceManager::new(dir.path().join("plugins"), dir.path().join("devices"))),
        },
        pods,
        node: NodeContext {
            name: "n1".into(),
            port: None,
            membership: watch::Sender::new(None).subscribe(),
            object: node,
            rejection: watch::Sender::new(None),
            info: SharedNodeInfo::new(node_info),
            host_checks: Arc::default(),
            pressure: watch::Sender::default(),
            shutting_down: watch::Sender::new(false),
        },
        counters: Counters::default(),
        api,
        recorder,
        paths,
    };

    let kubelet = Arc::new(kubelet);
    let mut feed = tokio::task::JoinSet::new();
    feed.spawn(actors::pod_events(&kubelet).run());
    feed.spawn(actors::runtime_events(&kubelet).run());
    feed.spawn(actors::resync(&kubelet).run());
    feed.spawn(actors::label_recorder(&kubelet.pods, &kubelet.paths).run());
    feed.spawn(pods::reboot::keep_checkpoint(actors::checkpoint(&kubelet.pods, &kubelet.network)));
    feed.spawn(resources::qos_cgroups::run(actors::qos_cgroups(&kubelet)));
    feed.spawn(dra::health::follow(actors::dra_health(&kubelet.plugins, &kubelet.pods)));
    Node { cluster, runtime, kubelet: Kubelet::new(kubelet), gate, _feed: feed, _dir: dir }
}

impl Node {
    /// Syncs pods until `holds` is true for the named pod.
    async fn until(&self, name: &str, holds: impl Fn(Option<&Value>) -> bool) -> Option<Value> {
        let waited = async {
            loop {
                for pod in self.kubelet.kubelet.pods.manager.list() {
                    let _ = self.kubelet.run(meta::uid(&pod).to_owned()).await;
                }
                let found = self.cluster.admin.get(&POD, "default", name).await.ok();
                if holds(found.as_ref()) {
                    return found;
                }
                // awaited: an API object, for which this test has no watch
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        match timeout(TIMEOUT, waited).await {
            Ok(found) => found,
            Err(_) => panic!("{name}: {:#?}", self.cluster.admin.get(&POD, "default", name).await),
        }
    }

    async fn create(&self, name: &str, command: &str, more: Value) {
        let mut pod = json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": { "name": name, "namespace": "default" },
            "spec": {
                "nodeName": "n1",
                "containers": [{ "name": "c", "image": "busybox", "imagePullPolicy": "Never", "command": [command] }],
                "terminationGracePeriodSeconds": 1,
                // No controller creates the root CA ConfigMap in this test.
                "automountServiceAccountToken": false,
            },
        });
        for (key, value) in more.as_object().into_iter().flatten() {
            pod["spec"][key] = value.clone();
        }
        self.cluster.create(&POD, "default", &pod).await;
    }
}

fn phase(pod: Option<&Value>) -> &str {
    pod.map_or("", |pod| text(pod, "/status/phase"))
}

#[tokio::test]
async fn pod_runs_until_deleted() {
    let node = node().await;
    node.create("web", "serve", Value::Null).await;
    let pod = node.until("web", |pod| phase(pod) == "Running").await.unwrap();
    assert_eq!(text(&pod, "/status/podIP"), "10.42.0.2");
    assert!(text(&pod, "/status/containerStatuses/0/containerID").starts_with("containerd://"));
    node.cluster.admin.delete(&POD, "default", "web", &Value::Null).await.unwrap();
    node.until("web", |pod| pod.is_none()).await;
    let uid = meta::uid(&pod).to_owned();
    let cleaned = timeout(TIMEOUT, async {
        while !node.runtime.sandboxes().await.unwrap().is_empty() || node.kubelet.kubelet.pod_dir(&uid).exists() {
            let _ = node.kubelet.run(uid.clone()).await;
            // awaited: the removal of a directory, which sends no notification
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    });
    cleaned.await.expect("the pod is cleaned up");
}

#[tokio::test]
async fn exited_container_restarts_or_fails_by_policy() {
    let node = node().await;
    node.runtime.set_program(&["once"], FakeProgram { exits: Some(3), ..FakeProgram::default() });
    node.create("again", "serve", Value::Null).await;
    node.create("never", "once", json!({ "restartPolicy": "Never" })).await;
    node.until("again", |pod| phase(pod) == "Running").await;
    let running = node.runtime.containers().await.unwrap().into_iter().find(|one| one.pod.name == "again").unwrap();
    node.runtime.exit(&running.id, 1);
    let restarted = |pod: Option<&Value>| {
        pod.and_then(|pod| pod.pointer("/status/containerStatuses/0/restartCount")?.as_u64()) == Some(1)
    };
    node.until("again", restarted).await;
    let failed = node.until("never", |pod| phase(pod) == "Failed").await.unwrap();
    assert_eq!(failed.pointer("/status/containerStatuses/0/state/terminated/exitCode"), Some(&json!(3)));
}

#[tokio::test]
async fn node_without_dra_drivers_watches_no_slices() {
    let node = node().await;
    let done = timeout(TIMEOUT, dra::resource_slices::follow(&actors::dra_slices(&node.kubelet.kubelet))).await;
    done.expect("the watch stops when there are no slices");
}

#[tokio::test]
async fn device_is_exclusive_until_pod_ends() {
    const GPU: &str = "example.com/gpu";
    let node = node().await;
    let devices = &node.kubelet.kubelet.plugins.devices;
    let _serving = tokio::task::JoinSet::from_iter([crate::plugins::devices::serve(devices.clone())]);
    let dir = node._dir.path().join("plugins");
    let mut offered = devices.changes();
    let listens = async {
        while !dir.join("kubelet.sock").exists() {
            // awaited: the socket, whose creation sends no notification
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(TIMEOUT, listens).await.expect("the kubelet listens");
    let plugin = crate::plugins::devices::tests::offer(&dir, GPU).await;
    timeout(TIMEOUT, offered.changed()).await.expect("no timeout").expect("the devices are advertised");
    assert_eq!(devices.counts(), BTreeMap::from([(GPU.to_owned(), DeviceCount { capacity: Some(2), allocatable: 2 })]));
    let wants = |count: u8| {
        let limits = json!({ GPU: count.to_string() });
        json!({ "containers": [{ "name": "c", "image": "busybox", "imagePullPolicy": "Never", "command": ["serve"], "resources": { "limits": limits, "requests": limits } }] })
    };
    let held = async |name: &str| {
        let all = node.runtime.containers().await.unwrap();
        let newest = all.into_iter().filter(|one| one.pod.name == name).max_by_key(|one| one.attempt);
        newest.unwrap().labels["devices"].clone()
    };
    node.create("a", "serve", wants(1)).await;
    node.until("a", |pod| phase(pod) == "Running").await;
    node.create("b", "serve", wants(1)).await;
    node.until("b", |pod| phase(pod) == "Running").await;
    let listed =
        node.until("a", |pod| pod.is_some_and(|pod| pod.to_string().contains("allocatedResourcesStatus"))).await;
    let listed = listed.unwrap().pointer("/status/containerStatuses/0/allocatedResourcesStatus/0").cloned().unwrap();
    assert_eq!((&listed["name"], &listed["resources"][0]["health"]), (&json!(GPU), &json!("Healthy")));
    let first = held("a").await;
    let second = held("b").await;
    assert!(first != second && [&first, &second].iter().all(|one| one.contains("one") || one.contains("two")));
    let handles = actors::pod_resources(&node.kubelet.kubelet, node._dir.path().to_owned());
    let _pod_resources = tokio::task::JoinSet::from_iter([pod_resources::serve(handles)]);
    let listed = timeout(TIMEOUT, pod_resources::tests::list_devices(node._dir.path()))
        .await
        .expect("the pod resources API responds");
    let names: Vec<&str> = listed.iter().map(|(name, _)| name.as_str()).collect();
    assert_eq!(names, ["a", "b"]);
    assert!(
        listed.iter().zip([&first, &second]).all(|((_, ids), held)| ids.len() == 1 && held.contains(&ids[0])),
        "{listed:?}"
    );
    // A restarted container keeps its device, and none is left for a third pod.
    let running = node.runtime.containers().await.unwrap().into_iter().find(|one| one.pod.name == "a").unwrap();
    node.runtime.exit(&running.id, 1);
    let restarted = |pod: Option<&Value>| {
        pod.and_then(|pod| pod.pointer("/status/containerStatuses/0/restartCount")?.as_u64()) == Some(1)
    };
    node.until("a", restarted).await;
    assert_eq!(held("a").await, first);
    node.create("c", "serve", wants(1)).await;
    let refused = |pod: Option<&Value>| {
        pod.is_some_and(|pod| text(pod, "/status/containerStatuses/0/state/waiting/message").contains("Available: 0"))
    };
    node.until("c", refused).await;
    drop(plugin);
}
