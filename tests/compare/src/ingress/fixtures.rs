//! The domains, Services and Secrets that every round uses.

use std::ops::Range;

use anyhow::Result;
use serde_json::{Value, json};

use crate::ingress::api::TIMEOUT;
use crate::ingress::backend::{self, PORTS};
use crate::ingress::certificates::Certificates;
use crate::server::Server;

/// The sets with hosts are numbered from 1 to this. Each set has the Service with its number.
pub(crate) const SETS: u8 = 20;
pub(crate) const HOSTLESS_SET: u8 = SETS + 1;
/// The set of the Ingresses that show whether a proxy has loaded a round.
pub(crate) const MARKER_SET: u8 = SETS + 2;

/// The password is "example". A slow hash would take most of the CPU time.
pub(crate) const PASSWORD_FILE: &str = "ann:{SHA}w0mcJylzCn+AfvuGdqkty2+KP48=\n";

pub(crate) fn domain(set: u8) -> String {
    format!("s{set:02}.test")
}

pub(crate) fn create(api: &mut Server, certificates: &Certificates) -> Result<()> {
    let users = json!({ "auth": PASSWORD_FILE });
    cluster::eventually("the default namespace", TIMEOUT, || create_secret(api, "users", "Opaque", &users))?;

    create_secret(api, "ca", "Opaque", &json!({ "ca.crt": certificates.client_ca }))?;

    let hosts = &certificates.hosts;
    let tls = json!({ "tls.crt": hosts.cert.pem(), "tls.key": hosts.signing_key.serialize_pem() });
    create_secret(api, "tls", "kubernetes.io/tls", &tls)?;

    (1..=MARKER_SET).try_for_each(|set| create_service(api, set, PORTS, &json!({})))
}

fn create_secret(api: &mut Server, name: &str, secret_type: &str, data: &Value) -> Result<()> {
    let secret = json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": { "name": name },
        "type": secret_type,
        "stringData": data,
    });
    api.create("/api/v1/namespaces/default/secrets", &secret)
}

pub(crate) fn create_service(api: &mut Server, set: u8, ports: Range<u16>, annotations: &Value) -> Result<()> {
    let name = format!("s{set}");
    let ports: Vec<Value> = ports.map(|port| json!({ "name": format!("p{port}"), "port": port })).collect();

    // A headless Service needs no nftables rules.
    let service = json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": { "name": name, "annotations": annotations },
        "spec": { "clusterIP": "None", "ports": ports },
    });
    api.create("/api/v1/namespaces/default/services", &service)?;

    let slice = json!({
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": { "name": name, "labels": { "kubernetes.io/service-name": name } },
        "addressType": "IPv4",
        "endpoints": [{ "addresses": [backend::address(set)], "conditions": { "ready": true, "serving": true } }],
        "ports": ports,
    });
    api.create("/apis/discovery.k8s.io/v1/namespaces/default/endpointslices", &slice)
}
