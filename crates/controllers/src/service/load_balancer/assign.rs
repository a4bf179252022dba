//! Assigns addresses to all Services in one pass, so that no address is assigned twice.
//!
//! A Service keeps its address while that address is valid. The others then choose in the order of their rank. The
//! result depends only on the cluster state.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use api::meta;
use auth::exposure::how_to_publish;
use membership_core::reachability::is_private;

use super::ingress_ports::{self, approval_command};
use super::nodes::{Nodes, with_endpoints};
use super::request::{AddressRequest, Port, is_of};
use super::settings::{NAME, Range, Settings};
use crate::View;
use crate::api_address::{is_api_service, virtual_address};
use crate::gateway::service::is_of_shared_gateway;
use crate::resource_ext::ResourceExt;

/// The result for one Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The Service gets these addresses.
    Assigned(Vec<IpAddr>),
    /// The Service cannot have the addresses that it requests, and gets these instead.
    Substituted(Vec<IpAddr>, AssignError),
    /// The Service stays pending.
    Pending(AssignError),
}

/// Why a Service has no address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct AssignError {
    /// The condition's reason, in CamelCase.
    pub(super) reason: &'static str,
    /// The condition's message.
    pub(super) message: String,
}

fn fail<T>(reason: &'static str, message: String) -> Result<T, AssignError> {
    Err(AssignError { reason, message })
}

/// The order in which Services choose their addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Precedence {
    /// The Service of the API's stable address, which no other Service may keep.
    Api,
    /// An administrator's Service that has a valid address.
    Assigned,
    /// An administrator's Service for port 80 or 443 that needs particular addresses. A tenant that was first, or took
    /// them while it was reinstalled, must not keep them.
    IngressController,
    /// A tenant's Service that has a valid address.
    AssignedToTenant,
    Unassigned,
}

impl Precedence {
    fn of(request: &AddressRequest<'_>, pool: Option<&[Range]>) -> Self {
        if is_api_service(request.service) {
            return Self::Api;
        }

        let is_valid = |ip: &IpAddr| {
            let is_requested = request.requested.is_empty() || request.requested.contains(ip);
            is_requested && pool.is_none_or(|pool| is_in_pool(*ip, pool))
        };
        if request.assigned.iter().any(is_valid) {
            return if request.is_restricted { Self::AssignedToTenant } else { Self::Assigned };
        }

        let has_no_choice = pool.is_none() || !request.requested.is_empty();
        if !request.is_restricted && request.has_ingress_port() && has_no_choice {
            return Self::IngressController;
        }
        Self::Unassigned
    }
}

/// The addresses assigned so far.
struct Allocator<'w, 'a> {
    view: &'a dyn View,
    nodes: &'a Nodes,
    ingress_ports: BTreeSet<i64>,
    taken: BTreeMap<IpAddr, Vec<&'w AddressRequest<'a>>>,
}

/// Returns one outcome per request, in order. `others` are Services whose addresses another load balancer assigned.
pub(super) fn assign<'w, 'a>(
    view: &'a dyn View,
    settings: &Settings,
    nodes: &'a Nodes,
    requests: &'w [AddressRequest<'a>],
    others: &'w [AddressRequest<'a>],
) -> Vec<Outcome> {
    let mut allocator = Allocator { view, nodes, ingress_ports: ingress_ports::list(view), taken: BTreeMap::new() };
    for other in others {
        allocator.record(other, &other.assigned);
    }

    let mut order: Vec<usize> = (0..requests.len()).collect();
    let pools: Vec<Option<Vec<Range>>> = requests.iter().map(|request| pool_of(view, settings, request)).collect();
    order.sort_by_cached_key(|index| {
        (Precedence::of(&requests[*index], pools[*index].as_deref()), requests[*index].rank())
    });

    let mut outcomes = vec![Outcome::Assigned(Vec::new()); requests.len()];
    for index in order {
        let request = &requests[index];
        let attempt = |request: &AddressRequest<'a>| match &pools[index] {
            Some(pool) => allocator.assign_from_pool(request, pool),
            None => allocator.assign_from_nodes(request),
        };

        let outcome = match attempt(request) {
            Ok(addresses) => Outcome::Assigned(addresses),
            Err(error) => match request.fallback().and_then(|fallback| attempt(&fallback).ok()) {
                Some(addresses) => Outcome::Substituted(addresses, error),
                None => Outcome::Pending(error),
            },
        };

        if let Outcome::Assigned(addresses) | Outcome::Substituted(addresses, _) = &outcome {
            allocator.record(request, addresses);
        }
        outcomes[index] = outcome;
    }
    outcomes
}

