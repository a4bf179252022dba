//! Tests the user of containers that do not set `runAsUser`.

use super::*;

fn add_image(node: &Node, user: &str) {
    node.runtime.add_image("busybox", ImageConfig { user: user.into(), ..ImageConfig::default() });
}

/// Makes the only container exit, and waits for its replacement.
async fn restart(node: &Node, name: &str) {
    node.runtime.exit(&node.runtime.containers().await.unwrap()[0].id, 1);

    let has_restarted = |status: &Value| status["restartCount"] == 1 && status["state"].get("running").is_some();
    node.until(name, |pod| has_restarted(&pod.unwrap()["status"]["containerStatuses"][0])).await;
}

/// CVE-2019-11245: a container ran as root after a restart, or if its image was already on the node.
#[tokio::test]
async fn container_keeps_the_user_of_its_image_after_a_restart() {
    for run_as_non_root in [false, true] {
        let node = node().await;
        add_image(&node, "1000");
        node.create("web", "serve", json!({ "securityContext": { "runAsNonRoot": run_as_non_root } })).await;
        node.until("web", |pod| phase(pod) == "Running").await;
        restart(&node, "web").await;

        let containers = node.runtime.containers().await.unwrap();
        let users: Vec<_> = containers.iter().map(|container| container.user.as_ref().map(|user| user.uid)).collect();
        assert_eq!(users, [Some(1000); 2]);
    }
}
