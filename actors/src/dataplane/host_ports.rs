//! Extracts a pod's host ports.

use api::kinds::read::{is_true, items, text};
use api::meta;
use api_json::Value;
use net_pod::services::{HostPort, HostPorts, Protocol};

/// Returns the host ports of a running pod, or `None` if it has none. A host-network pod is returned without addresses:
/// nothing is forwarded to it, but its ports are reserved.
pub(super) fn host_ports(pod: &Value) -> Option<HostPorts> {
    let is_terminal = ["Succeeded", "Failed"].contains(&text(pod, "/status/phase"));
    let sidecar = |container: &&Value| text(container, "/restartPolicy") == "Always";
    let containers =
        items(pod, "/spec/containers").iter().chain(items(pod, "/spec/initContainers").iter().filter(sidecar));
    let ports: Vec<HostPort> = containers.flat_map(|one| items(one, "/ports")).filter_map(port).collect();
    let host_network = is_true(pod, "/spec/hostNetwork");
    let addresses = items(pod, "/status/podIPs").iter().filter(|_| !host_network);
    let addresses = addresses.filter_map(|one| text(one, "/ip").parse().ok()).collect();
    let requested = HostPorts { uid: meta::uid(pod).to_owned(), addresses, ports };
    Some(requested).filter(|requested| {
        !is_terminal && !requested.ports.is_empty() && (host_network || !requested.addresses.is_empty())
    })
}

fn port(port: &Value) -> Option<HostPort> {
    let number = |field: &str| port.get(field)?.as_u64()?.try_into().ok().filter(|number| *number != 0);
    let protocol = match text(port, "/protocol") {
        "UDP" => Protocol::Udp,
        "SCTP" => Protocol::Sctp,
        _ => Protocol::Tcp,
    };
    let address = text(port, "/hostIP").parse().ok();
    Some(HostPort { address, protocol, port: number("hostPort")?, target: number("containerPort")? })
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn only_running_pods_have_host_ports() {
        let ports = json!([{ "containerPort": 80, "hostPort": 8080, "hostIP": "127.0.0.1", "protocol": "UDP" }, { "containerPort": 81 }]);
        let pod = |phase: &str, host_network: bool| {
            json!({
                "metadata": { "uid": "u" }, "spec": { "hostNetwork": host_network, "containers": [{ "ports": ports }] },
                "status": { "phase": phase, "podIPs": [{ "ip": "10.42.0.2" }] },
            })
        };
        let found = host_ports(&pod("Running", false)).unwrap();
        let expect = HostPort { address: "127.0.0.1".parse().ok(), protocol: Protocol::Udp, port: 8080, target: 80 };
        assert_eq!((found.uid.as_str(), found.ports), ("u", vec![expect]));
        assert!(host_ports(&pod("Succeeded", false)).is_none() && host_ports(&pod("Failed", true)).is_none());
        assert_eq!(
            host_ports(&pod("Running", true)).map(|found| found.addresses),
            Some(vec![]),
            "a host-network pod has no addresses of its own"
        );
        assert!(host_ports(&json!({ "spec": { "containers": [{ "ports": [{ "containerPort": 1 }] }] } })).is_none());
    }
}
