//! The APIServices whose API group another server implements.

use std::cmp::Reverse;
use std::sync::Arc;

use api::kinds::api_service::{API_SERVICE, is_remote};
use api::kinds::read::text;
use api::kinds::workload::count;
use api::meta;
use api_json::Value;
use arc_swap::ArcSwap;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use store::View;

use crate::object;

/// A group version that is served by an extension API server.
#[derive(Debug)]
pub(crate) struct ExtensionServer {
    pub(crate) group: String,
    pub(crate) version: String,
    pub(crate) name: String,
    pub(crate) spec: Value,
    pub(crate) ca_bundle: Vec<u8>,
}

/// A recent snapshot of the APIServices that are backed by extension servers.
#[derive(Debug, Default)]
pub struct Registry(pub(crate) ArcSwap<Vec<Arc<ExtensionServer>>>);

impl Registry {
    /// Returns the extension server that serves a path, if any.
    pub(crate) fn server_for(&self, segments: &[String]) -> Option<Arc<ExtensionServer>> {
        let [root, group, version, ..] = segments else { return None };
        let servers = self.0.load();
        let found =
            servers.iter().find(|server| root == "apis" && server.group == *group && server.version == *version);
        found.cloned()
    }

    /// Rebuilds the registry from the APIServices in `view`.
    pub(crate) fn refresh(&self, view: &View) {
        let known = self.0.load();
        let prefix = object::prefix(&API_SERVICE, "");
        let objects = view.range(&prefix, None).map(|record| object::decode(record));
        let mut servers: Vec<Arc<ExtensionServer>> = objects
            .filter(is_remote)
            .map(|service| {
                let unchanged =
                    known.iter().find(|server| server.name == meta::name(&service) && server.spec == service["spec"]);
                unchanged.cloned().unwrap_or_else(|| Arc::new(ExtensionServer::read(&service)))
            })
            .collect();

        let rank = |server: &ExtensionServer| {
            (count(&server.spec, "/groupPriorityMinimum"), count(&server.spec, "/versionPriority"))
        };
        servers.sort_by_key(|server| (Reverse(rank(server)), server.name.clone()));
        self.0.store(Arc::new(servers));
    }
}

impl ExtensionServer {
    fn read(api_service: &Value) -> Self {
        Self {
            group: text(api_service, "/spec/group").to_owned(),
            version: text(api_service, "/spec/version").to_owned(),
            name: meta::name(api_service).to_owned(),
            spec: api_service["spec"].clone(),
            ca_bundle: STANDARD.decode(text(api_service, "/spec/caBundle")).unwrap_or_default(),
        }
    }
}
