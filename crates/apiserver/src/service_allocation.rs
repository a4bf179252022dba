//! Allocates cluster IPs and node ports to Services. Each is a store claim in the same transaction as the Service, so
//! none is allocated twice or leaked. See
//! <https://kubernetes.io/docs/concepts/services-networking/cluster-ip-allocation/> and
//! <https://kubernetes.io/docs/concepts/services-networking/service/#nodeport-custom-port>.
//!
//! Values that the Service does not specify are chosen at random, from the upper band first. If a claim conflicts, the
//! write is retried with a new value. Each allocated address is also published as an IPAddress object. IP families are
//! chosen by `api::kinds::service::families`.

use std::borrow::Cow;
use std::collections::BTreeSet;

use api::field::Errors;
use api::kinds::Kind;
use api::kinds::ip_address::IP_ADDRESS;
use api::kinds::read::text;
use api::kinds::service::{SERVICE, families, fields};
use api::meta;
use api_json::{Value, json};
use jiff::Timestamp;
use store::{Guard, Op, View};

use crate::object;
use crate::status::ApiError;

mod allocate;
mod pools;
mod ranges;

pub use pools::{PoolError, Pools};

/// Owner prefix for the claims of manually created IPAddress objects.
const MANUAL_OWNER_PREFIX: &str = "networking.k8s.io/ipaddresses/";

/// Allocates what a Service lacks, and returns the preconditions and operations to commit with the write.
///
/// # Errors
/// 422 if a requested value is in use or out of range, 500 if the range is full.
pub(crate) fn on_write(
    pools: &Pools,
    view: &View,
    now: Timestamp,
    kind: &Kind,
    old: Option<&Value>,
    new: &mut Cow<'_, Value>,
) -> Result<(Vec<Guard>, Vec<Op>), ApiError> {
    if kind.is(&IP_ADDRESS) {
        return Ok((Vec::new(), claim_manual_address(view, old, new)?));
    }
    if !kind.is(&SERVICE) {
        return Ok(Default::default());
    }

    let new = new.to_mut();
    let ranges = ranges::Ranges::of(pools, view);
    let pools = &*ranges.pools;

    let mut errors = Errors::new();
    families::choose(new, old, &pools.families(), &mut errors);
    reject_if_invalid(new, errors)?;

    allocate::addresses(pools, view, old, new)?;
    allocate::node_ports(pools, view, old, new)?;
    allocate::health_check_port(pools, view, old, new)?;

    let before = old.map(addresses).unwrap_or_default();
    let guards = ranges.guards(addresses(new).difference(&before).copied());
    Ok((guards, changes(now, old, Some(new))))
}

/// Returns the operations to commit when an object is deleted.
pub(crate) fn on_delete(kind: &Kind, old: &Value) -> Vec<Op> {
    if kind.is(&IP_ADDRESS) {
        let owner = format!("{MANUAL_OWNER_PREFIX}{}", meta::name(old)).into();
        return vec![Op::Release { name: ip_claim(meta::name(old)), owner }];
    }
    match kind.is(&SERVICE) {
        true => changes(Timestamp::UNIX_EPOCH, Some(old), None),
        false => Vec::new(),
    }
}

fn reject_if_invalid(service: &Value, errors: Errors) -> Result<(), ApiError> {
    if errors.is_empty() { Ok(()) } else { Err(ApiError::invalid("", "Service", meta::name(service), &errors)) }
}

/// Claims the address of a manually created IPAddress, so that no Service gets it.
fn claim_manual_address(view: &View, old: Option<&Value>, new: &Value) -> Result<Vec<Op>, ApiError> {
    let name = ip_claim(meta::name(new));
    if old.is_some() {
        return Ok(Vec::new());
    }

    let parent = |field: &str| text(&new["spec"]["parentRef"], field);
    let parent_owner = format!("{}/{}/{}", parent("/resource"), parent("/namespace"), parent("/name"));
    match view.claim(&name) {
        // A Service keeps its claim when its IPAddress is deleted, so the repair controller needs no new one.
        Some(holder) if **holder == parent_owner && parent("/group").is_empty() => Ok(Vec::new()),
        Some(_) => Err(ApiError::already_exists(&IP_ADDRESS, meta::name(new))),
        None => Ok(vec![Op::Claim { name, owner: format!("{MANUAL_OWNER_PREFIX}{}", meta::name(new)).into() }]),
    }
}

fn ip_claim(ip: &str) -> store::Key {
    format!("ip/{ip}").into()
}

fn port_claim(protocol: &str, port: i64) -> store::Key {
    format!("nodeport/{}/{port}", protocol.to_ascii_lowercase()).into()
}

/// Returns the name under which a Service holds its claims.
fn owner(service: &Value) -> String {
    format!("services/{}/{}", meta::namespace(service), meta::name(service))
}

/// Returns the cluster IPs that a Service holds.
fn addresses(service: &Value) -> BTreeSet<&str> {
    fields::cluster_ips(service).into_iter().filter(|ip| *ip != fields::HEADLESS).collect()
}

/// Returns the node port claims that a Service holds.
fn port_claims(service: &Value) -> BTreeSet<store::Key> {
    let ports = fields::ports(service).iter().filter(|port| fields::number(port, "nodePort") != 0);
    let claim = |port: &Value| {
        port_claim(port.get("protocol").and_then(Value::as_str).unwrap_or("TCP"), fields::number(port, "nodePort"))
    };
    let check = fields::health_check_port(service);
    ports.map(claim).chain((check != 0).then(|| port_claim("tcp", check))).collect()
}

/// Returns the claim and release operations for the difference between `old` and `new`.
fn changes(now: Timestamp, old: Option<&Value>, new: Option<&Value>) -> Vec<Op> {
    let Some(service) = new.or(old) else { return Vec::new() };
    let owner: std::sync::Arc<str> = owner(service).into();

    let before = old.map(addresses).unwrap_or_default();
    let after = new.map(addresses).unwrap_or_default();
    let mut ops = Vec::new();
    for ip in before.difference(&after) {
        ops.push(Op::Release { name: ip_claim(ip), owner: owner.clone() });
        ops.push(Op::Delete(object::key(&IP_ADDRESS, "", ip)));
    }
    for ip in after.difference(&before) {
        ops.push(Op::Claim { name: ip_claim(ip), owner: owner.clone() });
        ops.push(object::put(&IP_ADDRESS, object::key(&IP_ADDRESS, "", ip), &ip_object(ip, service, now)));
    }

    let before = old.map(port_claims).unwrap_or_default();
    let after = new.map(port_claims).unwrap_or_default();
    ops.extend(before.difference(&after).map(|name| Op::Release { name: name.clone(), owner: owner.clone() }));
    ops.extend(after.difference(&before).map(|name| Op::Claim { name: name.clone(), owner: owner.clone() }));
    ops
}

fn ip_object(ip: &str, service: &Value, now: Timestamp) -> Value {
    json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "IPAddress",
        "metadata": {
            "name": ip, "uid": uuid::Uuid::new_v4().to_string(), "creationTimestamp": meta::time(now),
            "labels": {
                "ipaddress.kubernetes.io/ip-family": families::family_of(ip),
                "ipaddress.kubernetes.io/managed-by": "ipallocator.k8s.io",
            },
        },
        "spec": { "parentRef": {
            "resource": "services", "namespace": meta::namespace(service), "name": meta::name(service),
        } },
    })
}
