//! The ports of a Gateway's Service that lead to the endpoints of other Services, as TCPRoutes and UDPRoutes ask.
//! Does no I/O.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use serde::Deserialize;

use super::choose::{Choice, Policy, Topology, choose};
use super::frontend::{Family, Frontend, GATEWAY_PORT, Verdict, candidates, exposed_ports};
use super::objects::{ObjectKey, ObjectParseError, Protocol, Service, ServicePort, Slice};

/// The kernel picks a slot at random, so a weight becomes a number of slots. These bounds keep each share within about
/// a percent, and a change cheap.
const SLOTS_MIN: u64 = 100;
const SLOTS_MAX: u64 = 4096;

/// The average number of slots of an endpoint, so that the endpoints of one backend get similar shares.
const SLOTS_PER_ENDPOINT: u64 = 10;

/// The forwarded ports of one Gateway.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Forwards {
    /// The Gateway's Service.
    pub service: ObjectKey,
    ports: Vec<Forward>,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
struct Forward {
    protocol: Protocol,
    port: u16,
    backends: Vec<Backend>,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Backend {
    service: ObjectKey,
    port_name: String,
    weight: u32,
}

/// The endpoints that get a weighted share of the connections. It is refused if there are none.
struct Share {
    weight: u64,
    endpoints: Vec<SocketAddr>,
}

impl Forwards {
    /// Parses the routes that a voter publishes for a Gateway. Returns `None` if it forwards no port.
    ///
    /// # Errors
    /// Fails if the JSON is malformed.
    pub fn read(json: &[u8]) -> Result<Option<Self>, ObjectParseError> {
        #[derive(Deserialize)]
        struct Published {
            forwards: Option<Forwards>,
        }

        let published: Published =
            serde_json::from_slice(json).map_err(|source| ObjectParseError { kind: "Gateway", source })?;
        Ok(published.forwards)
    }

    /// Iterates over the Services whose endpoints it uses.
    pub(super) fn backends(&self) -> impl Iterator<Item = &ObjectKey> {
        self.ports.iter().flat_map(|port| &port.backends).map(|backend| &backend.service)
    }

    /// Returns the frontends of the forwarded ports that `service` has. `node` holds this node's overlay addresses.
    pub fn verdicts<'a>(
        &self,
        service: &Service,
        slices_of: impl Fn(&ObjectKey) -> Vec<&'a Slice>,
        node: &[IpAddr],
        topology: &Topology,
    ) -> BTreeMap<Frontend, Verdict> {
        let mut frontends = BTreeMap::new();

        for forward in &self.ports {
            let is_forwarded = |port: &&ServicePort| port.port == forward.port && port.protocol == forward.protocol;
            let Some(port) = service.ports.iter().find(is_forwarded) else { continue };

            for overlay_address in node {
                let family = Family::of(overlay_address);
                let share = |backend: &Backend| {
                    let target = ServicePort { name: backend.port_name.clone(), ..port.clone() };
                    let candidates = candidates(&slices_of(&backend.service), &target, family);
                    let endpoints = match choose(&candidates, Policy::Cluster, topology) {
                        Choice::Endpoints(endpoints) => endpoints,
                        Choice::NoEndpoints | Choice::NoLocalEndpoints => Vec::new(),
                    };
                    Share { weight: backend.weight.into(), endpoints }
                };
                let shares = forward.backends.iter().filter(|backend| backend.weight > 0).map(share).collect();

                // The proxy closes a connection for a port that it does not serve, and nothing listens there for UDP.
                let endpoints = slots(shares, SocketAddr::new(*overlay_address, GATEWAY_PORT));

                for exposed in exposed_ports(service, port, family) {
                    let verdict = match endpoints.clone() {
                        Some(endpoints) => {
                            Verdict::Serve { endpoints, affinity_seconds: None, masquerade: exposed.outside }
                        }
                        None => Verdict::Refuse,
                    };
                    frontends.insert(Frontend::new(exposed.address, port.protocol, exposed.port), verdict);
                }
            }
        }
        frontends
    }
}

/// Repeats each endpoint in proportion to its share, and sorts them. A share without endpoints goes to `refusing`.
/// Returns `None` if no share has any.
fn slots(mut shares: Vec<Share>, refusing: SocketAddr) -> Option<Vec<SocketAddr>> {
    let endpoint_count: u64 = shares.iter().map(|share| share.endpoints.len() as u64).sum();
    if endpoint_count == 0 {
        return None;
    }
    if shares.len() == 1 {
        return shares.pop().map(|share| share.endpoints);
    }

    let slot_count = (endpoint_count * SLOTS_PER_ENDPOINT).clamp(SLOTS_MIN, SLOTS_MAX);
    let total_weight: u64 = shares.iter().map(|share| share.weight).sum();

    let mut slots = Vec::new();
    for Share { weight, endpoints } in shares {
        let count = ((slot_count * weight + total_weight / 2) / total_weight).max(1);
        let endpoints = if endpoints.is_empty() { vec![refusing] } else { endpoints };
        slots.extend(endpoints.into_iter().cycle().take(count as usize));
    }

    slots.sort_unstable();
    Some(slots)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn weights_become_slots() {
        let address = |host: u8| SocketAddr::from(([10, 42, 0, host], 80));
        let share = |weight, hosts: &[u8]| Share { weight, endpoints: hosts.iter().copied().map(address).collect() };

        // The expected slots of the hosts 1 to 4. The first one refuses.
        for (shares, expected) in [
            (vec![], None),
            (vec![share(1, &[]), share(1, &[])], None),
            (vec![share(7, &[2, 3])], Some([0, 1, 1, 0])),
            (vec![share(70, &[2, 3]), share(30, &[4])], Some([0, 35, 35, 30])),
            (vec![share(4, &[]), share(1, &[2])], Some([80, 20, 0, 0])),
            (vec![share(1_000_000, &[2]), share(1, &[3, 4])], Some([0, 100, 1, 0])),
        ] {
            let count = |slots: &[SocketAddr], host| slots.iter().filter(|slot| **slot == address(host)).count();
            let counts = slots(shares, address(1)).map(|slots| [1, 2, 3, 4].map(|host| count(&slots, host)));
            assert_eq!(counts, expected);
        }
    }
}
