//! Tracks the Services and endpoints of the namespaces that routes lead to. Other namespaces are skipped without parsing.
//!
//! A new route therefore usually finds its backend ready, and a change costs only as much as its own Service.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use api_json::Value;
use api_views::Service;
use ingress::{ServiceEndpoints, UpstreamEndpoint};
use ingress_core::source::BackendProtocol;
use ingress_core::{Name, Port};
use net_pod::dataplane::ObjectKind;
use net_pod::dataplane::wire::ObjectRef;
use net_pod::services::choose::{Candidate, Choice, Policy, choose};
use net_pod::services::objects::SlicePort;
use net_pod::services::{Protocol, Slice, Topology};
use tokio::time::Instant;
use tracing::warn;

/// How long a namespace is tracked after its last route. A request that was routed just before the change may still be
/// waiting for an authentication server or a retry.
const RETENTION: Duration = Duration::from_secs(120);

/// The Services and EndpointSlices behind the routes.
#[derive(Default)]
pub struct Backends {
    namespaces: BTreeMap<String, Namespace>,
    /// The Services whose endpoints the proxy has yet to receive.
    changed: BTreeSet<Name>,
}

#[derive(Default)]
struct Namespace {
    /// Set while no route leads here.
    expires: Option<Instant>,
    services: BTreeMap<String, Vec<ServicePort>>,
    /// By the names of the Service and of the EndpointSlice.
    slices: BTreeMap<(String, String), Slice>,
    service_of_slice: BTreeMap<String, String>,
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
    /// Sets the namespaces that routes lead to. Returns the new ones, whose objects the caller must pass to
    /// [`Self::update`].
    pub fn set_namespaces<'a>(&mut self, mut used: BTreeSet<&'a str>, now: Instant) -> BTreeSet<&'a str> {
        for (name, namespace) in &mut self.namespaces {
            if used.remove(name.as_str()) {
                namespace.expires = None;
            } else {
                namespace.expires.get_or_insert(now + RETENTION);
            }
        }

        self.namespaces.extend(used.iter().map(|&name| (name.to_owned(), Namespace::default())));
        used
    }

    /// Forgets the namespaces that are no longer needed. Returns the time until the next one expires.
    pub fn remove_expired(&mut self, now: Instant) -> Option<Duration> {
        let is_expired = |_: &String, namespace: &mut Namespace| namespace.expires.is_some_and(|time| time <= now);
        for (name, namespace) in self.namespaces.extract_if(.., is_expired) {
            self.changed.extend(namespace.services.keys().map(|service| Name::new(&name, service)));
        }

        self.namespaces.values().filter_map(|namespace| namespace.expires).min().map(|time| time - now)
    }

    /// Applies a change to a Service or EndpointSlice.
    pub fn update(&mut self, object: &ObjectRef, json: Option<&[u8]>) {
        let Some(namespace) = self.namespaces.get_mut(&object.namespace) else { return };

        if object.kind == ObjectKind::Service {
            match json {
                Some(json) => namespace.services.insert(object.name.clone(), ports_of(json)),
                None => namespace.services.remove(&object.name),
            };
            self.changed.insert(Name::new(&object.namespace, &object.name));
            return;
        }

        if let Some(service) = namespace.service_of_slice.remove(&object.name) {
            self.changed.insert(Name::new(&object.namespace, &service));
            namespace.slices.remove(&(service, object.name.clone()));
        }

        // The old version is removed above. `Ok(None)` means that there is none to add.
        match json.map_or(Ok(None), Slice::read_any) {
            Ok(Some(slice)) => {
                self.changed.insert(Name::new(&object.namespace, &slice.service));
                namespace.service_of_slice.insert(object.name.clone(), slice.service.clone());
                namespace.slices.insert((slice.service.clone(), object.name.clone()), slice);
            }
            Ok(None) => {}
            Err(error) => warn!(%error, name = object.name, "failed to parse an EndpointSlice; ignoring its endpoints"),
        }
    }

    /// Marks every known Service as changed.
    pub fn mark_all_changed(&mut self) {
        for (name, namespace) in &self.namespaces {
            self.changed.extend(namespace.services.keys().map(|service| Name::new(name, service)));
        }
    }

    /// Returns the endpoints of the Services that have changed since the last call. A removed Service has no ports.
    pub fn take_changed(&mut self, topology: &Topology) -> BTreeMap<Name, ServiceEndpoints> {
        let mut resolved = BTreeMap::new();
        for service in std::mem::take(&mut self.changed) {
            let namespace = self.namespaces.get(&service.namespace);
            let ports = namespace.map(|namespace| namespace.resolve(&service.name, topology));
            resolved.insert(service, ports.unwrap_or_default());
        }
        resolved
    }
}

