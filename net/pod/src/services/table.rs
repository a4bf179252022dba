//! The desired state of this node's Services table, updated incrementally. Does no I/O.
//!
//! A change marks its Service as dirty. [`Table::batch`] recomputes only dirty Services and returns the difference. If
//! two Services claim the same frontend, for example while one is being deleted, the first by name owns it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use super::batch::{Batch, Withdrawn};
use super::chain::{Chain, Fence};
use super::choose::Topology;
use super::dns::DNS_PORT;
use super::forwards::Forwards;
use super::frontend::{Family, Frontend, Verdict, serving_endpoints, to_proxy, verdicts};
use super::frontend_state::{Element, FrontendState, SharedElement, source_fence};
use super::host_ports::HostPorts;
use super::objects::{Endpoint, ObjectKey, Protocol, Service, Slice};
use super::skeleton::NodeNetwork;
use crate::announce::ServiceAddress;

/// The owner of a frontend.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Owner {
    /// The node itself, for cluster DNS.
    Node,
    Service(ObjectKey),
    Pod(ObjectKey),
}

/// The desired frontends for Services, host ports and cluster DNS.
#[derive(Debug)]
pub struct Table {
    node_network: NodeNetwork,
    topology: Topology,
    services: BTreeMap<ObjectKey, Service>,
    slices: BTreeMap<ObjectKey, Slice>,
    slices_of: BTreeMap<ObjectKey, BTreeSet<ObjectKey>>,
    pods: BTreeMap<ObjectKey, HostPorts>,
    /// By Gateway.
    forwards: BTreeMap<ObjectKey, Forwards>,
    /// The DNS server's port, if it is not the standard one.
    dns_port: Option<u16>,
    /// TCP ports of nodes at which the ingress proxy receives the connections for a Service.
    shared_ports: BTreeSet<SocketAddr>,
    changed: BTreeSet<Owner>,
    desired: BTreeMap<Owner, BTreeMap<Frontend, Verdict>>,
    claims: BTreeMap<Frontend, BTreeSet<Owner>>,
    installed: BTreeMap<Frontend, FrontendState>,
    /// The endpoints to which the open flows of each UDP frontend may lead.
    udp_endpoints: BTreeMap<Frontend, BTreeSet<SocketAddr>>,
    shared: BTreeMap<SharedElement, usize>,
    /// The number of frontends that use each chain.
    chains: BTreeMap<Chain, usize>,
}

impl Table {
    /// Creates a table without Services.
    pub fn new(node_network: NodeNetwork, topology: Topology) -> Self {
        Self {
            node_network,
            topology,
            services: BTreeMap::new(),
            slices: BTreeMap::new(),
            slices_of: BTreeMap::new(),
            pods: BTreeMap::new(),
            forwards: BTreeMap::new(),
            dns_port: None,
            shared_ports: BTreeSet::new(),
            changed: BTreeSet::new(),
            desired: BTreeMap::new(),
            claims: BTreeMap::new(),
            installed: BTreeMap::new(),
            udp_endpoints: BTreeMap::new(),
            shared: BTreeMap::new(),
            chains: BTreeMap::new(),
        }
    }

    /// Sets a Service, or removes it with `None`.
    pub fn set_service(&mut self, key: ObjectKey, service: Option<Service>) {
        if self.services.get(&key) == service.as_ref() {
            return;
        }

        match service {
            Some(service) => drop(self.services.insert(key.clone(), service)),
            None => drop(self.services.remove(&key)),
        }
        self.changed.insert(Owner::Service(key));
    }

    /// Sets a pod's host ports, or removes them with `None`.
    pub fn set_pod(&mut self, key: ObjectKey, ports: Option<HostPorts>) {
        if self.pods.get(&key) == ports.as_ref() {
            return;
        }

        match ports {
            Some(ports) => drop(self.pods.insert(key.clone(), ports)),
            None => drop(self.pods.remove(&key)),
        }
        self.changed.insert(Owner::Pod(key));
    }

    /// Sets the forwarded ports of a Gateway, or removes them with `None`.
    pub fn set_forwards(&mut self, gateway: ObjectKey, forwards: Option<Forwards>) {
        let before = self.forwards.remove(&gateway);
        if before != forwards {
            let services = before.iter().chain(&forwards).map(|forwards| forwards.service.clone());
            self.changed.extend(services.map(Owner::Service));
        }

        self.forwards.extend(forwards.map(|forwards| (gateway, forwards)));
    }

