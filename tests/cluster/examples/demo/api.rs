//! Calls one node's Kubernetes API, so that the demo needs no kubectl.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use cluster::{Access, Connection, Sandbox};
use serde_json::Value;

/// The timeout of a request or a rollout, for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The administrator's access to a node.
pub(crate) struct Api(Access);

impl Api {
    pub(crate) fn of(sandbox: &Sandbox, node: &str) -> Result<Self> {
        Access::new(&sandbox.dev(&format!("kubeconfig {node}"))?).map(Self)
    }

    pub(crate) fn address(&self) -> IpAddr {
        self.0.server.ip()
    }

    pub(crate) fn get(&self, path: &str) -> Result<String> {
        self.request("GET", path, "")
    }

    pub(crate) fn create(&self, collection: &str, yaml: &str) -> Result<()> {
        self.request("POST", collection, yaml).map(drop)
    }

    /// Creates each object of a manifest.
    pub(crate) fn create_all(&self, manifest: &str) -> Result<()> {
        for document in manifest.split("\n---\n") {
            let collection = match document.lines().find_map(|line| line.strip_prefix("kind: ")) {
                Some("Namespace") => "/api/v1/namespaces",
                Some("Deployment") => "/apis/apps/v1/namespaces/hello/deployments",
                Some("StatefulSet") => "/apis/apps/v1/namespaces/hello/statefulsets",
                Some("Service") => "/api/v1/namespaces/hello/services",
                Some("StorageClass") => "/apis/storage.k8s.io/v1/storageclasses",
                other => bail!("unexpected kind {other:?}"),
            };
            self.create(collection, document)?;
        }

        Ok(())
    }

    /// Waits until `count` pods with this `app` label are ready, and returns their nodes.
    pub(crate) fn wait_for_pods(&self, app: &str, count: usize) -> Result<Vec<String>> {
        let query = format!("watch=1&labelSelector=app%3D{app}&timeoutSeconds={}", TIMEOUT.as_secs());
        let mut watch = self.connect()?;
        let response = watch.follow(&format!("/api/v1/namespaces/hello/pods?{query}"))?;
        ensure!(response.code == 200, "cannot watch pods: {}", response.json());

        let mut ready = BTreeMap::new();
        let mut event = Value::Null;
        while ready.len() < count {
            let line = watch.line().and_then(|line| line.context("timed out"));
            let line = line.with_context(|| format!("the last pod status was {}", event["object"]["status"]))?;
            event = serde_json::from_slice(&line)?;

            let pod = &event["object"];
            let name = pod["metadata"]["name"].to_string();
            if pod["status"]["containerStatuses"][0]["ready"] == true {
                ready.insert(name, pod["spec"]["nodeName"].as_str().unwrap_or_default().to_owned());
            } else {
                ready.remove(&name);
            }
        }

        Ok(ready.into_values().collect())
    }

    fn request(&self, method: &str, path: &str, body: &str) -> Result<String> {
        let response = self.connect()?.request(method, path, "application/yaml", body.as_bytes())?;
        let text = String::from_utf8_lossy(&response.body).into_owned();
        ensure!(response.code < 300, "{method} {path} returned {}: {text}", response.code);

        Ok(text)
    }

    fn connect(&self) -> Result<Connection> {
        Connection::open(&self.0, self.0.server, TIMEOUT)
    }
}
