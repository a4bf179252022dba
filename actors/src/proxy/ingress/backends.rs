//! Tracks the Services that routes refer to, and their endpoints. Other Services are skipped without parsing.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use api_json::Value;
use api_views::Service;
use ingress_proxy::UpstreamEndpoint;
use ingress_routes::source::BackendProtocol;
use ingress_routes::{Name, Port};
use net_pod::dataplane::ObjectKind;
use net_pod::dataplane::wire::ObjectRef;
use net_pod::services::choose::{Candidate, Choice, Policy, choose};
use net_pod::services::objects::SlicePort;
use net_pod::services::{Protocol, Slice, Topology};
use tracing::warn;

use crate::proxy::state::DataPlaneState;

/// The Services and EndpointSlices behind the routes.
#[derive(Default)]
pub(super) struct Backends {
    /// The referenced Services. The port list is empty if the Service does not exist.
    services: BTreeMap<Name, Vec<ServicePort>>,
    slices: BTreeMap<ObjectRef, Slice>,
}

struct ServicePort {
    name: String,
    number: u16,
    protocol: Option<BackendProtocol>,
}

impl ServicePort {
    fn read(port: &api_views::ServicePort) -> Self {
        let protocol = match port.app_protocol() {
            "kubernetes.io/h2c" => Some(BackendProtocol::H2c),
            "https" | "HTTPS" | "kubernetes.io/wss" => Some(BackendProtocol::Https),
            _ => None,
        };
        Self { name: port.name().to_owned(), number: port.port().try_into().unwrap_or_default(), protocol }
    }
}

impl Backends {
    /// Sets the Services to track. Returns whether the set changed.
    pub(super) fn set_services(&mut self, referenced: BTreeSet<Name>, state: &DataPlaneState) -> bool {
        let before: BTreeSet<Name> = self.services.keys().cloned().collect();
        if before == referenced {
            return false;
        }

        self.services.retain(|name, _| referenced.contains(name));
        let added: Vec<Name> = referenced.difference(&before).cloned().collect();
        self.services.extend(added.iter().map(|name| (name.clone(), Vec::new())));

        // The objects of the added Services were skipped when they arrived.
        let namespaces: BTreeSet<&str> = added.iter().map(|name| name.namespace.as_str()).collect();
        for namespace in namespaces {
            for kind in [ObjectKind::Service, ObjectKind::EndpointSlice] {
                for (object, json) in state.objects(kind, namespace) {
                    self.update(&object, Some(&json));
                }
            }
        }

        let services = &self.services;
        self.slices.retain(|object, slice| services.contains_key(&Name::new(&object.namespace, &slice.service)));
        true
    }

    /// Applies a change to a Service or EndpointSlice. Returns whether it affects a route.
    pub(super) fn update(&mut self, object: &ObjectRef, json: Option<&[u8]>) -> bool {
        if self.services.is_empty() {
            return false;
        }

        if object.kind == ObjectKind::Service {
            let Some(ports) = self.services.get_mut(&Name::new(&object.namespace, &object.name)) else { return false };
            *ports = json.map(ports_of).unwrap_or_default();
            return true;
        }

        let was_tracked = self.slices.remove(object).is_some();
        let Some(json) = json else { return was_tracked };

        match Slice::read_any(json) {
            Ok(Some(slice)) if self.services.contains_key(&Name::new(&object.namespace, &slice.service)) => {
                self.slices.insert(object.clone(), slice);
                true
            }
            Ok(_) => was_tracked,
            Err(error) => {
                warn!(%error, name = object.name, "failed to parse an EndpointSlice; ignoring its endpoints");
                was_tracked
            }
        }
    }

    /// Returns the endpoints of each Service port, by port number and by port name.
    pub(super) fn resolve(&self, topology: &Topology) -> BTreeMap<(Name, Port), Vec<UpstreamEndpoint>> {
        let mut slices: BTreeMap<Name, Vec<&Slice>> = BTreeMap::new();
        for (object, slice) in &self.slices {
            slices.entry(Name::new(&object.namespace, &slice.service)).or_default().push(slice);
        }

        let mut resolved = BTreeMap::new();
        for (service, ports) in &self.services {
            let slices = slices.get(service).map(Vec::as_slice).unwrap_or_default();
            for port in ports {
                let endpoints = endpoints(slices, &port.name, topology);
                let upstreams: Vec<_> = endpoints
                    .into_iter()
                    .map(|address| UpstreamEndpoint { address, protocol: port.protocol })
                    .collect();
                resolved.insert((service.clone(), Port::Name(port.name.clone())), upstreams.clone());
                resolved.insert((service.clone(), Port::Number(port.number)), upstreams);
            }
        }
        resolved
    }
}

fn ports_of(json: &[u8]) -> Vec<ServicePort> {
    let service = Service::from(serde_json::from_slice::<Value>(json).unwrap_or_default());
    // A route names the target of an ExternalName Service itself, if it may use it.
    if service.spec().type_() == "ExternalName" {
        return Vec::new();
    }

    let tcp = service.spec().ports().iter().filter(|port| matches!(port.protocol(), "" | "TCP"));
    tcp.map(ServicePort::read).collect()
}

/// Selects endpoints as for a cluster IP. It uses only the IP family with more endpoints, so that each pod appears
/// once.
fn endpoints(slices: &[&Slice], port_name: &str, topology: &Topology) -> Vec<SocketAddr> {
    let is_requested = |port: &&SlicePort| {
        port.name.as_deref().unwrap_or_default() == port_name && port.protocol.unwrap_or_default() == Protocol::Tcp
    };

    let mut v4: Vec<Candidate<'_>> = Vec::new();
    let mut v6 = Vec::new();
    for slice in slices {
        let Some(number) = slice.ports.iter().find(is_requested).and_then(|port| port.port) else { continue };
        for endpoint in &slice.endpoints {
            let family = if endpoint.address.is_ipv6() { &mut v6 } else { &mut v4 };
            family.push((SocketAddr::new(endpoint.address, number), endpoint));
        }
    }

    let candidates = if v6.len() > v4.len() { v6 } else { v4 };
    match choose(&candidates, Policy::Cluster, topology) {
        Choice::Endpoints(endpoints) => endpoints,
        Choice::NoEndpoints | Choice::NoLocalEndpoints => Vec::new(),
    }
}
