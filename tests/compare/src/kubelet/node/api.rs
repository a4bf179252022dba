//! Requests and watches for the core API group of the node's cluster.

use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::json::text;
use crate::server::{JSON, Request, Server};

/// Longer than the time between a watch's bookmarks.
const TIMEOUT: Duration = Duration::from_secs(200);

/// A connection. The server closes an idle one, so it is not kept across waits.
pub(super) struct Api(Server);

impl Api {
    pub(super) fn connect() -> Result<Self> {
        Server::on_node().map(Self)
    }

    pub(super) fn get(&mut self, path: &str) -> Result<Value> {
        self.0.get(&format!("/api/v1/{path}"))
    }

    pub(super) fn create(&mut self, namespace: &str, mut object: Value) -> Result<Value> {
        object["apiVersion"] = json!("v1");
        let path = match text(&object["kind"]).to_lowercase().as_str() {
            kind @ ("namespace" | "persistentvolume") => format!("{kind}s"),
            kind => format!("namespaces/{namespace}/{kind}s"),
        };

        self.0.require(&Request::write("POST", &format!("/api/v1/{path}"), JSON, &object))
    }

    pub(super) fn patch(&mut self, path: &str, patch: &Value) -> Result<()> {
        self.0.patch(&format!("/api/v1/{path}"), patch)
    }

    pub(super) fn delete(&mut self, path: &str) -> Result<()> {
        self.0.delete(&format!("/api/v1/{path}"))
    }
}

/// Handles each watch event in the background. Exits the process if events may have been lost.
pub(super) fn watch(resource: &'static str, handle: impl Fn(Value) + Send + 'static) -> Result<()> {
    let list = Api::connect()?.get(resource)?;
    let mut version = text(&list["metadata"]["resourceVersion"]).to_owned();

    let mut follow = move || -> Result<()> {
        let mut connection = Server::on_node()?.open(TIMEOUT)?;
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