    /// Redirects cluster DNS to another port. `None` means the standard port.
    pub fn set_dns_port(&mut self, port: Option<u16>) {
        if std::mem::replace(&mut self.dns_port, port) != port {
            self.changed.insert(Owner::Node);
        }
    }

    /// Leaves these TCP ports to the ingress proxy, although a Service has them.
    pub fn set_shared_ports(&mut self, ports: BTreeSet<SocketAddr>) {
        if self.shared_ports != ports {
            self.shared_ports = ports;
            self.changed.extend(self.services.keys().cloned().map(Owner::Service));
        }
    }

    /// Maps each health check NodePort to its Service and its number of local endpoints.
    pub fn health_checks(&self) -> BTreeMap<u16, (ObjectKey, usize)> {
        let checked = self.services.iter().filter(|(_, service)| service.health_port != 0);
        checked.map(|(key, service)| (service.health_port, (key.clone(), self.endpoints_here(key)))).collect()
    }

    /// Counts a Service's ready endpoints on this node.
    fn endpoints_here(&self, key: &ObjectKey) -> usize {
        let here = self.ready(key).filter(|endpoint| endpoint.node.as_ref() == Some(&self.topology.node));
        here.map(|endpoint| endpoint.address).collect::<BTreeSet<_>>().len()
    }

    fn is_unreachable(&self, endpoint: &Endpoint) -> bool {
        endpoint.node.as_ref().is_some_and(|node| self.topology.dead.contains(node))
    }

    fn ready(&self, key: &ObjectKey) -> impl Iterator<Item = &Endpoint> {
        self.endpoints(key).filter(|endpoint| endpoint.ready)
    }

    fn endpoints(&self, key: &ObjectKey) -> impl Iterator<Item = &Endpoint> {
        let slices = self.slices_of.get(key).into_iter().flatten().filter_map(|key| self.slices.get(key));
        slices.flat_map(|slice| &slice.endpoints)
    }

    /// Returns the pool addresses that Services use, and the nodes that may announce each. With
    /// `externalTrafficPolicy: Local`, those are the nodes with endpoints.
    pub fn announced(&self) -> Vec<ServiceAddress> {
        let mut addresses = BTreeMap::new();
        for (key, service) in &self.services {
            for ip in service.balancer_ips.iter().filter(|ip| self.node_network.pools.contains(**ip)) {
                let address = addresses.entry(*ip).or_insert_with(|| ServiceAddress::new(*ip));
                address.is_served |=
                    service.is_gateway || self.ready(key).any(|endpoint| !self.is_unreachable(endpoint));
                address.is_api |= *key == ObjectKey::new("kube-system", "mesh-api");
                address.endpoint_nodes.extend(self.endpoints(key).filter_map(|endpoint| endpoint.node.clone()));

                // `Local` Services that share an address have the same endpoints.
                if service.external_local && address.nodes.is_none() {
                    address.nodes = Some(self.ready(key).filter_map(|endpoint| endpoint.node.clone()).collect());
                }
            }
        }
        addresses.into_values().collect()
    }

    /// Returns the load balancer addresses that are routed to the node's own ingress proxy.
    pub fn gateway_addresses(&self) -> BTreeSet<IpAddr> {
        let gateways = self.services.values().filter(|service| service.is_gateway);
        gateways.flat_map(|service| service.balancer_ips.iter().copied()).collect()
    }

    /// Sets an EndpointSlice, or removes it with `None`.
    pub fn set_slice(&mut self, key: ObjectKey, slice: Option<Slice>) {
        if self.slices.get(&key) == slice.as_ref() {
            return;
        }

        let service_of = |slice: &Slice| ObjectKey::new(&key.namespace, &slice.service);
        // The slice may have moved to another Service, so its former owner is recomputed too.
        if let Some(owner) = self.slices.get(&key).map(service_of) {
            if let Some(slices) = self.slices_of.get_mut(&owner) {
                slices.remove(&key);
                if slices.is_empty() {
                    self.slices_of.remove(&owner);
                }
            }
            self.changed.insert(Owner::Service(owner));
        }

        let Some(slice) = slice else {
            self.slices.remove(&key);
            return;
        };

        let owner = service_of(&slice);
        self.slices_of.entry(owner.clone()).or_default().insert(key.clone());
        self.changed.insert(Owner::Service(owner));
        self.slices.insert(key, slice);
    }

