//! Tests a CSI driver that has two registration sockets at once, as during a rolling update.

use std::path::PathBuf;

use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::*;
use crate::plugins::grpc;
use crate::plugins::plugin_watcher::{self, wire::PluginInfo};

/// The plugin watcher and the fake drivers of a node.
struct Plugins {
    dir: PathBuf,
    tasks: JoinSet<()>,
}

impl Plugins {
    fn watch(node: &Node) -> Self {
        let handles = actors::plugin_watcher(&node.kubelet.kubelet);
        Self { dir: handles.root.join("plugins_registry"), tasks: JoinSet::from_iter([plugin_watcher::run(handles)]) }
    }

    /// Starts a driver that reports the name of its socket as the node ID, and waits until it is registered.
    async fn start(&mut self, driver: &'static str, socket: &'static str) {
        let path = self.dir.join(socket);
        let listener = grpc::listen(&path).await.unwrap();
        let info = PluginInfo {
            kind: "CSIPlugin".into(),
            name: driver.into(),
            endpoint: path.display().to_string(),
            versions: vec!["1.0.0".into()],
        };

        let registered = Arc::new(Notify::new());
        let notify = registered.clone();
        self.tasks.spawn(grpc::serve(listener, move |request| {
            let info = info.clone();
            let notify = notify.clone();
            async move {
                if request.uri().path().ends_with("/GetInfo") {
                    return grpc::unary(request, |(): ()| async { Ok(info) }).await;
                }
                if request.uri().path().ends_with("/NodeGetInfo") {
                    // prost encodes a string as the first field of a message.
                    return grpc::unary(request, |(): ()| async { Ok(socket.to_owned()) }).await;
                }

                notify.notify_one();
                grpc::unary(request, |(): ()| async { Ok(()) }).await
            }
        }));
        timeout(TIMEOUT, registered.notified()).await.expect("the driver is registered");
    }

    /// Removes a socket, and waits until the watcher has seen that: it then registers a later socket, `marker`.
    async fn remove(&mut self, socket: &str, marker: &'static str) {
        std::fs::remove_file(self.dir.join(socket)).unwrap();
        self.start(marker, marker).await;
    }
}

#[tokio::test]
async fn csi_driver_stays_registered_until_its_last_socket_is_removed() {
    for (removed, remaining) in [("old", "new"), ("new", "old")] {
        let node = node().await;
        let csi = &node.kubelet.kubelet.plugins.csi;
        let mut plugins = Plugins::watch(&node);
        plugins.start("disk", "old").await;
        plugins.start("disk", "new").await;

        plugins.remove(removed, "first").await;
        assert_eq!(csi.query_node_id("disk").await.as_deref(), Some(remaining));

        plugins.remove(remaining, "second").await;
        assert_eq!(csi.query_node_id("disk").await, None);
    }
}
