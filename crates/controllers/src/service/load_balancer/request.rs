//! A Service's load balancer request: addresses, ports and address sharing.

use std::collections::BTreeSet;
use std::net::IpAddr;

use api::kinds::service::fields;
use api_views::{LoadBalancerIngress, Service, ServicePort};
use auth::exposure::{self, INGRESS_PORTS};

use super::annotations::{self, SharingGroup};
use super::ownership;
use crate::resource_ext::ResourceExt;

/// A port's protocol and number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Port<'a> {
    pub(super) protocol: &'a str,
    pub(super) number: i64,
}

/// What one Service requires from the load balancer.
#[derive(Clone)]
pub(super) struct AddressRequest<'a> {
    pub(super) service: &'a Service,
    /// The currently assigned addresses.
    pub(super) assigned: Vec<IpAddr>,
    /// The requested addresses. Empty if any address is acceptable.
    pub(super) requested: Vec<IpAddr>,
    pub(super) ports: BTreeSet<Port<'a>>,
    sharing: Option<SharingGroup<'a>>,
    /// Whether `externalTrafficPolicy` is `Local`.
    pub(super) is_local: bool,
    /// Whether a tenant made the request.
    pub(super) is_restricted: bool,
    /// Whether the Service must stay off the nodes' public addresses.
    pub(super) is_private: bool,
}

impl<'a> AddressRequest<'a> {
    pub(super) fn of(service: &'a Service) -> Self {
        let port = |port: &'a ServicePort| Port { protocol: port.protocol(), number: port.port() };

        Self {
            service,
            assigned: ownership::addresses(service),
            requested: annotations::requested(service),
            ports: service.spec().ports().iter().map(port).collect(),
            sharing: SharingGroup::of(service),
            is_local: service.spec().external_traffic_policy() == "Local",
            is_restricted: exposure::is_restricted(service.as_value()),
            is_private: exposure::is_private(service.as_value()),
        }
    }

    /// Returns the request without its addresses, if the Service may stay where it is when it cannot have them.
    ///
    /// Releases up to 0.4.0 ignore the annotations of kube-vip and Cilium, and an upgrade must not take a Service off
    /// the network.
    pub(super) fn fallback(&self) -> Option<Self> {
        let may_stay = !self.assigned.is_empty() && annotations::has_lenient_request(self.service);
        may_stay.then(|| Self { requested: Vec::new(), ..self.clone() })
    }

    /// Returns the IP families, primary first.
    pub(super) fn families(&self) -> Vec<&'a str> {
        fields::families(self.service.as_value())
    }

    /// Returns whether the Service needs an address in every family.
    pub(super) fn needs_both(&self) -> bool {
        self.service.spec().ip_family_policy() == "RequireDualStack"
    }

    /// Returns the assignment order: Services that request specific addresses first, then older ones.
    pub(super) fn rank(&self) -> impl Ord + use<'a> {
        let age = (self.service.metadata().creation_timestamp(), self.service.namespace(), self.service.name());
        (self.requested.is_empty(), age)
    }

    /// Returns whether the Service uses port 80 or 443.
    pub(super) fn has_ingress_port(&self) -> bool {
        self.ports.iter().any(|port| INGRESS_PORTS.contains(&port.number))
    }

    /// Returns the first port that both Services use.
    pub(super) fn clash(&self, other: &Self) -> Option<Port<'a>> {
        self.ports.iter().find(|port| other.ports.contains(port)).copied()
    }

    /// Returns whether both Services agree to share an address. With a `Local` policy they need the same selector,
    /// because nodes without endpoints drop packets.
    pub(super) fn shares_with(&self, other: &Self) -> bool {
        if self.sharing.is_none() || self.sharing != other.sharing {
            return false;
        }

        // Anyone can copy a sharing key, so it is no consent to serve the websites at another namespace's address.
        let has_tenant_website =
            [self, other].iter().any(|request| request.is_restricted && request.has_ingress_port());
        if has_tenant_website && self.service.namespace() != other.service.namespace() {
            return false;
        }

        !(self.is_local || other.is_local) || self.service.spec().selector() == other.service.spec().selector()
    }
}

/// Returns whether the address belongs to the IP family.
pub(super) fn is_of(ip: &IpAddr, family: &str) -> bool {
    ip.is_ipv6() == (family == "IPv6")
}

/// Returns the Service's `status.loadBalancer.ingress`.
pub(super) fn ingress(service: &Service) -> &[LoadBalancerIngress] {
    service.status().load_balancer().ingress()
}
