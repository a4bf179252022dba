//! Warnings about the ports of LoadBalancer Services.

use api_json::{Value, json};

use crate::cluster::Cluster;
use crate::wire::{Protocol, TestRequest, check, http_request};

fn create(collection: &str, name: &str, mut object: Value) -> TestRequest {
    object["metadata"]["name"] = name.into();
    http_request(&format!("POST {collection}")).json(&object)
}

#[tokio::test]
async fn service_that_takes_a_port_from_the_ingresses_gets_a_warning() {
    const NETWORKING: &str = "/apis/networking.k8s.io/v1";

    for (port, has_ingress, has_pool, is_warned) in
        [(80, true, false, true), (8080, true, false, false), (80, false, false, false), (80, true, true, false)]
    {
        let cluster = Cluster::new().await;
        let mut admin = cluster.admin(Protocol::H1).await;

        let class = json!({ "spec": { "controller": "mesh.dev/ingress" } });
        let mut setup = vec![create(&format!("{NETWORKING}/ingressclasses"), "mesh", class)];
        if has_ingress {
            let ingress =
                json!({ "spec": { "defaultBackend": { "service": { "name": "a", "port": { "number": 80 } } } } });
            setup.push(create(&format!("{NETWORKING}/namespaces/default/ingresses"), "a", ingress));
        }
        if has_pool {
            let pool = json!({ "data": { "pools": "192.0.2.1" } });
            setup.push(create("/api/v1/namespaces/kube-system/configmaps", "mesh-load-balancer", pool));
        }
        for request in setup {
            check(&mut admin, request, 201, "").await;
        }

        let service = json!({ "spec": { "type": "LoadBalancer", "ports": [{ "port": port }] } });
        let reply = check(&mut admin, create("/api/v1/namespaces/default/services", "b", service), 201, "").await;
        assert_eq!(reply.headers.contains_key("warning"), is_warned, "{port} {has_ingress} {has_pool}");
    }
}
