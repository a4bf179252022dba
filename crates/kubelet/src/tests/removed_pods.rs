//! Tests of static pods whose manifest changes.

use container_runtime::ContainerState;

use super::*;

/// Replaces the manifest, and returns the new pod's UID.
fn set_manifest(node: &Node, command: &str) -> Uid {
    let lifecycle = json!({ "preStop": { "sleep": { "seconds": 1 } } });
    let container = json!({ "name": "c", "image": "busybox", "imagePullPolicy": "Never", "command": [command], "lifecycle": lifecycle });
    let manifest = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "p" }, "spec": { "containers": [container] } });
    let pod = Arc::new(kubelet_core::node::static_pod(&manifest.to_string(), "n1").unwrap().to_value());

    let key = (meta::namespace(&pod).to_owned(), meta::name(&pod).to_owned());
    node.kubelet.kubelet.pods.manager.set_static_pods([(key, pod.clone())].into());
    meta::uid(&pod).to_owned()
}

/// Syncs the given pods until the last one runs, and checks that no two run at once. Returns its start time.
async fn run_last(node: &Node, uids: &[&Uid], after: Timestamp) -> Timestamp {
    loop {
        for uid in uids {
            node.kubelet.run((*uid).clone()).await.unwrap();
        }

        let mut running = node.kubelet.kubelet.runtime.cache.containers();
        running.retain(|container| matches!(container.state, ContainerState::Running { .. }));
        assert!(running.len() <= 1, "{running:#?}");
        if let [container] = &running[..]
            && Some(&&container.pod.uid) == uids.last()
            && container.created_at > after
        {
            return container.created_at;
        }
        // awaited: the runtime cache, which sends no notification
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn static_pod_starts_after_its_previous_version_has_stopped() {
    let node = node().await;
    node.kubelet.kubelet.pods.manager.wait_synced().await;
    let old = set_manifest(&node, "old");
    let first_start = timeout(TIMEOUT, run_last(&node, &[&old], Timestamp::MIN)).await.unwrap();

    let new = set_manifest(&node, "new");
    let second_start = timeout(TIMEOUT, run_last(&node, &[&old, &new], first_start)).await.unwrap();
    assert!(second_start.duration_since(first_start).as_secs() >= 1, "the preStop hook ran");

    // The manifest comes back while the pod is stopping.
    node.kubelet.kubelet.pods.manager.set_static_pods(BTreeMap::new());
    node.kubelet.run(new.clone()).await.unwrap();
    set_manifest(&node, "new");
    timeout(TIMEOUT, run_last(&node, &[&new], second_start)).await.unwrap();
}
