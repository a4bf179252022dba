//! Builds the API objects of generated Ingresses.

use std::time::Duration;

use serde_json::{Value, json};

use crate::ingress::case::{Backend, Class, Ingress, Rule};

/// How long any step may take on a busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

/// Everything is in one namespace, because neither reference has host ownership.
pub(crate) const INGRESSES: &str = "/apis/networking.k8s.io/v1/namespaces/default/ingresses";

/// Builds the next Ingress. `position` is the number of older ones.
pub(crate) fn manifest(class: Class, class_name: &str, position: usize, ingress: &Ingress) -> Value {
    // Within one second, ingress-nginx takes the greater name as older. Descending names therefore make the order
    // independent of the clock.
    let name = format!("ingress-{}", 9999 - position);

    json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "Ingress",
        "metadata": { "name": name, "annotations": annotations(class, class_name, ingress) },
        "spec": {
            "defaultBackend": ingress.default_backend.map(backend),
            "tls": ingress.tls.then(|| json!([{ "hosts": ingress.hosts(), "secretName": "tls" }])),
            "rules": Vec::from_iter(ingress.rules.iter().map(rule)),
        },
    })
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