impl Namespace {
    /// Returns the endpoints of each port of a Service, by port number and by port name.
    fn resolve(&self, service: &str, topology: &Topology) -> ServiceEndpoints {
        let following = self.slices.range((service.to_owned(), String::new())..).map(|(_, slice)| slice);
        let slices: Vec<&Slice> = following.take_while(|slice| slice.service == service).collect();

        let mut resolved = Vec::new();
        for port in self.services.get(service).into_iter().flatten() {
            let addresses = endpoints(&slices, &port.name, topology).into_iter();
            let upstreams: Vec<_> =
                addresses.map(|address| UpstreamEndpoint { address, protocol: port.protocol }).collect();
            resolved.push((Port::Number(port.number), upstreams.clone()));
            resolved.push((Port::Name(port.name.clone()), upstreams));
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

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    fn put(backends: &mut Backends, kind: ObjectKind, name: &str, value: &Value) {
        let object = ObjectRef { kind, namespace: "shop".into(), name: name.into() };
        backends.update(&object, Some(value.to_string().as_bytes()));
    }

    fn with_services(now: Instant) -> Backends {
        let mut backends = Backends::default();
        assert_eq!(backends.set_namespaces(["shop"].into(), now), ["shop"].into());
        for name in ["a", "b"] {
            put(&mut backends, ObjectKind::Service, name, &json!({ "spec": { "ports": [{ "port": 80 }] } }));
        }

        assert_eq!(changes(&mut backends), ["a: 0", "b: 0"]);
        backends
    }

    /// Returns each changed Service with its number of endpoints.
    fn changes(backends: &mut Backends) -> Vec<String> {
        let describe = |(service, ports): (Name, ServiceEndpoints)| match ports.first() {
            Some((_, endpoints)) => format!("{}: {}", service.name, endpoints.len()),
            None => format!("{}: removed", service.name),
        };
        backends.take_changed(&Topology::default()).into_iter().map(describe).collect()
    }

    #[test]
    fn a_slice_changes_only_its_old_and_new_service() {
        let mut backends = with_services(Instant::now());
        for (service, expected) in [("a", &["a: 1"][..]), ("b", &["a: 0", "b: 1"])] {
            let slice = json!({
                "metadata": { "labels": { "kubernetes.io/service-name": service } },
                "addressType": "IPv4",
                "ports": [{ "port": 8080 }],
                "endpoints": [{ "addresses": ["192.0.2.1"], "conditions": { "ready": true } }],
            });
            put(&mut backends, ObjectKind::EndpointSlice, "one", &slice);
            assert_eq!(changes(&mut backends), expected);
        }
    }

    #[test]
    fn backends_outlive_their_routes_for_requests_in_flight() {
        let now = Instant::now();
        let mut backends = with_services(now);

        backends.set_namespaces(BTreeSet::new(), now);
        assert_eq!(backends.remove_expired(now), Some(RETENTION));
        assert!(changes(&mut backends).is_empty());

        assert_eq!(backends.remove_expired(now + RETENTION), None);
        assert_eq!(changes(&mut backends), ["a: removed", "b: removed"]);
    }
}
