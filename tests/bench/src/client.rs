//! Sends single requests to a sandbox's first node, where starting kubectl for each would cost more than the request.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{Connection, Sandbox};
use serde_json::Value;

const REQUEST_LIMIT: Duration = Duration::from_secs(60);

const JSON: &str = "application/json";

/// One connection as the administrator. Each method fails unless its request succeeds.
pub(crate) struct Client(Connection);

impl Client {
    pub(crate) fn new(sandbox: &Sandbox) -> Result<Self> {
        let access = sandbox.access("node-1")?;
        Ok(Self(Connection::open(&access, access.server, REQUEST_LIMIT)?))
    }

    pub(crate) fn get(&mut self, path: &str) -> Result<Value> {
        self.request("GET", path, JSON, "")
    }

    pub(crate) fn list(&mut self, path: &str) -> Result<Vec<Value>> {
        let mut list = self.get(path)?;
        serde_json::from_value(list["items"].take()).with_context(|| format!("{path} is not a list"))
    }

    pub(crate) fn create(&mut self, path: &str, object: &Value) -> Result<()> {
        self.request("POST", path, JSON, &object.to_string()).map(drop)
    }

    pub(crate) fn patch(&mut self, path: &str, patch: &Value) -> Result<()> {
        self.request("PATCH", path, "application/merge-patch+json", &patch.to_string()).map(drop)
    }

    pub(crate) fn delete(&mut self, path: &str) -> Result<()> {
        self.request("DELETE", path, JSON, "").map(drop)
    }

    fn request(&mut self, method: &str, path: &str, media: &str, body: &str) -> Result<Value> {
        let response =
            self.0.request(method, path, media, body.as_bytes()).with_context(|| format!("{method} {path}"))?;
        ensure!(response.code < 300, "{method} {path}: {}", String::from_utf8_lossy(&response.body));

        Ok(response.json())
    }
}
