//! Extracts a pod's host ports.

use api_views::{ContainerPort, Pod};
use net_pod::services::{HostPort, HostPorts, Protocol};

/// Returns the host ports of a running pod, or `None` if it has none. A host-network pod is returned without addresses:
/// nothing is forwarded to it, but its ports are reserved.
pub(super) fn host_ports(pod: &Pod) -> Option<HostPorts> {
    if matches!(pod.status().phase(), "Succeeded" | "Failed") {
        return None;
    }

    let spec = pod.spec();
    let sidecars = spec.init_containers().iter().filter(|container| container.restart_policy() == "Always");
    let containers = spec.containers().iter().chain(sidecars);
    let ports: Vec<HostPort> = containers.flat_map(|container| container.ports()).filter_map(host_port).collect();
    if ports.is_empty() {
        return None;
    }

    let mut addresses = Vec::new();
    if !spec.host_network() {
        addresses = pod.status().pod_ips().iter().filter_map(|entry| entry.ip().parse().ok()).collect();
        if addresses.is_empty() {
            return None;
        }
    }

    Some(HostPorts { uid: pod.metadata().uid().to_owned(), addresses, ports })
}

fn host_port(port: &ContainerPort) -> Option<HostPort> {
    let nonzero = |number: i64| u16::try_from(number).ok().filter(|number| *number != 0);
    let protocol = match port.protocol() {
        "UDP" => Protocol::Udp,
        "SCTP" => Protocol::Sctp,
        _ => Protocol::Tcp,
    };

    let address = port.host_ip().parse().ok();
    Some(HostPort { address, protocol, port: nonzero(port.host_port())?, target: nonzero(port.container_port())? })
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
        let host_ports = |pod: &api_json::Value| host_ports(Pod::of(pod));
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
