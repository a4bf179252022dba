//! Writes objects to the node's API.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster::{Access, Connection};
use serde_json::{Value, json};

use crate::case::{Backend, Class, Ingress, Rule};
use crate::files::read_text;

/// Written by `node.sh`.
pub(crate) const KUBECONFIG: &str = "/run/kubeconfig";

/// How long any step may take on a busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// Everything is in one namespace, because neither reference has host ownership.
const INGRESSES: &str = "/apis/networking.k8s.io/v1/namespaces/default/ingresses";

/// A connection. The server closes an idle one, so it is not kept across rounds.
pub(crate) struct Api(Connection);

impl Api {
    pub(crate) fn connect() -> Result<Self> {
        let access = Access::new(&read_text(Path::new(KUBECONFIG))?)?;
        Ok(Self(Connection::open(&access, access.server, TIMEOUT)?))
    }

    pub(crate) fn create(&mut self, collection: &str, object: &Value) -> Result<()> {
        self.send("POST", collection, &object.to_string())
    }

    pub(crate) fn delete_ingresses(&mut self) -> Result<()> {
        self.send("DELETE", INGRESSES, "")
    }

    /// Creates the next Ingress. `position` is the number of older ones.
    pub(crate) fn create_ingress(
        &mut self,
        class: Class,
        class_name: &str,
        position: usize,
        ingress: &Ingress,
    ) -> Result<()> {
        // Within one second, ingress-nginx takes the greater name as older. Descending names therefore make the order
        // independent of the clock.
        let name = format!("ingress-{}", 9999 - position);

        let manifest = json!({
            "apiVersion": "networking.k8s.io/v1",
            "kind": "Ingress",
            "metadata": { "name": name, "annotations": annotations(class, class_name, ingress) },
            "spec": {
                "defaultBackend": ingress.default_backend.map(backend),
                "tls": ingress.tls.then(|| json!([{ "hosts": ingress.hosts(), "secretName": "tls" }])),
                "rules": Vec::from_iter(ingress.rules.iter().map(rule)),
            },
        });
        self.create(INGRESSES, &manifest)
    }

    fn send(&mut self, method: &str, path: &str, body: &str) -> Result<()> {
        let response = self.0.request(method, path, "application/json", body.as_bytes())?;
        ensure!(response.code < 300, "{method} {path} {body}: {}", response.json()["message"]);
        Ok(())
    }
}

fn annotations(class: Class, class_name: &str, ingress: &Ingress) -> Value {
    // With `ingressClassName`, Traefik would need an IngressClass, and Mesh would then leave the class to Traefik.
    let mut annotations = json!({ "kubernetes.io/ingress.class": class_name });
    for (name, value) in &ingress.annotations {
        annotations[format!("{}.ingress.kubernetes.io/{name}", class.name())] = json!(value);
    }

    if !ingress.middlewares.is_empty() {
        let names: Vec<_> = ingress.middlewares.iter().map(|name| format!("default-{name}@kubernetescrd")).collect();
        annotations["traefik.ingress.kubernetes.io/router.middlewares"] = json!(names.join(","));
    }

    annotations
}

fn rule(rule: &Rule) -> Value {
    let path = json!({ "path": rule.path, "pathType": rule.path_type, "backend": backend(rule.backend) });
    json!({ "host": rule.host, "http": { "paths": [path] } })
}

fn backend(backend: Backend) -> Value {
    json!({ "service": { "name": format!("s{}", backend.service), "port": { "number": backend.port } } })
}
