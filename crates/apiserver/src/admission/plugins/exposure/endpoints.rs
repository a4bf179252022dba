//! Keeps a tenant's hand-written endpoints from leading the proxy to other namespaces or to nodes (CVE-2021-25740).
//!
//! The role `edit` cannot write endpoints, but the Roles of many charts can, and `edit` can use their ServiceAccounts.

use std::collections::BTreeSet;
use std::net::IpAddr;

use api::kinds::pod::POD;
use api::meta;
use api_json::Value;
use api_views::{EndpointSlice, Endpoints, Pod};
use store::View;

use super::{Context, addresses, may_redirect_traffic, may_write};
use crate::status::ApiError;

/// Validates a new or changed Endpoints or EndpointSlice. Existing targets may stay.
pub(crate) fn check(cx: &Context<'_>, new: &Value, old: Option<&Value>) -> Result<(), ApiError> {
    let kind = &cx.request.target.kind;
    let namespace = meta::namespace(new);
    if may_write(cx, kind.group(), kind.plural(), "") || may_redirect_traffic(cx, namespace) {
        return Ok(());
    }

    let existing = old.map(Targets::of).unwrap_or_default();
    let mut added = Targets::of(new);
    // A new port makes every address a new target.
    if added.ports.is_subset(&existing.ports) {
        added.addresses.retain(|ip| !existing.addresses.contains(ip));
    }

    let Some(ip) = find_foreign(cx.view, namespace, added.addresses) else { return Ok(()) };
    let reason = format!(
        "{ip} belongs to the cluster but not to a pod in namespace {namespace}, so only an administrator, or a user who \
         may patch services/status in this namespace, can make it an endpoint"
    );
    Err(ApiError::forbidden(kind, meta::name(new), &reason))
}

/// The addresses and ports in an Endpoints or an EndpointSlice.
#[derive(Default)]
struct Targets {
    addresses: BTreeSet<IpAddr>,
    ports: BTreeSet<i64>,
}

impl Targets {
    /// Reads an Endpoints or an EndpointSlice. The two kinds have no field in common, so the view of the other kind
    /// reads as empty.
    fn of(object: &Value) -> Self {
        let mut targets = Self::default();
        for subset in Endpoints::of(object).subsets() {
            let listed = subset.addresses().iter().chain(subset.not_ready_addresses());
            targets.addresses.extend(listed.filter_map(|address| addresses::parse(address.ip())));
            targets.ports.extend(subset.ports().iter().map(|port| port.port()));
        }

        let slice = EndpointSlice::of(object);
        let listed = slice.endpoints().iter().flat_map(|endpoint| endpoint.addresses());
        targets.addresses.extend(listed.filter_map(|address| addresses::parse(address.as_str()?)));
        targets.ports.extend(slice.ports().iter().map(|port| port.port()));
        targets
    }
}

/// Returns an address that belongs to the cluster, but not to the namespace.
fn find_foreign(view: &View, namespace: &str, mut candidates: BTreeSet<IpAddr>) -> Option<IpAddr> {
    // Leader elections update their Endpoints every few seconds.
    if candidates.is_empty() {
        return None;
    }

    let pods = addresses::list::<Pod>(view, &POD, namespace);
    // The address of a finished pod may already belong to another one.
    let live = pods.iter().filter(|pod| !matches!(pod.status().phase(), "Succeeded" | "Failed"));
    for ip in live.flat_map(|pod| pod.status().pod_ips()).filter_map(|entry| addresses::parse(entry.ip())) {
        candidates.remove(&ip);
    }

    let mut foreign = addresses::of_nodes(view);
    foreign.extend(addresses::of_services_outside(view, namespace));
    let mut ranges = membership_core::member::cluster(view).map(|cluster| cluster.service_ranges).unwrap_or_default();
    ranges.extend(membership_core::ranges::pools(view).into_iter().map(|pool| pool.range));

    candidates.into_iter().find(|ip| foreign.contains(ip) || ranges.iter().any(|range| range.contains(ip)))
}