/// Returns the ranges that a Service may use, or `None` for the nodes' addresses.
///
/// The API's address is a pool of its own, because defining a shared pool would move every Service off the nodes.
fn pool_of(view: &dyn View, settings: &Settings, request: &AddressRequest<'_>) -> Option<Vec<Range>> {
    // The other listeners of that Gateway are on the nodes' addresses too.
    if is_of_shared_gateway(view, request.service) {
        return None;
    }
    if !is_api_service(request.service) {
        return settings.pool(request.service.namespace());
    }

    let range = virtual_address(view).map(|address| Range { first: address.ip(), last: address.ip() });
    Some(Vec::from_iter(range))
}

impl<'w, 'a> Allocator<'w, 'a> {
    fn record(&mut self, request: &'w AddressRequest<'a>, addresses: &[IpAddr]) {
        for ip in self.with_aliases(addresses) {
            self.taken.entry(ip).or_default().push(request);
        }
    }

    /// Returns the addresses together with the others at which their traffic can arrive.
    ///
    /// Nodes behind a NAT also serve a Service at their LAN addresses if it is on any node's public address.
    fn with_aliases(&self, addresses: &[IpAddr]) -> Vec<IpAddr> {
        let mut aliased = addresses.to_vec();
        if addresses.iter().any(|ip| !is_private(*ip) && self.nodes.all.contains(ip)) {
            aliased.extend(self.view.cluster().lan_addresses.values().flatten());
        }
        aliased
    }

    /// Assigns one pool address per IP family. One family is enough unless the Service requires dual-stack.
    fn assign_from_pool(&self, request: &AddressRequest<'a>, pool: &[Range]) -> Result<Vec<IpAddr>, AssignError> {
        let mut addresses = Vec::new();
        let mut first_error = None;
        for family in request.families() {
            match self.of_family(request, pool, family) {
                Ok(ip) => addresses.push(ip),
                Err(error) if request.needs_both() => return Err(error),
                Err(error) => drop(first_error.get_or_insert(error)),
            }
        }

        match first_error {
            Some(error) if addresses.is_empty() => Err(error),
            _ => Ok(addresses),
        }
    }

    /// Returns a pool address of one family: the requested one, else the current one, else the first free one.
    fn of_family(&self, request: &AddressRequest<'a>, pool: &[Range], family: &str) -> Result<IpAddr, AssignError> {
        if !request.requested.is_empty() {
            return self.requested_address(request, pool, family);
        }

        let is_free = |ip: &IpAddr| self.holder(request, *ip).is_none() && !self.nodes.all.contains(ip);
        let current = request.assigned.iter().find(|ip| is_of(ip, family) && is_in_pool(**ip, pool) && is_free(ip));
        if let Some(ip) = current {
            return Ok(*ip);
        }

        let ranges = pool.iter().filter(|range| is_of(&range.first, family));
        if let Some(ip) = ranges.flat_map(|range| range.addresses()).find(is_free) {
            return Ok(ip);
        }

        let message = format!("no {family} address is free: add addresses to a pool in ConfigMap kube-system/{NAME}");
        fail("PoolExhausted", message)
    }

    /// Returns the requested address of a family, if the Service can have it.
    fn requested_address(
        &self,
        request: &AddressRequest<'a>,
        pool: &[Range],
        family: &str,
    ) -> Result<IpAddr, AssignError> {
        let Some(ip) = request.requested.iter().find(|ip| is_of(ip, family)).copied() else {
            return fail("AddressNotAsked", format!("the requested addresses include no {family} address"));
        };

        if !is_in_pool(ip, pool) {
            let namespace = request.service.namespace();
            let message = format!("{ip} is not in a pool for namespace {namespace} in ConfigMap kube-system/{NAME}");
            return fail("NotInPool", message);
        }
        if self.nodes.all.contains(&ip) {
            return fail("NodeAddress", format!("{ip} is a node's own address"));
        }
        if let Some(holder) = self.holder(request, ip) {
            return fail("AddressInUse", format!("{ip} is in use by Service {}", name(holder)));
        }
        Ok(ip)
    }

    /// Returns the Service that prevents this one from using a pool address.
    fn holder(&self, request: &AddressRequest<'a>, ip: IpAddr) -> Option<&'w AddressRequest<'a>> {
        let holders = self.taken.get(&ip)?;
        holders.iter().copied().find(|holder| !request.shares_with(holder) || request.clash(holder).is_some())
    }

