//! The fields of Services and EndpointSlices that the data plane uses. See
//! <https://kubernetes.io/docs/reference/networking/virtual-ips/>.
//!
//! FQDN endpoints are ignored. Only an endpoint's first address is used, because the API defines them as
//! interchangeable. `externalIPs` are served if present. The control process strips them unless they are allowed
//! (CVE-2020-8554).

mod raw;

use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;
use raw::{RawEndpoint, RawService, RawSlice};
use serde::{Deserialize, Serialize};

use super::private_only::PrivateOnly;

/// `spec.clusterIP` of a headless Service.
const NO_ADDRESS: &str = "None";

/// Upstream's default session affinity timeout, in seconds.
const AFFINITY_SECONDS: u32 = 10_800;

/// The transport protocols of Services, with their IP protocol numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
#[repr(u8)]
pub enum Protocol {
    /// TCP (RFC 9293).
    #[default]
    Tcp = 6,
    /// UDP (RFC 768).
    Udp = 17,
    /// SCTP (RFC 9260).
    Sctp = 132,
}

impl Protocol {
    /// Returns the IP protocol number.
    pub fn number(self) -> u8 {
        self as u8
    }
}

/// Namespace and name of an object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize)]
pub struct ObjectKey {
    /// The object's namespace.
    pub namespace: String,
    /// The object's name.
    pub name: String,
}

impl ObjectKey {
    /// Creates a key.
    pub fn new(namespace: &str, name: &str) -> Self {
        Self { namespace: namespace.into(), name: name.into() }
    }
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

/// An object's JSON cannot be parsed.
#[derive(Debug, thiserror::Error)]
#[error("cannot parse {kind}")]
pub struct ObjectParseError {
    pub(crate) kind: &'static str,
    pub(crate) source: serde_json::Error,
}

/// One port of a Service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ServicePort {
    /// The port's name. May be empty if it is the only port.
    pub name: String,
    /// The transport protocol.
    pub protocol: Protocol,
    /// The port on the Service's addresses.
    pub port: u16,
    /// The NodePort, or 0 if it has none.
    pub node_port: u16,
}

/// A Service that has virtual addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Service {
    /// The cluster IPs, one per IP family.
    pub cluster_ips: Vec<IpAddr>,
    /// The load balancer addresses.
    pub balancer_ips: Vec<IpAddr>,
    /// `loadBalancerSourceRanges`. Empty allows all clients.
    pub balancer_clients: Vec<IpNet>,
    /// `externalIPs`.
    pub external_ips: Vec<IpAddr>,
    /// `healthCheckNodePort`, or 0 if it has none.
    pub health_port: u16,
    /// The Service's ports.
    pub ports: Vec<ServicePort>,
    /// The session affinity timeout in seconds.
    pub affinity_seconds: Option<u32>,
    /// `internalTrafficPolicy: Local`: clients in the cluster use only endpoints on their own node.
    pub internal_local: bool,
    /// `externalTrafficPolicy: Local`: external clients use only endpoints on the node that they connect to.
    pub external_local: bool,
    /// Whether the Service holds a Gateway's addresses, which lead to the receiving node's ingress proxy.
    pub is_gateway: bool,
    /// Set if the NodePorts must stay off the node's public addresses.
    pub private_only: Option<PrivateOnly>,
}

/// One port of an EndpointSlice.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SlicePort {
    /// The Service port's name.
    pub name: Option<String>,
    /// The transport protocol.
    pub protocol: Option<Protocol>,
    /// The port number.
    pub port: Option<u16>,
}

/// One endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// The endpoint's address.
    pub address: IpAddr,
    /// Whether it should receive new connections.
    pub ready: bool,
    /// Whether it can serve, even if it is terminating.
    pub serving: bool,
    /// Whether it is terminating.
    pub terminating: bool,
    /// The node that hosts the endpoint.
    pub node: Option<String>,
    /// Zone hints. Empty if there are none.
    pub zones: Vec<String>,
    /// Node hints. Empty if there are none.
    pub nodes: Vec<String>,
}

/// An EndpointSlice: endpoints of one Service in one IP family.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Slice {
    /// The name of the Service, in the same namespace.
    pub service: String,
    /// The ports that all endpoints of the slice expose.
    pub ports: Vec<SlicePort>,
    /// The slice's endpoints.
    pub endpoints: Vec<Endpoint>,
}

impl Service {
    /// Parses a Service. Returns `None` if it has no virtual address or another proxy serves it.
    ///
    /// # Errors
    /// Fails if the JSON is malformed.
    pub fn read(json: &[u8]) -> Result<Option<Self>, ObjectParseError> {
        let raw: RawService =
            serde_json::from_slice(json).map_err(|source| ObjectParseError { kind: "Service", source })?;

        let spec = raw.spec;
        let has_address = !spec.cluster_ip.is_empty() && spec.cluster_ip != NO_ADDRESS;
        if !has_address || spec.r#type == "ExternalName" || raw.metadata.is_ignored() {
            return Ok(None);
        }

        let cluster_ips = if spec.cluster_ips.is_empty() { vec![spec.cluster_ip] } else { spec.cluster_ips };
        let affinity_seconds = (spec.session_affinity == "ClientIP").then(|| {
            let config = spec.session_affinity_config.and_then(|config| config.client_ip);
            config.and_then(|config| config.timeout_seconds).unwrap_or(AFFINITY_SECONDS)
        });
        let ingresses = raw.status.load_balancer.ingress.into_iter();