    /// Sets the names of the unreachable nodes. This recomputes every Service, but few of them change.
    pub fn set_dead(&mut self, dead: BTreeSet<String>) {
        if self.topology.dead != dead {
            self.topology.dead = dead;
            self.changed.extend(self.services.keys().cloned().map(Owner::Service));
        }
    }

    /// Sets [`Topology::impaired`], and recomputes every Service if it has changed.
    pub fn set_impaired(&mut self, nodes: BTreeSet<String>) {
        if self.topology.impaired != nodes {
            self.topology.impaired = nodes;
            self.changed.extend(self.services.keys().cloned().map(Owner::Service));
        }
    }

    /// Sets [`Topology::cut_off`], and recomputes every Service if it has changed.
    pub fn set_cut_off(&mut self, addresses: BTreeSet<IpAddr>) {
        if self.topology.cut_off != addresses {
            self.topology.cut_off = addresses;
            self.changed.extend(self.services.keys().cloned().map(Owner::Service));
        }
    }

    /// Removes the objects that are not in these sets. Call after a full relist.
    pub fn retain(&mut self, services: &BTreeSet<ObjectKey>, slices: &BTreeSet<ObjectKey>) {
        let gone: Vec<_> = self.services.keys().filter(|key| !services.contains(key)).cloned().collect();
        gone.into_iter().for_each(|key| self.set_service(key, None));

        let gone: Vec<_> = self.slices.keys().filter(|key| !slices.contains(key)).cloned().collect();
        gone.into_iter().for_each(|key| self.set_slice(key, None));
    }

    /// Returns the number of Services with virtual addresses.
    pub fn services(&self) -> usize {
        self.services.len()
    }

    /// Returns the number of installed elements.
    pub fn elements(&self) -> usize {
        self.installed.iter().map(|(frontend, state)| state.size(frontend)).sum::<usize>() + self.shared.len()
    }

    /// Returns the configuration that the static part is built from.
    pub fn node_network(&self) -> &NodeNetwork {
        &self.node_network
    }

    /// Returns all changes since the last call.
    pub fn batch(&mut self) -> Batch {
        for forwards in self.forwards.values() {
            if forwards.backends().any(|backend| self.changed.contains(&Owner::Service(backend.clone()))) {
                self.changed.insert(Owner::Service(forwards.service.clone()));
            }
        }

        let mut frontends = BTreeSet::new();
        for key in std::mem::take(&mut self.changed) {
            frontends.extend(self.claim(key));
        }

        // Frontends are installed only after all claims are known, because one may pass to another owner.
        let mut batch = Batch::default();
        for frontend in frontends {
            self.install(frontend, &mut batch);
            batch.withdrawn.extend(self.withdraw_udp_endpoints(frontend));
        }
        batch
    }

    /// Returns every UDP frontend, for a conntrack cleanup after the table was missing.
    pub(super) fn udp_frontends(&self) -> impl Iterator<Item = Withdrawn> {
        self.udp_endpoints.iter().map(|(frontend, keep)| Withdrawn { frontend: *frontend, keep: keep.clone() })
    }

    /// Returns all chains and elements that the kernel should have.
    pub(super) fn everything(&self) -> (BTreeSet<Chain>, BTreeSet<Element>) {
        let owned = self.installed.iter().flat_map(|(frontend, state)| state.elements(frontend));
        let shared = self.shared.keys().map(SharedElement::element);
        (self.chains.keys().cloned().collect(), owned.chain(shared).collect())
    }

    /// Recomputes an owner's frontends and returns those that may have changed.
    fn claim(&mut self, owner: Owner) -> BTreeSet<Frontend> {
        let desired = self.frontends_of(&owner);

        let before = self.desired.remove(&owner).unwrap_or_default();
        // A fence, and the endpoints of open UDP flows, can change without the verdict.
        let cluster_ips = match &owner {
            Owner::Service(key) => self.services.get(key).map_or(&[][..], |service| &service.cluster_ips),
            _ => &[],
        };
        let has_more_state =
            |frontend: &Frontend| !cluster_ips.contains(&frontend.address) || frontend.protocol == Protocol::Udp;
        let affected = before
            .iter()
            .filter(|(frontend, verdict)| has_more_state(frontend) || desired.get(frontend) != Some(verdict))
            .map(|(frontend, _)| *frontend);
        let mut affected: BTreeSet<Frontend> = affected.collect();
        affected.extend(desired.keys().filter(|frontend| !before.contains_key(frontend)));

        for frontend in &affected {
            let claims = self.claims.entry(*frontend).or_default();
            if desired.contains_key(frontend) {
                claims.insert(owner.clone());
            } else {
                claims.remove(&owner);
            }
            if claims.is_empty() {
                self.claims.remove(frontend);
            }
        }

        if !desired.is_empty() {
            self.desired.insert(owner, desired);
        }
        affected
    }

