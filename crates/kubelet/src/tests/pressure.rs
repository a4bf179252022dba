//! Tests of the eviction manager on a disk that stays below its threshold.

use kubelet_core::eviction_thresholds::{EvictionThresholds, Signal};

use super::*;
use crate::node::host_monitor::HostMonitor;
use crate::resources::eviction::EvictionManager;

fn starve_disk(kubelet: &KubeletContext) -> EvictionManager {
    let thresholds = EvictionThresholds::read(&json!({"nodefs.available": "1Ei"})).unwrap();
    Arc::make_mut(&mut kubelet.node.info.write()).config.eviction_thresholds = thresholds;

    EvictionManager::new(actors::evictor(kubelet))
}

#[tokio::test]
async fn first_check_removes_finished_containers_and_their_images() {
    let node = node().await;
    node.runtime.set_program(&["job"], FakeProgram { exits: Some(0), ..FakeProgram::default() });
    for (name, expected) in [("job", "Succeeded"), ("web", "Running")] {
        let image = format!("registry.test/{name}:1");
        node.runtime.publish(&image, ImageConfig::default(), None);

        let containers = json!([{"name": "c", "image": image, "command": [name]}]);
        node.create(name, "", json!({"restartPolicy": "Never", "containers": containers})).await;
        node.until(name, |pod| phase(pod) == expected && node.kubelet.kubelet.pods.manager.finished_uids().len() == 1)
            .await;
    }

    starve_disk(&node.kubelet.kubelet).run(()).await.unwrap();

    let images: Vec<_> = node.runtime.images().await.unwrap().into_iter().map(|image| image.reference).collect();
    assert_eq!(images, ["docker.io/library/busybox:latest", "registry.test/web:1"], "an imported image stays");
    let job = node.until("job", |pod| phase(pod) == "Succeeded").await.unwrap();
    assert_eq!(text(&job, "/status/containerStatuses/0/state/terminated/reason"), "Completed");
}

#[tokio::test]
async fn evicts_one_pod_at_a_time_and_reports_the_pressure() {
    let node = node().await;
    for name in ["a", "b"] {
        node.create(name, "serve", Value::Null).await;
        node.until(name, |pod| phase(pod) == "Running").await;
    }

    let kubelet = &node.kubelet.kubelet;
    let evictor = starve_disk(kubelet);
    for _ in 0..3 {
        evictor.run(()).await.unwrap();
        assert_eq!(kubelet.pods.evictions.lock().len(), 1);
    }
    assert_eq!(HostMonitor::new(kubelet).info().await.recent_pressure, [Signal::Disk]);
}
