//! Ports of the node that lead to one pod. Main type: [`HostPorts`]. Spec: `hostPort` of
//! <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/pod-v1/#ports>.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use serde::{Deserialize, Serialize};

use super::frontend::{Family, Frontend, Verdict};
use super::objects::{Protocol, Unreadable};

/// What a pod wants of its node's ports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostPorts {
    /// The pod's UID.
    pub uid: String,
    /// Its addresses, one a family.
    pub addresses: Vec<IpAddr>,
    /// The ports.
    pub ports: Vec<HostPort>,
}

/// One port.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostPort {
    /// The only address of the node that has it.
    pub address: Option<IpAddr>,
    /// How it is spoken to.
    pub protocol: Protocol,
    /// The port of the node.
    pub port: u16,
    /// The pod's.
    pub target: u16,
}

impl HostPorts {
    /// Reads what [`HostPorts::write`] wrote.
    ///
    /// # Errors
    /// [`Unreadable`].
    pub fn read(json: &[u8]) -> Result<Option<Self>, Unreadable> {
        serde_json::from_slice(json).map(Some).map_err(|source| Unreadable { kind: "pod's ports", source })
    }

    /// As the data plane is told.
    pub fn write(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// Whether a port is one of a loopback address.
    pub fn is_local(&self) -> bool {
        self.fronts().keys().any(|frontend| frontend.address.is_loopback())
    }

    /// Where clients ask, and who answers.
    pub(super) fn fronts(&self) -> BTreeMap<Frontend, Verdict> {
        let mut all = BTreeMap::new();
        for (port, pod) in self.ports.iter().flat_map(|port| self.addresses.iter().map(move |pod| (port, pod))) {
            let family = Family::of(pod);
            let any = [family.unspecified(), Ipv4Addr::LOCALHOST.into()];
            let asked = port.address.filter(|address| !address.is_unspecified());
            let asked = asked.map_or_else(|| any.to_vec(), |address| vec![address]);
            for address in asked.into_iter().filter(|address| Family::of(address) == family) {
                let verdict = Verdict::Serve {
                    endpoints: vec![SocketAddr::new(*pod, port.target)],
                    affinity_seconds: None,
                    masquerade: false,
                    clients: Vec::new(),
                };
                all.insert(Frontend::new(address, port.protocol, port.port), verdict);
            }
        }
        all
    }
}
