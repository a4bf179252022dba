//! Tests protected Ingress paths, from the objects to the proxy's response.

use api_json::{Value, json};

use super::*;

/// Builds the source of an Ingress for `a.test` on a custom port.
fn source(annotations: &Value, path: &str, service: &str, port: u16) -> Source {
    let backend = json!({ "service": { "name": service, "port": { "number": 80 } } });
    let paths = json!([{ "path": path, "pathType": "ImplementationSpecific", "backend": backend }]);
    let spec = json!({ "rules": [{ "host": "a.test", "http": { "paths": paths } }] });
    let object = json!({ "metadata": { "namespace": "d", "annotations": annotations }, "spec": spec });
    let mut source = ingress_core::ingress::read(&object).source;
    source.listeners = vec![Listener { port, ..Listener::default() }];
    source.routes.iter_mut().for_each(|route| route.ports = vec![port]);
    source
}

#[tokio::test]
async fn a_protected_path_is_never_served_by_the_public_rule() {
    let front = start("front").await;
    let back = start("back").await;
    let proxy = Proxy::default();
    let port = free().await;
    proxy.set_endpoints(endpoint_map(&[("front", &[front]), ("back", &[back])]), &[]);
    let regex = json!({ "nginx.ingress.kubernetes.io/use-regex": "true" });
    for (public, annotations, status, body) in [
        ("/", json!({ "nginx.ingress.kubernetes.io/auth-type": "basic" }), 503, "503 the rule for this path"),
        ("/(.*)", json!({ "nginx.ingress.kubernetes.io/whitelist-source-range": "192.0.2.0/24" }), 403, "403"),
        ("/(.*)", json!({}), 200, "back GET /admin/1"),
        ("/", json!({ "traefik.ingress.kubernetes.io/router.entrypoints": "websecure" }), 308, ""),
    ] {
        let site = source(&regex, public, "front", port);
        let admin = source(&annotations, "/admin", "back", port);
        assert!(proxy.set_table(Table::new([("site", &site), ("admin", &admin)]), &none()).await.is_empty());
        let (got, _, text) = send_request(port, get("/admin/1")).await;
        assert!(got == status && text.starts_with(body), "{annotations}: {got} {text}");
        assert!(send_request(port, get("/other")).await.2.starts_with("front GET"), "{annotations}");
    }
}
