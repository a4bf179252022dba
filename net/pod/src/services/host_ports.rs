//! Host ports, which forward a node's port to one pod. See `hostPort` in
//! <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/pod-v1/#ports>.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use serde::{Deserialize, Serialize};

use super::frontend::{Family, Frontend, Verdict};
use super::objects::{ObjectParseError, Protocol};

/// The host ports of one pod.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostPorts {
    /// The pod's UID.
    pub uid: String,
    /// The pod's addresses, one per IP family.
    pub addresses: Vec<IpAddr>,
    /// The port mappings.
    pub ports: Vec<HostPort>,
}

/// One host port mapping.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostPort {
    /// The host IP to bind to, or `None` for all.
    pub address: Option<IpAddr>,
    /// The transport protocol.
    pub protocol: Protocol,
    /// The port on the node.
    pub port: u16,
    /// The container port.
    pub target: u16,
}

impl HostPorts {
    /// Parses the output of [`HostPorts::write`].
    ///
    /// # Errors
    /// Fails if the JSON is malformed.
    pub fn read(json: &[u8]) -> Result<Option<Self>, ObjectParseError> {
        serde_json::from_slice(json).map(Some).map_err(|source| ObjectParseError { kind: "host port list", source })
    }

    /// Encodes the ports as JSON for the data plane.
    pub fn write(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// Returns the frontends and their verdicts.
    pub(super) fn frontends(&self) -> BTreeMap<Frontend, Verdict> {
        let mut frontends = BTreeMap::new();
        for (port, pod) in self.ports.iter().flat_map(|port| self.addresses.iter().map(move |pod| (port, pod))) {
            let family = Family::of(pod);
            // NodePort lookups skip loopback addresses, so a port on all addresses also needs a frontend for 127.0.0.1.
            let any = [family.unspecified(), Ipv4Addr::LOCALHOST.into()];
            let host_ips = port.address.filter(|address| !address.is_unspecified());
            let host_ips = host_ips.map_or_else(|| any.to_vec(), |address| vec![address]);

            for address in host_ips.into_iter().filter(|address| Family::of(address) == family) {
                let verdict = Verdict::Serve {
                    endpoints: vec![SocketAddr::new(*pod, port.target)],
                    affinity_seconds: None,
                    masquerade: false,
                };
                frontends.insert(Frontend::new(address, port.protocol, port.port), verdict);
            }
        }
        frontends
    }
}