    /// Returns the frontends that an owner should have, without those that are reserved for DNS or the ingress proxy.
    fn frontends_of(&self, owner: &Owner) -> BTreeMap<Frontend, Verdict> {
        let mut desired = match owner {
            Owner::Node => self.dns_frontends(),
            Owner::Service(key) => self.service_frontends(key),
            Owner::Pod(key) => self.pods.get(key).map(HostPorts::frontends).unwrap_or_default(),
        };

        if *owner != Owner::Node {
            // No Service or pod may take over the cluster DNS addresses.
            desired.retain(|frontend, _| !self.node_network.own_services.contains(&frontend.address));
        }
        desired.retain(|frontend, _| {
            frontend.protocol != Protocol::Tcp
                || !self.shared_ports.contains(&SocketAddr::new(frontend.address, frontend.port))
        });
        desired
    }

    fn service_slices(&self, key: &ObjectKey) -> Vec<&Slice> {
        self.slices_of.get(key).into_iter().flatten().filter_map(|key| self.slices.get(key)).collect()
    }

    fn service_frontends(&self, key: &ObjectKey) -> BTreeMap<Frontend, Verdict> {
        match self.services.get(key) {
            Some(service) if service.is_gateway => self.gateway_frontends(key, service),
            Some(service) => verdicts(service, &self.service_slices(key), &self.topology),
            None => BTreeMap::new(),
        }
    }

    /// A Gateway's ports lead to the ingress proxy, except those that it forwards.
    fn gateway_frontends(&self, key: &ObjectKey, service: &Service) -> BTreeMap<Frontend, Verdict> {
        let overlay = &self.node_network.overlay;
        let mut frontends = to_proxy(service, overlay);

        if let Some(forwards) = self.forwards.values().find(|forwards| forwards.service == *key) {
            let slices_of = |backend: &ObjectKey| self.service_slices(backend);
            frontends.extend(forwards.verdicts(service, slices_of, overlay, &self.topology));
        }
        frontends
    }

    /// Returns the frontends that redirect port 53 to the DNS server. There are none if the server has that port.
    fn dns_frontends(&self) -> BTreeMap<Frontend, Verdict> {
        let front = |ip: &IpAddr, protocol, port| {
            let endpoints = vec![SocketAddr::new(*ip, port)];
            let verdict = Verdict::Serve { endpoints, affinity_seconds: None, masquerade: false };
            (Frontend::new(*ip, protocol, DNS_PORT), verdict)
        };

        let addresses = self.node_network.own_services.iter().filter_map(|ip| Some((ip, self.dns_port?)));
        addresses
            .flat_map(|(ip, port)| [Protocol::Udp, Protocol::Tcp].map(|protocol| front(ip, protocol, port)))
            .collect()
    }

    /// Brings a frontend's installed state in line with its first owner's verdict, and adds the difference to `batch`.
    /// A frontend without an owner is removed.
    fn install(&mut self, frontend: Frontend, batch: &mut Batch) {
        let owner = self.claims.get(&frontend).and_then(BTreeSet::first);
        let verdict = owner.and_then(|owner| self.desired.get(owner)?.get(&frontend));
        let before = self.installed.remove(&frontend);

        let balanced = match owner {
            Some(Owner::Service(key)) => {
                self.services.get(key).is_some_and(|service| service.balancer_ips.contains(&frontend.address))
            }
            _ => false,
        };

        let mut after = verdict.map(|verdict| FrontendState::next(before.as_ref(), verdict, balanced));
        if let Some(after) = &mut after
            && let Some(fence) = owner.and_then(|owner| self.fence(owner, &frontend))
        {
            after.set_fence(fence);
        }

        if let (Some(before), Some(after), Some(Owner::Service(key))) = (&before, &mut after, owner) {
            after.keep_affinity(before, |ip| {
                self.endpoints(key).any(|endpoint| endpoint.address == ip && self.is_unreachable(endpoint))
            });
        }

        let elements =
            |state: &Option<FrontendState>| state.iter().flat_map(|state| state.elements(&frontend)).collect();
        batch.replace(elements(&before), elements(&after));

        self.share(&frontend, before.as_ref(), after.as_ref(), batch);
        self.share_chains(&frontend, before.as_ref(), after.as_ref(), batch);

        if let Some(after) = after {
            self.installed.insert(frontend, after);
        }
    }

