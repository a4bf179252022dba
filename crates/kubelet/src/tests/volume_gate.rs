//! Tests that a pod with a built-in local volume starts only through the [`VolumeGate`].

use std::io;

use api::kinds::persistent_volume::PERSISTENT_VOLUME;
use api::kinds::persistent_volume_claim::{BIND_COMPLETED, PERSISTENT_VOLUME_CLAIM};
use api::kinds::storage_class::{LOCAL, LOCAL_GENERATION};
use api_common::client::PatchType;

use super::*;
use crate::volumes::gate::VolumeGate;

#[derive(Default)]
pub(super) struct FakeGate {
    /// The generation on the disk.
    generation: Mutex<u64>,
    rejections: Mutex<usize>,
    /// Whether a handover is in progress. The test ends it.
    pub(super) handover: watch::Sender<bool>,
    /// The pods whose volumes the handover does not wait for.
    pub(super) staying: Mutex<BTreeSet<Uid>>,
}

impl VolumeGate for FakeGate {
    fn admit(&self, user: &VolumeUser) -> io::Result<()> {
        if user.volumes[0].generation > Some(*self.generation.lock()) {
            *self.rejections.lock() += 1;
            return Err(io::Error::other("outdated"));
        }
        Ok(())
    }

    fn fence(&self, _uid: &str) -> Option<String> {
        None
    }

    fn wait_for_handover(&self, staying: BTreeSet<Uid>) -> BoxFuture<'_, ()> {
        *self.staying.lock() = staying;
        self.handover.send_replace(true);
        Box::pin(async { self.handover.subscribe().wait_for(|is_active| !is_active).await.map(drop).unwrap() })
    }
}

async fn create_pod_with_volume(node: &Node) {
    let claim = json!({
        "metadata": { "name": "data", "annotations": { BIND_COMPLETED: "yes" } },
        "spec": { "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Mi" } }, "volumeName": "pv" },
    });
    let claim = node.cluster.admin.create(&PERSISTENT_VOLUME_CLAIM, "default", &claim).await.unwrap();

    let volume = json!({
        "metadata": { "name": "pv", "annotations": { LOCAL_GENERATION: "1" } },
        "spec": {
            "accessModes": ["ReadWriteOnce"],
            "capacity": { "storage": "1Mi" },
            "claimRef": { "namespace": "default", "name": "data", "uid": meta::uid(&claim) },
            "csi": { "driver": LOCAL, "volumeHandle": "pv" },
        },
    });
    node.cluster.admin.create(&PERSISTENT_VOLUME, "", &volume).await.unwrap();

    let volumes = json!({ "volumes": [{ "name": "data", "persistentVolumeClaim": { "claimName": "data" } }] });
    node.create("db", "serve", volumes).await;
}

#[tokio::test]
async fn gate_precedes_the_setup_and_every_restart_as_root() {
    let node = node().await;
    create_pod_with_volume(&node).await;

    node.until("db", |_| *node.gate.rejections.lock() > 0).await;
    assert!(!node.kubelet.kubelet.paths.volumes.join("pv").exists());

    *node.gate.generation.lock() = 1;
    let pod = node.until("db", |pod| phase(pod) == "Running").await.unwrap();
    let worker = node.kubelet.worker(&meta::uid(&pod).to_owned());
    *node.gate.rejections.lock() = 0;

    let patch = json!([{ "op": "add", "path": "/metadata/annotations", "value": { LOCAL_GENERATION: "2" } }]);
    node.cluster.admin.patch(&PERSISTENT_VOLUME, "", "pv", "", &patch, PatchType::JsonPatch).await.unwrap();
    let planned_generation = || worker.inner.lock().volume_user.as_ref()?.volumes[0].generation;
    node.until("db", |_| planned_generation() == Some(2) && worker.is_idle()).await;
    assert_eq!(*node.gate.rejections.lock(), 0, "a new generation sets nothing up again");

    let status = |pod: Option<&Value>| pod.unwrap()["status"]["containerStatuses"][0].clone();
    node.runtime.exit(&node.runtime.containers().await.unwrap()[0].id, 1);
    node.until("db", |pod| status(pod)["state"]["waiting"]["message"] == "outdated").await;

    *node.gate.generation.lock() = 2;
    node.until("db", |pod| status(pod)["state"].get("running").is_some()).await;

    crate::volumes::cleanup::remove_all_pods(node._dir.path()).unwrap();
    crate::volumes::mounts::unshare(&node._dir.path().join("kubelet")).unwrap();
}
