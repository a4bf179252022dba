//! Tracks the addresses that lead into the cluster, so that a tenant's external backend cannot have one.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use ingress::Network;
use net_pod::dataplane::wire::ObjectRef;
use net_pod::dataplane::{DataplaneNode, ObjectKind};
use net_pod::pod::ingress_address;
use net_pod::services::Service;

use crate::state::DataPlaneState;

/// The load balancer addresses and external IPs of each Service that has any.
#[derive(Default)]
pub struct ClusterAddresses(BTreeMap<ObjectRef, Vec<IpAddr>>);

impl ClusterAddresses {
    /// Applies a change to any object.
    pub fn update(&mut self, object: &ObjectRef, json: Option<&[u8]>) {
        if object.kind != ObjectKind::Service {
            return;
        }

        let service = json.and_then(|json| Service::read(json).ok().flatten()).unwrap_or_default();
        let addresses = [service.balancer_ips, service.external_ips].concat();
        if addresses.is_empty() {
            self.0.remove(object);
        } else {
            self.0.insert(object.clone(), addresses);
        }
    }

    /// Returns all of the cluster's addresses as the proxy needs them.
    pub fn network(&self, node: DataplaneNode, state: &DataPlaneState) -> Network {
        let peers = state.peers().into_iter().flat_map(|peer| peer.addresses);
        let mapped = state.network().topology.mapped.into_values().flatten();

        Network {
            sources: node.pod_ranges.iter().copied().map(ingress_address).collect(),
            pods: node.all_pod_ranges,
            services: node.service_ranges,
            nodes: peers.chain(mapped).map(|address: SocketAddr| address.ip()).collect(),
            load_balancers: self.0.values().flatten().copied().collect(),
        }
    }
}
