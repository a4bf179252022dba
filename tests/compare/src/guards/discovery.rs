//! Looks up resources and schemas on one server.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result};
use cluster::eventually;
use serde_json::Value;

use crate::api::session::api_path;
use crate::json::{items, text};
use crate::server::Server;

/// How long a server may take to publish a new CRD.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(60);

/// Subresources that open a connection to a node. Scenarios check them with access reviews instead.
const CONNECTIONS: [&str; 5] = ["attach", "exec", "log", "portforward", "proxy"];

/// A served resource.
#[derive(Clone, Debug)]
pub(super) struct Resource {
    api_version: String,
    pub(super) plural: String,
    is_namespaced: bool,
    pub(super) is_stored: bool,
    pub(super) subresources: Vec<String>,
}

impl Resource {
    pub(super) fn group(&self) -> &str {
        self.api_version.split_once('/').map_or("", |(group, _)| group)
    }

    /// Returns the path of an object's collection. `namespace` applies unless the object names one.
    pub(super) fn collection(&self, object: &Value, namespace: &str) -> String {
        let namespace = object["metadata"]["namespace"].as_str().unwrap_or(namespace);
        let scope = if self.is_namespaced { format!("/namespaces/{namespace}") } else { String::new() };
        format!("{}{scope}/{}", api_path(&self.api_version), self.plural)
    }
}

/// The documents that were read so far, by path.
#[derive(Debug, Default)]
pub(super) struct Discovery(BTreeMap<String, Value>);

impl Discovery {
    pub(super) fn resource(&mut self, server: &mut Server, object: &Value) -> Result<Resource> {
        let api_version = text(&object["apiVersion"]);
        let entries = items(&self.document(server, api_path(api_version))?["resources"]);
        let is_resource = |entry: &&Value| entry["kind"] == object["kind"] && !text(&entry["name"]).contains('/');
        let entry = entries.iter().find(is_resource).with_context(|| format!("{} is not served", object["kind"]))?;

        let plural = text(&entry["name"]);
        let subresources =
            entries.iter().filter_map(|entry| text(&entry["name"]).strip_prefix(plural)?.strip_prefix('/'));
        Ok(Resource {
            api_version: api_version.to_owned(),
            plural: plural.to_owned(),
            is_namespaced: entry["namespaced"] == true,
            is_stored: items(&entry["verbs"]).contains(&"get".into()),
            subresources: subresources.filter(|name| !CONNECTIONS.contains(name)).map(str::to_owned).collect(),
        })
    }

    pub(super) fn openapi(&mut self, server: &mut Server, api_version: &str) -> Result<&Value> {
        self.document(server, format!("/openapi/v3{}", api_path(api_version)))
    }

    fn document(&mut self, server: &mut Server, path: String) -> Result<&Value> {
        if !self.0.contains_key(&path) {
            let document = eventually(&path, PUBLISH_TIMEOUT, || server.get(&path))?;
            self.0.insert(path.clone(), document);
        }
        Ok(&self.0[&path])
    }
}
