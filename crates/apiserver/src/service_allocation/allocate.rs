//! Allocates the addresses and ports that a Service lacks, and validates those it specifies. Error messages match
//! upstream.

use std::collections::BTreeMap;

use api::field::{Errors, Path};
use api::kinds::read::text;
use api::kinds::service::fields::{self, cluster_ips, number};
use api_json::{Value, json};
use store::View;

use super::{Pools, ip_claim, owner, port_claim, port_claims, reject_if_invalid};
use crate::status::ApiError;

const SPEC: Path<'static> = Path::new("spec");

fn range_full_error(what: &str) -> ApiError {
    ApiError::internal(format!("failed to allocate a {what}: range is full"))
}

/// Returns whether `owner` may use an address or port. A claim is the store's record of which Service holds one.
fn is_available(view: &View, claim: &str, owner: &str) -> bool {
    view.claim(claim).is_none_or(|holder| &**holder == owner)
}

/// Allocates an address for each IP family that has none.
pub(super) fn addresses(pools: &Pools, view: &View, old: Option<&Value>, new: &mut Value) -> Result<(), ApiError> {
    if !fields::needs_cluster_ip(new) || fields::is_headless(new) {
        return Ok(());
    }
    check_requested_ips(pools, view, old, new)?;

    let owner = owner(new);
    let mut ips: Vec<String> = cluster_ips(new).into_iter().map(str::to_owned).collect();
    let families_are_ipv4: Vec<bool> = fields::families(new).iter().map(|family| *family == "IPv4").collect();

    for is_ipv4 in families_are_ipv4.into_iter().skip(ips.len()) {
        let usable = |ip: std::net::IpAddr| is_available(view, &ip_claim(&ip.to_string()), &owner);
        let allocated =
            pools.allocate_address(is_ipv4, rand::random(), usable).ok_or_else(|| range_full_error("serviceIP"))?;
        ips.push(allocated.to_string());
    }

    new["spec"]["clusterIP"] = json!(ips.first());
    new["spec"]["clusterIPs"] = json!(ips);
    Ok(())
}

/// Rejects the first newly requested cluster IP that is outside the Service ranges or belongs to another Service.
fn check_requested_ips(pools: &Pools, view: &View, old: Option<&Value>, new: &Value) -> Result<(), ApiError> {
    let held = old.map(super::addresses).unwrap_or_default();
    let mut errors = Errors::new();
    for ip in cluster_ips(new).into_iter().filter(|ip| !held.contains(ip)) {
        let why = match ip.parse() {
            Ok(address) if !pools.has_address(address) => "the provided network does not match the current range",
            _ if !is_available(view, &ip_claim(ip), &owner(new)) => "provided IP is already allocated",
            _ => continue,
        };
        let why = format!("failed to allocate IP {ip}: {why}");
        errors.invalid(&SPEC.child("clusterIPs"), json!(cluster_ips(new)), why);
        break;
    }
    reject_if_invalid(new, errors)
}

/// Allocates a node port for each port that needs one. TCP and UDP ports with the same number share a node port.
pub(super) fn node_ports(pools: &Pools, view: &View, old: Option<&Value>, new: &mut Value) -> Result<(), ApiError> {
    if !fields::needs_node_ports(new) {
        return Ok(());
    }

    let held = old.map(port_claims).unwrap_or_default();
    let owner = owner(new);
    let allocates = fields::allocates_node_ports(new);
    let mut ports = fields::ports(new).to_vec();
    let mut node_port_of = explicit_node_ports(&ports);
    let mut taken: Vec<i64> = node_port_of.values().copied().collect();

    for index in 0..ports.len() {
        let service_port = number(&ports[index], "port");
        let protocol = text(&ports[index], "/protocol").to_owned();
        let requested = number(&ports[index], "nodePort");

        if requested != 0 {
            if !held.contains(&port_claim(&protocol, requested)) {
                check_port(pools, view, new, requested, &protocol, index)?;
            }
            continue;
        }
        if !allocates {
            continue;
        }

        let usable = |port: i64| is_available(view, &port_claim(&protocol, port), &owner);
        let shared =
            node_port_of.get(&service_port).copied().filter(|port| !clashes(&ports, *port, &protocol) && usable(*port));
        let allocated = match shared {
            Some(port) => port,
            None => {
                let usable = |port: i64| !taken.contains(&port) && usable(port);
                pools.allocate_port(rand::random(), usable).ok_or_else(|| range_full_error("nodePort"))?
            }
        };

        ports[index]["nodePort"] = allocated.into();
        node_port_of.entry(service_port).or_insert(allocated);
        taken.push(allocated);
    }

    new["spec"]["ports"] = ports.into();
    Ok(())
}

/// Returns the explicitly set node ports, keyed by Service port.
fn explicit_node_ports(ports: &[Value]) -> BTreeMap<i64, i64> {
    let pairs = ports.iter().map(|port| (number(port, "port"), number(port, "nodePort")));
    pairs.filter(|(_, node_port)| *node_port != 0).collect()
}

/// Returns whether one of `ports` already uses the node port with this protocol.
fn clashes(ports: &[Value], node_port: i64, protocol: &str) -> bool {
    ports.iter().any(|port| number(port, "nodePort") == node_port && text(port, "/protocol") == protocol)
}

fn check_port(
    pools: &Pools,
    view: &View,
    service: &Value,
    port: i64,
    protocol: &str,
    index: usize,
) -> Result<(), ApiError> {
    let mut errors = Errors::new();
    if let Some(why) = port_error(pools, view, service, port, protocol) {
        let path = SPEC.child("ports");
        errors.invalid(&path.index(index).child("nodePort"), port, why);
    }
    reject_if_invalid(service, errors)
}

/// Returns why the Service cannot have this node port, or `None` if it can.
fn port_error(pools: &Pools, view: &View, service: &Value, port: i64, protocol: &str) -> Option<String> {
    if !pools.has_port(port) {
        let range = &pools.ports_text;
        return Some(format!("provided port is not in the valid range. The range of valid ports is {range}"));
    }
    let taken = !is_available(view, &port_claim(protocol, port), &owner(service));
    taken.then(|| "provided port is already allocated".to_owned())
}

/// Allocates the node port on which load balancers check whether a node has endpoints.
pub(super) fn health_check_port(
    pools: &Pools,
    view: &View,
    old: Option<&Value>,
    new: &mut Value,
) -> Result<(), ApiError> {
    if !fields::needs_health_check(new) {
        return Ok(());
    }

    let requested = fields::health_check_port(new);
    let owner = owner(new);
    if requested == 0 {
        let held = port_claims(new);
        let usable = |port: i64| {
            let claim = port_claim("tcp", port);
            !held.contains(&claim) && is_available(view, &claim, &owner)
        };
        let allocated = pools.allocate_port(rand::random(), usable);
        let allocated = allocated
            .ok_or_else(|| ApiError::internal("failed to allocate a HealthCheck NodePort 0: range is full"))?;
        new["spec"]["healthCheckNodePort"] = allocated.into();
    } else if old.is_none_or(|old| fields::health_check_port(old) != requested)
        && let Some(why) = port_error(pools, view, new, requested, "tcp")
    {
        let why = format!("failed to allocate requested HealthCheck NodePort {requested}: {why}");
        return Err(ApiError::internal(why));
    }
    Ok(())
}
