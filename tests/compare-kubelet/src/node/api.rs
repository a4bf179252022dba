//! Requests and watches for the core API group of the node's cluster.

use std::path::Path;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{Access, Connection};
use serde_json::{Value, json};

use crate::json::{read_text, text};

const KUBECONFIG: &str = "/run/kubeconfig";

/// Longer than the server's request timeout, and than the time between a watch's bookmarks.
const TIMEOUT: Duration = Duration::from_secs(200);

/// A connection. The server closes an idle one, so it is not kept across waits.
pub(super) struct Api(Connection);

impl Api {
    pub(super) fn connect() -> Result<Self> {
        let access = Access::new(&read_text(Path::new(KUBECONFIG))?)?;
        Ok(Self(Connection::open(&access, access.server, TIMEOUT)?))
    }

    pub(super) fn get(&mut self, path: &str) -> Result<Value> {
        self.send("GET", path, "application/json", "")
    }

    pub(super) fn create(&mut self, namespace: &str, mut object: Value) -> Result<Value> {
        object["apiVersion"] = json!("v1");
        let path = match text(&object["kind"]).to_lowercase().as_str() {
            kind @ ("namespace" | "persistentvolume") => format!("{kind}s"),
            kind => format!("namespaces/{namespace}/{kind}s"),
        };

        self.send("POST", &path, "application/json", &object.to_string())
    }

    pub(super) fn patch(&mut self, path: &str, patch: &Value) -> Result<()> {
        self.send("PATCH", path, "application/strategic-merge-patch+json", &patch.to_string()).map(drop)
    }

    pub(super) fn delete(&mut self, path: &str) -> Result<()> {
        self.send("DELETE", path, "application/json", "").map(drop)
    }

    fn send(&mut self, method: &str, path: &str, media: &str, body: &str) -> Result<Value> {
        let response = self.0.request(method, &format!("/api/v1/{path}"), media, body.as_bytes())?;
        ensure!(response.code < 300, "{method} {path}: {}", response.json()["message"]);
        Ok(response.json())
    }
}

/// Handles each watch event in the background. Exits the process if events may have been lost.
pub(super) fn watch(resource: &'static str, handle: impl Fn(Value) + Send + 'static) -> Result<()> {
    let list = Api::connect()?.get(resource)?;
    let mut version = text(&list["metadata"]["resourceVersion"]).to_owned();

    let mut follow = move || -> Result<()> {
        let Api(mut connection) = Api::connect()?;
        let path = format!("/api/v1/{resource}?watch=1&allowWatchBookmarks=true&resourceVersion={version}");
        ensure!(connection.follow(&path)?.code == 200, "the request was rejected");

        while let Some(line) = connection.line()? {
            let event: Value = serde_json::from_slice(&line)?;
            let metadata = &event["object"]["metadata"];
            version = metadata["resourceVersion"].as_str().with_context(|| event.to_string())?.to_owned();
            handle(event);
        }
        Ok(())
    };

    thread::spawn(move || {
        loop {
            if let Err(error) = follow() {
                eprintln!("error: cannot watch {resource}: {error:#}");
                std::process::exit(2);
            }
        }
    });
    Ok(())
}