    /// Assigns the nodes' addresses, where each port can belong to one Service. A Service with addresses keeps them
    /// even if the port is taken on a new node. A Service without any waits until the port is free on all nodes, so
    /// that clients reach it on every node.
    fn assign_from_nodes(&self, request: &AddressRequest<'a>) -> Result<Vec<IpAddr>, AssignError> {
        self.check_node_ports(request)?;

        let addresses = self.node_addresses(request);
        let by_family =
            request.families().into_iter().flat_map(|family| addresses.iter().filter(move |ip| is_of(ip, family)));
        let candidates = by_family.copied().filter(|ip| request.requested.is_empty() || request.requested.contains(ip));

        let clash = |ip: &IpAddr| {
            let mut holders = self.with_aliases(&[*ip]).into_iter().filter_map(|ip| self.taken.get(&ip)).flatten();
            holders.find_map(|holder| Some((request.clash(holder)?, *holder)))
        };
        let (free, held): (Vec<IpAddr>, Vec<IpAddr>) = candidates.partition(|ip| clash(ip).is_none());

        let needs_all_nodes = request.assigned.is_empty() && !request.is_local;
        if let Some((port, holder)) = held.first().and_then(clash)
            && (free.is_empty() || needs_all_nodes)
        {
            let message = format!(
                "port {} on the nodes is in use by Service {}: {}",
                format_port(port),
                name(holder),
                self.port_advice(request),
            );
            return fail("NodePortInUse", message);
        }
        if !free.is_empty() {
            return Ok(free);
        }

        if request.is_private {
            let advice = how_to_publish(request.service.as_value());
            return fail("NoPrivateAddress", format!("no node can serve it at a private address, and {advice}"));
        }
        if let Some(ip) = request.requested.iter().find(|ip| !self.nodes.all.contains(*ip)) {
            let message = format!("no node has the address {ip}: add it to a pool in ConfigMap kube-system/{NAME}");
            return fail("NoNode", message);
        }
        let message = "no node can serve this Service: no node has a matching address, or no node has a ready endpoint";
        fail("NoNode", message.to_owned())
    }

    /// Fails if the Service may not have one of its ports on the nodes.
    fn check_node_ports(&self, request: &AddressRequest<'a>) -> Result<(), AssignError> {
        for port in request.ports.iter().copied() {
            let reserved_for = |purpose: &str| {
                let advice = self.port_advice(request);
                format!("port {} on the nodes is reserved for {purpose}: {advice}", format_port(port))
            };

            if let Some(purpose) = self.nodes.reserved(port) {
                return fail("NodePortReserved", reserved_for(purpose));
            }
            if request.is_restricted && self.ingress_ports.contains(&port.number) {
                let message = format!(
                    "{}; an administrator can give this Service all of their traffic with `{}`",
                    reserved_for("the Ingresses and Gateways of all namespaces"),
                    approval_command(request.service),
                );
                return fail("IngressPortReserved", message);
            }

            // Any other Service of an administrator is meant to take a port from the proxy.
            if is_of_shared_gateway(self.view, request.service)
                && let Some(gateway) = ingress_ports::earlier_gateway(self.view, request.service, port)
            {
                let purpose = format!("Gateway {}/{}", meta::namespace(&gateway), meta::name(&gateway));
                return fail("IngressPortReserved", reserved_for(&purpose));
            }
        }
        Ok(())
    }

    /// Says what to do about a port that a Service cannot have on the nodes.
    fn port_advice(&self, request: &AddressRequest<'a>) -> String {
        let pools = format!("configure pools in ConfigMap kube-system/{NAME}");

        if is_of_shared_gateway(self.view, request.service) {
            format!("choose another port, or use a GatewayClass with dedicated addresses and {pools}")
        } else {
            format!("choose another port, or {pools}")
        }
    }

    /// Returns the addresses of the nodes that can serve the Service.
    fn node_addresses(&self, request: &AddressRequest<'a>) -> Vec<IpAddr> {
        let with_endpoints = request.is_local.then(|| with_endpoints(self.view, request.service));
        let can_serve = |name: &String| with_endpoints.as_ref().is_none_or(|names| names.contains(name));
        let nodes = self.nodes.serving.iter().filter(|(name, _)| can_serve(name));
        let addresses = nodes.flat_map(|(_, node)| if request.is_private { &node.private } else { &node.advertised });

        // Two sites may use the same private subnet.
        let mut seen = BTreeSet::new();
        addresses.copied().filter(|ip| seen.insert(*ip)).collect()
    }
}

fn is_in_pool(ip: IpAddr, pool: &[Range]) -> bool {
    pool.iter().any(|range| range.contains(ip))
}

fn format_port(Port { protocol, number }: Port<'_>) -> String {
    format!("{number}/{protocol}")
}

fn name(request: &AddressRequest<'_>) -> String {
    format!("{}/{}", request.service.namespace(), request.service.name())
}
