//! Records the kubelet's Events about pods and the node. `api-client` aggregates and writes them.

use api_client::Api;
use api_client::events::{self, Event};
use api_json::{Value, json};
use api_views::Pod;
use kubelet_core::event::PodEvent;

/// The Events' source component.
const COMPONENT: &str = "kubelet";

/// An Event recorder. It is cheap to clone and never blocks.
#[derive(Clone, Debug)]
pub struct Recorder(events::Recorder);

impl Recorder {
    /// Starts the writer task, which runs until the last clone is dropped.
    pub fn start(api: Api, node: &str) -> Self {
        Self(events::Recorder::counted(api, node))
    }

    /// Records an Event about a pod.
    pub fn pod(&self, pod: &Pod, event: PodEvent) {
        let involved = event.involved_object(pod);
        self.record(involved, event.kind(), event.reason, event.message);
    }

    /// Records an Event about this node.
    pub fn node(&self, node: &str, kind: &'static str, reason: &str, message: &str) {
        // Upstream's kubelet uses the node's name as its UID.
        self.record(json!({ "kind": "Node", "name": node, "uid": node }), kind, reason, message.to_owned());
    }

    /// Records an Event about any other object.
    pub fn object(&self, object: &Value, kind: &'static str, reason: &str, message: &str) {
        self.record(events::involved(object), kind, reason, message.to_owned());
    }

    fn record(&self, involved: Value, kind: &'static str, reason: &str, message: String) {
        let reason = reason.to_owned();
        let at = clock::now();
        self.0.record(Event { involved, component: COMPONENT, kind, reason, action: "", message, at });
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use api::kinds::event::CORE_EVENT;
    use api_client_testing::Cluster;

    use super::*;

    #[tokio::test]
    async fn aggregates_identical_events() {
        let cluster = Cluster::start().await;
        let recorder = Recorder::start(cluster.local_api(), "n1");
        for message in ["one", "one", "two", "one"] {
            recorder.node("n1", "Normal", "Starting", message);
        }
        let written = async || {
            let listed = cluster.admin.list(&CORE_EVENT, "default", &[]).await.unwrap();
            let items: Vec<Value> =
                listed.records.iter().map(|record| api_common::object::served(&CORE_EVENT, record)).collect();
            let mut seen: Vec<(String, u64)> = items
                .iter()
                .map(|item| (item["message"].as_str().unwrap().to_owned(), item["count"].as_u64().unwrap()))
                .collect();
            seen.sort();
            (seen, items)
        };
        let seen = tokio::time::timeout(Duration::from_secs(20), async {
            loop {
                let (seen, items) = written().await;
                if seen == [("one".to_owned(), 3), ("two".to_owned(), 1)] {
                    return items;
                }
                tokio::task::yield_now().await;
            }
        });
        let items = seen.await.unwrap();
        assert_eq!(items[0]["source"], json!({ "component": "kubelet", "host": "n1" }));
        assert_eq!(items[0]["reportingComponent"], "kubelet");
    }
}
