//! Watches the Nodes for the taint of an ejected member. A poll could miss a short ejection.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use api_json::Value;
use kubeconfig_client::Server;
use tokio::time::{sleep, timeout};

use super::{Clients, POLL_INTERVAL, TIMEOUT};
use crate::Error;

const UNFIT_TAINT: &str = "mesh.dev/unfit";

/// The length of one watch. A watch that ends on time shows that no earlier change is still to be delivered.
const WATCH_PERIOD: Duration = Duration::from_secs(4);

/// More than the largest object.
const EVENT_BYTES_MAX: usize = 4 << 20;

impl Clients {
    /// Runs until it is dropped. After a fault of the server's node, it resumes at the last version that it received.
    pub(super) async fn watch_ejections(self: Arc<Self>, server: Server) {
        let mut version = String::new();
        loop {
            let started = self.recorder.now();
            match timeout(WATCH_PERIOD + TIMEOUT, self.watch_nodes(&server, &mut version)).await {
                Ok(Ok(())) => self.recorder.observations.lock().ejections.known_until = started,
                _ => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Without a version, the watch starts with the current Nodes.
    async fn watch_nodes(&self, server: &Server, version: &mut String) -> Result<(), Error> {
        let seconds = WATCH_PERIOD.as_secs();
        let query = format!("watch=1&allowWatchBookmarks=1&timeoutSeconds={seconds}&resourceVersion={version}");
        let mut body = server.get(&format!("/api/v1/nodes?{query}")).await?.into_body();

        let mut buffer = Vec::new();
        while let Some(chunk) = body.chunk().await.map_err(kubeconfig_client::Error::from)? {
            buffer.extend_from_slice(&chunk);

            while let Some(end) = buffer.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = buffer.drain(..=end).collect();
                self.on_node_event(&serde_json::from_slice(&line).map_err(io::Error::from)?, version)?;
            }
            if buffer.len() > EVENT_BYTES_MAX {
                return Err(io::Error::other("a watch event is too large").into());
            }
        }
        Ok(())
    }

    fn on_node_event(&self, event: &Value, version: &mut String) -> io::Result<()> {
        if event["type"] == "ERROR" {
            // The version has expired.
            version.clear();
            return Err(io::Error::other("the watch failed"));
        }

        let node = &event["object"];
        advance(version, node["metadata"]["resourceVersion"].as_str().unwrap_or_default());

        // A bookmark has no name.
        if let Some(name) = node["metadata"]["name"].as_str().filter(|name| !name.is_empty()) {
            let mut taints = node["spec"]["taints"].as_array().into_iter().flatten();
            self.recorder.record_fitness(name, taints.any(|taint| taint["key"] == UNFIT_TAINT));
        }
        Ok(())
    }
}

/// Keeps the higher version. A watch without a version starts with the Nodes in the order of their names, and resuming
/// at an older one would replay past ejections.
fn advance(version: &mut String, received: &str) {
    if received.parse::<u64>().ok() > version.parse().ok() {
        received.clone_into(version);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watch_resumes_at_the_highest_version() {
        let mut version = String::new();
        for received in ["9", "120", "31", ""] {
            advance(&mut version, received);
        }

        assert_eq!(version, "120");
    }
}
