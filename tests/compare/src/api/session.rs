//! The two servers under comparison, and the objects that were created on them.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Result;
use serde_json::{Value, json};

use crate::api::diff::{self, Mismatch};
use crate::difference::Difference;
use crate::json::{items, text};
use crate::report::Report;
use crate::server::{JSON, Request, Response, Server};

/// A resource from discovery.
#[derive(Clone, Debug)]
pub(crate) struct Resource {
    /// The path of the collection, in the session's namespace if the resource is namespaced.
    pub(crate) collection: String,
    pub(crate) namespaced: bool,
    pub(crate) is_stored: bool,
    pub(crate) has_status: bool,
}

/// A comparison in progress. In every pair, the reference comes first and Mesh second.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) servers: [Server; 2],
    pub(crate) report: Report,
    /// The file of `--log`.
    log: Option<File>,
    /// The namespace of all namespaced objects. It is new in each run, because a kube-apiserver without a controller
    /// manager never finishes deleting one.
    pub(crate) namespace: String,
    /// The server index and path of each object to delete.
    created: Vec<(usize, String)>,
    discovery: BTreeMap<String, Value>,
}

/// Returns the path under which a group version is served.
pub(crate) fn api_path(api_version: &str) -> String {
    if api_version == "v1" { "/api/v1".to_owned() } else { format!("/apis/{api_version}") }
}

impl Session {
    pub(crate) fn new(servers: [Server; 2], report: Report, log: Option<File>) -> Self {
        let namespace =
            format!("compare-{}", SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs());
        Self { servers, report, log, namespace, created: Vec::new(), discovery: BTreeMap::new() }
    }

    /// Creates the namespace and its default ServiceAccount, which the reference has no controller for.
    pub(crate) fn create_namespace(&mut self) -> Result<()> {
        let namespace = json!({"metadata": {"name": self.namespace, "labels": {"compare": self.namespace}}});
        self.create("/api/v1/namespaces", &namespace)?;
        let accounts = format!("/api/v1/namespaces/{}/serviceaccounts", self.namespace);
        self.send(&Request::write("POST", &accounts, JSON, &json!({"metadata": {"name": "default"}}))).map(drop)
    }

    /// Looks up an object's resource in the reference's discovery document.
    pub(crate) fn resource(&mut self, object: &Value) -> Result<Option<Resource>> {
        let root = api_path(text(&object["apiVersion"]));
        if !root.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/.-".contains(&byte)) {
            return Ok(None);
        }
        if !self.discovery.contains_key(&root) {
            let document = self.servers[0].send(&Request::get(&root))?.body;
            self.discovery.insert(root.clone(), document);
        }
        let all = items(&self.discovery[&root]["resources"]);
        let found = all.iter().find(|entry| entry["kind"] == object["kind"] && !text(&entry["name"]).contains('/'));
        Ok(found.map(|entry| {
            let plural = text(&entry["name"]);
            let namespaced = entry["namespaced"] == true;
            let scope = if namespaced { format!("/namespaces/{}", self.namespace) } else { String::new() };
            Resource {
                collection: format!("{root}{scope}/{plural}"),
                namespaced,
                is_stored: items(&entry["verbs"]).contains(&"get".into()),
                has_status: all.iter().any(|other| text(&other["name"]) == format!("{plural}/status")),
            }
        }))
    }

    /// Sends a request to both servers without comparing the responses.
    pub(crate) fn send(&mut self, request: &Request) -> Result<[Response; 2]> {
        Ok([self.servers[0].send(request)?, self.servers[1].send(request)?])
    }

    /// Sends a request to both servers, and records the differences.
    pub(crate) fn compare(&mut self, case: &str, request: &Request) -> Result<[Response; 2]> {
        let responses = self.send(request)?;
        self.record(case, request, diff::responses(&responses, &[]))?;
        Ok(responses)
    }

    /// Records a request that was sent to both servers. It counts once, under its most serious difference.
    pub(crate) fn record(&mut self, case: &str, request: &Request, mismatches: Vec<Mismatch>) -> Result<()> {
        self.report.count("requests", 1);
        if let Some(worst) = mismatches.iter().map(|mismatch| mismatch.class).min() {
            self.report.count(&format!("of them differ: {worst:?}"), 1);
        }

        for Mismatch { class, cause, found: [reference, mesh] } in mismatches {
            let request = request.to_string();
            if let Some(log) = &mut self.log {
                let line = json!({
                    "class": format!("{class:?}"), "cause": cause, "case": case,
                    "request": request, "reference": reference, "mesh": mesh,
                });
                log.write_all(format!("{line}\n").as_bytes())?;
            }

            self.report.add(Difference {
                rank: class as u8,
                cause: format!("{class:?}: {cause}"),
                case: case.to_owned(),
                inputs: vec![("request", request)],
                reference,
                mesh,
                ..Difference::default()
            });
        }
        Ok(())
    }

    /// Creates an object on both servers without comparing the responses. Fails unless both accept it.
    pub(crate) fn create(&mut self, collection: &str, object: &Value) -> Result<()> {
        for side in 0..2 {
            self.servers[side].require(&Request::write("POST", collection, JSON, object))?;
            self.created.push((side, format!("{collection}/{}", text(&object["metadata"]["name"]))));
        }
        Ok(())
    }

    /// Creates an object on both servers, and records the differences.
    pub(crate) fn compare_create(&mut self, case: &str, collection: &str, object: &Value) -> Result<[Response; 2]> {
        let responses = self.compare(case, &Request::write("POST", collection, JSON, object))?;
        for side in (0..2).filter(|side| responses[*side].is_success()) {
            self.created.push((side, format!("{collection}/{}", text(&object["metadata"]["name"]))));
        }
        Ok(responses)
    }

    /// Returns a position for [`Self::delete_created`].
    pub(crate) const fn checkpoint(&self) -> usize {
        self.created.len()
    }

    /// Deletes the objects created since a checkpoint, newest first. Protection finalizers are removed, because the
    /// reference has no controllers to do so.
    pub(crate) fn delete_created(&mut self, checkpoint: usize) -> Result<()> {
        for (side, path) in self.created.split_off(checkpoint).into_iter().rev() {
            let options = json!({"gracePeriodSeconds": 0, "propagationPolicy": "Background"});
            let deleted = self.servers[side].send(&Request::write("DELETE", &path, JSON, &options))?.body;
            if items(&deleted["metadata"]["finalizers"]).iter().any(|name| text(name).ends_with("protection")) {
                let patch = json!({"metadata": {"finalizers": null}});
                self.servers[side].send(&Request::write("PATCH", &path, crate::server::MERGE_PATCH, &patch))?;
            }
        }
        Ok(())
    }
}
