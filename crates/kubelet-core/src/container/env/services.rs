//! Service environment variables.
//!
//! See <https://kubernetes.io/docs/concepts/services-networking/service/#environment-variables>.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use api_json::Value;
use api_views::Service;

/// Returns the variables for the Services in a namespace, and for `default/kubernetes`, which every pod gets.
#[must_use]
pub fn services(all: &[Arc<Value>], namespace: &str, links: bool) -> BTreeMap<String, String> {
    let mut visible: BTreeMap<&str, &Service> = BTreeMap::new();
    for object in all {
        let service = Service::of(object);
        if service.spec().cluster_ip().parse::<IpAddr>().is_err() {
            continue;
        }

        let metadata = service.metadata();
        if links && metadata.namespace() == namespace {
            visible.insert(metadata.name(), service);
        } else if metadata.namespace() == "default" && metadata.name() == "kubernetes" {
            // A Service named `kubernetes` in the pod's namespace takes precedence.
            visible.entry("kubernetes").or_insert(service);
        }
    }

    visible.values().flat_map(|service| variables(service)).collect()
}

/// Returns the environment variables that announce a Service, such as `NAME_SERVICE_HOST`.
fn variables(service: &Service) -> Vec<(String, String)> {
    let prefix = upper(service.metadata().name());
    let address = service.spec().cluster_ip();
    let ports = service.spec().ports();

    let mut variables = vec![(format!("{prefix}_SERVICE_HOST"), address.to_owned())];
    if let Some(first) = ports.first() {
        variables.push((format!("{prefix}_SERVICE_PORT"), first.port().to_string()));
    }
    for port in ports.iter().filter(|port| !port.name().is_empty()) {
        variables.push((format!("{prefix}_SERVICE_PORT_{}", upper(port.name())), port.port().to_string()));
    }

    // The remaining variables imitate Docker's container links.
    let host = if address.contains(':') { format!("[{address}]") } else { address.to_owned() };
    for (index, port) in ports.iter().enumerate() {
        let number = port.port();
        let protocol = if port.protocol().is_empty() { "TCP" } else { port.protocol() };
        let scheme = protocol.to_lowercase();
        let url = format!("{scheme}://{host}:{number}");
        if index == 0 {
            variables.push((format!("{prefix}_PORT"), url.clone()));
        }

        let port_prefix = format!("{prefix}_PORT_{number}_{}", protocol.to_uppercase());
        variables.push((port_prefix.clone(), url));
        variables.push((format!("{port_prefix}_PROTO"), scheme));
        variables.push((format!("{port_prefix}_PORT"), number.to_string()));
        variables.push((format!("{port_prefix}_ADDR"), address.to_owned()));
    }

    variables
}

fn upper(name: &str) -> String {
    name.to_uppercase().replace('-', "_")
}
