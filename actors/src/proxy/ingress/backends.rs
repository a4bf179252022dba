//! Tracks the Services that routes refer to, and their endpoints. Other Services are skipped without parsing.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use api::kinds::read::{items, text};
use api_json::Value;
use ingress_proxy::UpstreamEndpoint;
use ingress_routes::source::BackendProtocol;
use ingress_routes::{Name, Port};
use net_pod::dataplane::ObjectKind;
use net_pod::dataplane::wire::ObjectRef;
use net_pod::services::choose::{Candidate, Choice, Policy, choose};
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

impl Backends {
    /// Sets the Services to track. Returns whether the set changed.
    pub(super) fn set_services(&mut self, referenced: BTreeSet<Name>, state: &DataPlaneState) -> bool {
        let before: BTreeSet<Name> = self.services.keys().cloned().collect();
        if before == referenced {
            return false;
        }
        self.services.retain(|name, _| referenced.contains(name));
        let new: Vec<Name> = referenced.difference(&before).cloned().collect();
        let namespaces: BTreeSet<&str> = new.iter().map(|name| name.namespace.as_str()).collect();
        self.services.extend(new.iter().map(|name| (name.clone(), Vec::new())));
        for namespace in namespaces {
            for kind in [ObjectKind::Service, ObjectKind::EndpointSlice] {
                state.objects(kind, namespace).iter().for_each(|(object, json)| _ = self.update(object, Some(json)));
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
        let known = self.slices.remove(object).is_some();
        let slice = json.map(Slice::read_any).transpose().map(Option::flatten);
        let slice = slice.unwrap_or_else(|error| {
            warn!(%error, name = object.name, "failed to parse an EndpointSlice; ignoring its endpoints");
            None
        });
        let is_tracked = |slice: &Slice| self.services.contains_key(&Name::new(&object.namespace, &slice.service));
        let slice = slice.filter(is_tracked);
        let concerned = known || slice.is_some();
        self.slices.extend(slice.map(|slice| (object.clone(), slice)));
        concerned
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
                let found: Vec<_> = endpoints
                    .into_iter()
                    .map(|address| UpstreamEndpoint { address, protocol: port.protocol })
                    .collect();
                resolved.insert((service.clone(), Port::Name(port.name.clone())), found.clone());
                resolved.insert((service.clone(), Port::Number(port.number)), found);
            }
        }
        resolved
    }
}

fn ports_of(json: &[u8]) -> Vec<ServicePort> {
    let service: Value = serde_json::from_slice(json).unwrap_or_default();
    // A route names the target of an ExternalName Service itself, if it may use it.
    if text(&service, "/spec/type") == "ExternalName" {
        return Vec::new();
    }
    let tcp = items(&service, "/spec/ports").iter().filter(|port| ["", "TCP"].contains(&text(port, "/protocol")));
    let port = |port: &Value| ServicePort {
        name: text(port, "/name").to_owned(),
        number: port.get("port").and_then(Value::as_u64).and_then(|port| port.try_into().ok()).unwrap_or_default(),
        protocol: match text(port, "/appProtocol") {
            "kubernetes.io/h2c" => Some(BackendProtocol::H2c),
            "https" | "HTTPS" | "kubernetes.io/wss" => Some(BackendProtocol::Https),
            _ => None,
        },
    };
    tcp.map(port).collect()
}

/// Selects endpoints as for a cluster IP. It uses only the IP family with more endpoints, so that each pod appears
/// once.
fn endpoints(slices: &[&Slice], port: &str, topology: &Topology) -> Vec<SocketAddr> {
    let mut families: [Vec<Candidate<'_>>; 2] = Default::default();
    for slice in slices {
        let fits = |one: &&net_pod::services::objects::SlicePort| {
            one.name.as_deref().unwrap_or_default() == port && one.protocol.unwrap_or_default() == Protocol::Tcp
        };
        let Some(number) = slice.ports.iter().find(fits).and_then(|one| one.port) else { continue };
        for endpoint in &slice.endpoints {
            let family = usize::from(endpoint.address.is_ipv6());
            families[family].push((SocketAddr::new(endpoint.address, number), endpoint));
        }
    }
    let [v4, v6] = families;
    let candidates = if v6.len() > v4.len() { v6 } else { v4 };
    match choose(&candidates, Policy::Cluster, topology) {
        Choice::Endpoints(all) => all,
        Choice::NoEndpoints | Choice::NoLocalEndpoints => Vec::new(),
    }
}
