//! Runs Traefik against the node's API.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use serde_json::{Value, json};

use crate::files::read_text;
use crate::ingress::api::TIMEOUT;
use crate::ingress::case::{Ingress, PathType, Rule};
use crate::ingress::client::Ports;
use crate::process::Process;
use crate::server::{KUBECONFIG, Server};

/// As in `traefik.yaml`.
pub(crate) const PORTS: Ports = Ports { http: 8000, https: 8443 };

/// Traefik reads no Middleware until it can list all of these.
const KINDS: [&str; 10] = [
    "Middleware",
    "MiddlewareTCP",
    "IngressRoute",
    "IngressRouteTCP",
    "IngressRouteUDP",
    "ServersTransport",
    "ServersTransportTCP",
    "TLSOption",
    "TLSStore",
    "TraefikService",
];

pub(crate) fn start(data: &Path, logs: &Path, class_name: &str) -> Result<Process> {
    let config = logs.join("traefik.yaml");
    std::fs::write(&config, read_text(&data.join("traefik.yaml"))?.replace("CLASS", class_name))?;

    let mut command = Command::new("traefik");
    command.arg("--configFile").arg(config).env("KUBECONFIG", KUBECONFIG);

    Process::start(&mut command, &logs.join("traefik.log"))
}

pub(crate) fn create_middlewares(api: &mut Server, middlewares: &BTreeMap<String, Value>) -> Result<()> {
    for kind in KINDS {
        api.create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", &definition(kind))?;
    }

    let collection = "/apis/traefik.io/v1alpha1/namespaces/default/middlewares";
    for (name, spec) in middlewares {
        let middleware = json!({
            "apiVersion": "traefik.io/v1alpha1",
            "kind": "Middleware",
            "metadata": { "name": name },
            "spec": spec,
        });
        cluster::eventually("the kind Middleware", TIMEOUT, || api.create(collection, &middleware))?;
    }

    Ok(())
}

fn definition(kind: &str) -> Value {
    let plural = format!("{}s", kind.to_lowercase());
    let schema = json!({ "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } });

    json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": { "name": format!("{plural}.traefik.io") },
        "spec": {
            "group": "traefik.io",
            "scope": "Namespaced",
            "names": { "kind": kind, "plural": plural },
            "versions": [{ "name": "v1alpha1", "served": true, "storage": true, "schema": schema }],
        },
    })
}

/// Whether no request can match two routers of equal priority. Traefik would choose between them at random.
pub(crate) fn is_deterministic(ingresses: &[Ingress]) -> bool {
    let mut routers: Vec<Router> = Vec::new();

    for ingress in ingresses {
        for rule in &ingress.rules {
            let router = Router { ingress, rule };
            if routers.iter().any(|other| router.may_tie_with(other)) {
                return false;
            }
            routers.push(router);
        }
    }

    ingresses.iter().filter(|ingress| ingress.rules.is_empty()).count() <= 1
}

struct Router<'a> {
    ingress: &'a Ingress,
    rule: &'a Rule,
}

impl Router<'_> {
    fn may_tie_with(&self, other: &Self) -> bool {
        let is_shared = |entry_point| self.listens_on(entry_point) && other.listens_on(entry_point);
        self.priority() == other.priority() && (is_shared("web") || is_shared("websecure"))
    }

    fn listens_on(&self, entry_point: &str) -> bool {
        let entry_points = self.ingress.list("router.entrypoints");
        entry_points.is_empty() || entry_points.contains(&entry_point)
    }

    /// The default is the length of the rule in Traefik's syntax.
    fn priority(&self) -> usize {
        if let Some(Ok(priority)) = self.ingress.annotation("router.priority").map(str::parse) {
            return priority;
        }

        let matcher = match self.rule.path_type {
            PathType::Exact => "Path",
            PathType::Prefix => "PathPrefix",
            PathType::ImplementationSpecific => self.ingress.annotation("router.pathmatcher").unwrap_or("PathPrefix"),
        };
        let host = if self.rule.host.is_empty() { String::new() } else { format!("Host({:?}) && ", self.rule.host) };

        format!("{host}{matcher}({:?})", self.rule.path).len()
    }
}
