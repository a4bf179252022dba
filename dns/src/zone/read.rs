//! Extracts the fields that DNS needs from Services and EndpointSlices.

use std::net::IpAddr;

use api::kinds::endpoint_slice::SERVICE_NAME;
use api::kinds::read::{items, text};
use api::kinds::service::fields;
use api::meta;
use api_json::Value;

use super::dashed;

/// A Service.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Service {
    /// The cluster IPs. Empty for a headless Service.
    pub(super) addresses: Vec<IpAddr>,
    pub(super) headless: bool,
    pub(super) ports: Vec<Port>,
    /// The target of an ExternalName Service.
    pub(super) external: Option<String>,
}

/// A port. Its name may be empty.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Port {
    pub(super) name: String,
    /// The protocol, in lower case.
    pub(super) protocol: String,
    pub(super) number: u16,
}

/// The ready endpoints of one EndpointSlice.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Slice {
    pub(super) ports: Vec<Port>,
    pub(super) endpoints: Vec<Endpoint>,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Endpoint {
    pub(super) addresses: Vec<IpAddr>,
    pub(super) hostname: Option<String>,
}

impl Service {
    pub(super) fn read(object: &Value) -> Self {
        let external = text(object, "/spec/externalName").trim_end_matches('.').to_ascii_lowercase();
        let is_external = fields::service_type(object) == "ExternalName";
        Self {
            addresses: fields::cluster_ips(object).iter().filter_map(|ip| ip.parse().ok()).collect(),
            headless: fields::is_headless(object),
            ports: ports(fields::ports(object)),
            external: is_external.then_some(external),
        }
    }
}

impl Slice {
    pub(super) fn read(object: &Value) -> Self {
        // An unset `ready` condition means ready.
        let ready = |endpoint: &&Value| endpoint.pointer("/conditions/ready") != Some(&Value::Bool(false));
        let endpoints = items(object, "/endpoints").iter().filter(ready).map(Endpoint::read);
        Self { ports: ports(items(object, "/ports")), endpoints: endpoints.collect() }
    }
}

impl Endpoint {
    fn read(object: &Value) -> Self {
        let addresses = items(object, "/addresses").iter().filter_map(Value::as_str);
        let hostname = text(object, "/hostname").to_ascii_lowercase();
        Self {
            addresses: addresses.filter_map(|ip| ip.parse().ok()).collect(),
            hostname: (!hostname.is_empty()).then_some(hostname),
        }
    }

    /// Returns the endpoint's label under its Service's name, for one of its addresses.
    pub(super) fn hostname(&self, ip: IpAddr) -> String {
        self.hostname.clone().unwrap_or_else(|| dashed(ip))
    }
}

/// Returns the name of the Service that a slice belongs to.
pub(super) fn service_of(slice: &Value) -> Option<&str> {
    meta::label(slice, SERVICE_NAME).filter(|name| !name.is_empty())
}

/// Returns the ports that have a number.
fn ports(all: &[Value]) -> Vec<Port> {
    let port = |port: &Value| {
        let number = u16::try_from(fields::number(port, "port")).ok().filter(|number| *number > 0)?;
        let name = text(port, "/name");
        let protocol = text(port, "/protocol");
        let protocol = if protocol.is_empty() { "tcp".to_owned() } else { protocol.to_ascii_lowercase() };
        Some(Port { name: name.to_ascii_lowercase(), protocol, number })
    };
    all.iter().filter_map(port).collect()
}
