//! The pod fields that policies use.

use std::net::IpAddr;
use std::sync::Arc;

use api::kinds::read::{is_true, items, text};
use api::meta;
use api_json::Value;

use super::policy::Set;
use super::proxy::StandIns;
use super::rule::Protocol;

/// A pod with its own IP addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pod {
    /// The pod's labels, sorted.
    pub labels: Vec<(String, String)>,
    /// The pod's IP addresses.
    pub addresses: Vec<IpAddr>,
    /// Its named ports.
    pub ports: Vec<NamedPort>,
    /// Whether it runs on the node that is compiling the rules.
    pub is_local: bool,
    /// For the ingress proxy's pseudo-pod: the controllers that it replaces.
    pub stand_ins: Option<Arc<StandIns>>,
}

/// A named container port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedPort {
    /// The name.
    pub name: String,
    /// The transport protocol.
    pub protocol: Protocol,
    /// The port number.
    pub number: u16,
}

impl Pod {
    /// Parses a pod. Returns `None` for a host-network pod, and for a terminated pod, whose address may have been
    /// reused.
    pub fn read(pod: &Value) -> Option<Self> {
        let is_terminated = ["Succeeded", "Failed"].contains(&text(pod, "/status/phase"));
        if is_terminated || is_true(pod, "/spec/hostNetwork") {
            return None;
        }

        let is_sidecar = |container: &&Value| text(container, "/restartPolicy") == "Always";
        let sidecars = items(pod, "/spec/initContainers").iter().filter(is_sidecar);
        let containers = items(pod, "/spec/containers").iter().chain(sidecars);

        Some(Self {
            labels: labels(pod),
            addresses: items(pod, "/status/podIPs")
                .iter()
                .filter_map(|entry| text(entry, "/ip").parse().ok())
                .collect(),
            ports: containers.flat_map(|container| items(container, "/ports")).filter_map(NamedPort::read).collect(),
            is_local: false,
            stand_ins: None,
        })
    }

    /// Returns whether the pod replaces the pods of a set.
    pub(crate) fn stands_in_for(&self, set: &Set) -> bool {
        self.stand_ins.as_ref().is_some_and(|stand_ins| stand_ins.are_in(set))
    }

    /// Returns the numbers of the pod's ports with this name and protocol.
    pub(crate) fn ports_named(&self, protocol: Protocol, name: &str) -> impl Iterator<Item = u16> {
        self.ports.iter().filter(move |port| port.protocol == protocol && port.name == name).map(|port| port.number)
    }
}

impl NamedPort {
    /// Parses a container port. Returns `None` if it has no name or no valid number.
    fn read(port: &Value) -> Option<Self> {
        let name = text(port, "/name");
        let number = port.get("containerPort")?.as_u64()?.try_into().ok()?;
        (!name.is_empty()).then(|| Self {
            name: name.to_owned(),
            protocol: Protocol::read(text(port, "/protocol")),
            number,
        })
    }
}

/// Returns an object's labels, sorted.
pub fn labels(object: &Value) -> Vec<(String, String)> {
    let mut labels: Vec<_> = meta::labels(object).map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
    labels.sort();
    labels
}