        Ok(Some(Self {
            cluster_ips: cluster_ips.iter().filter_map(|ip| ip.parse().ok()).collect(),
            // In `Proxy` mode, the load balancer's packets are not addressed to this IP.
            balancer_ips: ingresses
                .filter(|ingress| ingress.ip_mode.as_deref() != Some("Proxy"))
                .filter_map(|ingress| ingress.ip?.parse().ok())
                .collect(),
            balancer_clients: spec
                .load_balancer_source_ranges
                .iter()
                .filter_map(|range| range.trim().parse().ok())
                .collect(),
            external_ips: spec.external_ips.iter().filter_map(|ip| ip.parse().ok()).collect(),
            health_port: spec.health_check_node_port,
            ports: spec.ports,
            affinity_seconds,
            internal_local: spec.internal_traffic_policy == "Local",
            external_local: spec.external_traffic_policy == "Local",
            is_gateway: raw.metadata.labels.gateway.is_some(),
            private_only: raw.private_only,
        }))
    }
}

impl Slice {
    /// Parses an EndpointSlice. Returns `None` if its Service is not served by this proxy.
    ///
    /// # Errors
    /// Fails if the JSON is malformed.
    pub fn read(json: &[u8]) -> Result<Option<Self>, ObjectParseError> {
        let raw = RawSlice::read(json)?;
        Ok(Some(raw).filter(|raw| !raw.metadata.is_ignored()).and_then(Self::of))
    }

    /// Like [`Slice::read`], but includes headless Services, for callers that connect to endpoints directly.
    ///
    /// # Errors
    /// Fails if the JSON is malformed.
    pub fn read_any(json: &[u8]) -> Result<Option<Self>, ObjectParseError> {
        RawSlice::read(json).map(Self::of)
    }

    /// Converts a slice. Returns `None` if it belongs to no Service or holds domain names.
    fn of(raw: RawSlice) -> Option<Self> {
        let service = raw.metadata.labels.service.clone().unwrap_or_default();
        if service.is_empty() || raw.address_type == "FQDN" {
            return None;
        }

        let endpoints = raw.endpoints.unwrap_or_default().into_iter().filter_map(RawEndpoint::read);
        Some(Self { service, ports: raw.ports.unwrap_or_default(), endpoints: endpoints.collect() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(json: serde_json::Value) -> Option<Service> {
        Service::read(json.to_string().as_bytes()).unwrap()
    }

    #[test]
    fn ignores_service_without_virtual_address() {
        let with = |spec: serde_json::Value| service(serde_json::json!({ "metadata": {}, "spec": spec }));
        assert_eq!(with(serde_json::json!({ "clusterIP": "None" })), None);
        assert_eq!(with(serde_json::json!({ "type": "ExternalName", "externalName": "a.b" })), None);
        assert!(with(serde_json::json!({ "clusterIP": "10.43.0.5" })).is_some());
        let labels = serde_json::json!({ "service.kubernetes.io/service-proxy-name": "x" });
        let spec = serde_json::json!({ "clusterIP": "10.43.0.5" });
        assert_eq!(service(serde_json::json!({ "metadata": { "labels": labels }, "spec": spec })), None);
    }

    #[test]
    fn applies_upstream_service_defaults() {
        let read = service(serde_json::json!({
            "spec": {
                "clusterIP": "10.43.0.5", "clusterIPs": ["10.43.0.5", "fd00::5"], "sessionAffinity": "ClientIP",
                "externalTrafficPolicy": "Local", "ports": [{ "port": 80, "nodePort": 30080, "protocol": "UDP" }],
            },
            "status": { "loadBalancer": { "ingress": [{ "ip": "192.0.2.1" }, { "ip": "192.0.2.2", "ipMode": "Proxy" }] } },
        }))
        .unwrap();
        assert_eq!((read.cluster_ips.len(), read.affinity_seconds), (2, Some(AFFINITY_SECONDS)));
        assert_eq!(read.balancer_ips, ["192.0.2.1".parse::<IpAddr>().unwrap()]);
        assert_eq!((read.internal_local, read.external_local), (false, true));
        assert_eq!((read.ports[0].protocol, read.ports[0].node_port), (Protocol::Udp, 30080));
    }

    #[test]
    fn unset_conditions_mean_ready() {
        let json = serde_json::json!({
            "metadata": { "labels": { "kubernetes.io/service-name": "web" } }, "addressType": "IPv4", "ports": [{ "port": 8080 }],
            "endpoints": [
                { "addresses": ["10.42.0.7"] },
                { "addresses": ["10.42.0.8"], "conditions": { "ready": false }, "nodeName": "n2" },
            ],
        });
        let slice = Slice::read(json.to_string().as_bytes()).unwrap().unwrap();
        let states: Vec<_> = slice.endpoints.iter().map(|one| (one.ready, one.serving, one.terminating)).collect();
        assert_eq!(states, [(true, true, false), (false, false, false)]);
        assert_eq!(slice.service, "web");
    }

    #[test]
    fn ignores_slices_without_service_or_addresses() {
        for labels in [
            serde_json::json!({}),
            serde_json::json!({ "kubernetes.io/service-name": "web", "service.kubernetes.io/headless": "" }),
        ] {
            let json =
                serde_json::json!({ "metadata": { "labels": labels }, "addressType": "IPv4", "endpoints": null });
            assert_eq!(Slice::read(json.to_string().as_bytes()).unwrap(), None);
        }
        assert!(Slice::read(b"[]").is_err());
    }
}