    /// Returns a UDP frontend that needs conntrack cleanup. Either it lost an endpoint, or it is new and earlier packets
    /// may have gone elsewhere.
    fn withdraw_udp_endpoints(&mut self, frontend: Frontend) -> Option<Withdrawn> {
        // The entry for all clients also covers the flows of this node's own clients.
        if frontend.protocol != Protocol::Udp || frontend.inside {
            return None;
        }

        let Some(installed) = self.installed.get(&frontend) else {
            self.udp_endpoints.remove(&frontend);
            return Some(Withdrawn { frontend, keep: BTreeSet::new() });
        };

        let mut keep: BTreeSet<_> = installed.endpoints().collect();
        if let Some(Owner::Service(key)) = self.claims.get(&frontend).and_then(BTreeSet::first)
            && let Some(service) = self.services.get(key)
        {
            keep.extend(serving_endpoints(service, &self.service_slices(key), &frontend, &self.topology));
        }

        let before = self.udp_endpoints.insert(frontend, keep.clone());
        before.is_none_or(|before| !before.is_subset(&keep)).then_some(Withdrawn { frontend, keep })
    }

    /// Returns the filter for a NodePort of a private Service, or for a load balancer with source ranges.
    fn fence(&self, owner: &Owner, frontend: &Frontend) -> Option<Fence> {
        let Owner::Service(key) = owner else { return None };
        let service = self.services.get(key)?;
        let family = Family::of(&frontend.address);

        // The fence of the entry for all clients also applies to this node's own clients.
        if frontend.inside {
            return None;
        }
        if frontend.is_node_port() {
            return Some(service.private_only.as_ref()?.fence(family, &self.node_network));
        }

        let address = &frontend.address;
        let is_balancer = service.balancer_ips.contains(address) && !service.cluster_ips.contains(address);
        let applies = is_balancer && !service.balancer_clients.is_empty();
        applies.then(|| source_fence(family, &service.balancer_clients))
    }

    /// Updates the reference counts of chains.
    fn share_chains(
        &mut self,
        frontend: &Frontend,
        before: Option<&FrontendState>,
        after: Option<&FrontendState>,
        batch: &mut Batch,
    ) {
        for chain in after.into_iter().flat_map(|state| state.chains(frontend)) {
            let users = self.chains.entry(chain.clone()).or_default();
            *users += 1;
            if *users == 1 {
                batch.add_chain(chain);
            }
        }

        for chain in before.into_iter().flat_map(|state| state.chains(frontend)) {
            let Some(users) = self.chains.get_mut(&chain) else { continue };
            *users -= 1;
            if *users == 0 {
                self.chains.remove(&chain);
                batch.delete_chain(&chain);
            }
        }
    }

    /// Updates the reference counts of shared elements.
    fn share(
        &mut self,
        frontend: &Frontend,
        before: Option<&FrontendState>,
        after: Option<&FrontendState>,
        batch: &mut Batch,
    ) {
        let node_network = &self.node_network;
        let shared_by = |state: Option<&FrontendState>| {
            let all = state.map(|state| state.shared(frontend, |ip| node_network.is_own_pod(ip)));
            all.unwrap_or_default()
        };

        // Additions come first, so that an element that is still needed never drops to zero.
        for new in shared_by(after) {
            let count = self.shared.entry(new).or_default();
            *count += 1;
            if *count == 1 {
                batch.replace(Vec::new(), vec![new.element()]);
            }
        }

        for gone in shared_by(before) {
            let Some(count) = self.shared.get_mut(&gone) else { continue };
            *count -= 1;
            if *count == 0 {
                self.shared.remove(&gone);
                batch.replace(vec![gone.element()], Vec::new());
            }
        }
    }
}
