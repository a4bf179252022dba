//! Converts MetalLB's pools into Mesh's, and keeps each LoadBalancer Service at its address.

mod ranges;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use api::kinds::read::items;
use api::meta;
use api_json::{Value, json};
use api_views::{Node, Service};
use controllers::load_balancer::annotations::{self, OTHER_CLASSES, REQUESTED_IPS};
use controllers::load_balancer::settings::{NAME, Range, Settings};

use crate::draft::{Arrival, Draft, Move};
use crate::inventory::Inventory;
use crate::model::Severity;
use crate::object::{ObjectId, SYSTEM_NAMESPACE, built_in_id, merge};
use crate::services::is_load_balancer;

/// The annotation that the import writes to request addresses.
const REQUEST: &str = REQUESTED_IPS[0];

/// Address ranges by namespace. The shared pool has the empty name.
type Pools<'a> = BTreeMap<&'a str, Vec<Range>>;

/// Adds the load balancer's ConfigMap to the draft if the target needs more addresses.
pub(crate) fn convert(draft: &mut Draft<'_>) {
    let mut services = draft.moving("Service");
    services.retain(|service| is_load_balancer(service));
    if services.is_empty() && !draft.options.namespaces.is_empty() {
        return;
    }

    let mut pools = automatic_pools(draft);
    for service in services {
        let namespace = meta::namespace(service);
        for address in keep_address(draft, service) {
            let mut ranges = ["", namespace].into_iter().filter_map(|key| pools.get(key)).flatten();
            if !ranges.any(|range| range.contains(address)) {
                pools.entry(namespace).or_default().push(ranges::single(address));
            }
        }
    }

    add_settings(draft, &pools);
}

/// Reports each address of the moving Ingresses that no Service of the target will have. Call it after [`convert`].
pub(crate) fn report_ingress_addresses(draft: &mut Draft<'_>) {
    let mut covered: BTreeSet<IpAddr> = draft.target.list("Service").into_iter().flat_map(assigned).collect();
    covered.extend(draft.moves.values().flat_map(|moved| requested(&moved.object)));

    for ingress in draft.moving("Ingress") {
        let mut lost = assigned(ingress);
        lost.retain(|address| covered.insert(*address));

        for address in lost {
            let message = format!(
                "the Ingresses at {address} get a new address; after the import, point their DNS records at the one \
                 that `kubectl get ingress` shows"
            );
            draft.findings.warn(ingress, message);
        }
    }
}

/// Returns the merge patch for the load balancer's ConfigMap that removes the addresses of some of the source's
/// Services, or `None` if no pool has them.
#[must_use]
pub fn release_addresses(settings: &Value, services: &[Value]) -> Option<Value> {
    let addresses: Vec<Range> = services.iter().flat_map(assigned).map(ranges::single).collect();

    let mut changes = Value::Null;
    for (key, pool) in settings["data"].as_object()? {
        let current = ranges::parse(pool.as_str().unwrap_or_default());
        let remaining = ranges::subtract(current.clone(), addresses.iter().copied());
        if remaining != current {
            let entries: Vec<String> = remaining.iter().map(ranges::format).collect();
            changes[key.as_str()] = entries.join(", ").into();
        }
    }

    let precondition = json!({ "resourceVersion": settings["metadata"]["resourceVersion"] });
    (!changes.is_null()).then(|| json!({ "metadata": precondition, "data": changes }))
}

/// Returns the ranges from which MetalLB serves any Service, without the addresses that the source still announces.
fn automatic_pools<'a>(draft: &mut Draft<'a>) -> Pools<'a> {
    let announced = still_announced(draft);
    let mut pools = Pools::new();

    for pool in draft.source.list_in_group("metallb.io", "IPAddressPool") {
        if draft.options.skip.contains(&ObjectId::of(pool).to_string()) {
            continue;
        }

        let allocation = &pool["spec"]["serviceAllocation"];
        let has_selectors = ["namespaceSelectors", "serviceSelectors"].iter().any(|key| !allocation[*key].is_null());
        if has_selectors || pool["spec"]["autoAssign"] == false {
            let message =
                "only its addresses in use are carried over, because Mesh's pools have no selectors or autoAssign";
            draft.findings.warn(pool, message);
            continue;
        }

        let ranges = ranges::subtract(ranges_of(pool), announced.iter().copied().map(ranges::single));

        let mut namespaces: Vec<&str> = items(allocation, "/namespaces").iter().filter_map(Value::as_str).collect();
        if namespaces.is_empty() {
            namespaces.push("");
        }
        for namespace in namespaces {
            pools.entry(namespace).or_default().extend(&ranges);
        }

        let message = format!("replaced by the pools in ConfigMap {SYSTEM_NAMESPACE}/{NAME}");
        draft.findings.add(Severity::Replaced, ObjectId::of(pool), message);
    }
    pools
}

/// Parses an IPAddressPool.
fn ranges_of(pool: &Value) -> Vec<Range> {
    let entries = items(&pool["spec"], "/addresses").iter().filter_map(Value::as_str);
    let entries: Vec<String> = entries.map(|entry| entry.replace(' ', "")).collect();
    ranges::parse(&entries.join(","))
}

/// Returns the addresses of the Services whose pods keep running in the source.
fn still_announced(draft: &Draft<'_>) -> BTreeSet<IpAddr> {
    let stays = |service: &&Value| {
        !draft.includes(meta::namespace(service)) || !draft.moves.contains_key(&ObjectId::of(service))
    };
    draft.source.list("Service").into_iter().filter(stays).flat_map(assigned).collect()
}

/// Makes a Service request its present addresses, if they can move. Returns them.
fn keep_address(draft: &mut Draft<'_>, service: &Value) -> Vec<IpAddr> {
    let class = Service::of(service).spec().load_balancer_class();
    if OTHER_CLASSES.iter().any(|part| class.contains(part)) {
        draft.patch(service, json!({ "spec": { "loadBalancerClass": null } }));
        draft.findings.warn(service, format!("loses the loadBalancerClass {class}; remove it from the manifest too"));
    } else if !class.is_empty() {
        return Vec::new();
    }

    let addresses = assigned(service);
    for &address in &addresses {
        if let Some(reason) = reason_to_change(draft, address) {
            let requests: Value = REQUESTED_IPS.into_iter().map(|key| (key, Value::Null)).collect();
            let any_address = json!({
                "metadata": { "annotations": requests },
                "spec": { "loadBalancerIP": null },
            });
            draft.patch(service, any_address);
            draft.findings.warn(service, format!("gets a new external address, because {address} {reason}"));
            return Vec::new();
        }

        // Services from the same source may share an address.
        let is_rival = |other: &&Value| assigned(other).contains(&address) && draft.imported(other).is_none();
        if let Some(holder) = draft.target.list("Service").into_iter().find(is_rival).map(ObjectId::of) {
            draft
                .findings
                .block(service, format!("{holder} has its address {address} in the target; change one of them"));
        }
    }

    if requested(service).is_empty() && !addresses.is_empty() {
        let list: Vec<String> = addresses.iter().map(IpAddr::to_string).collect();
        draft.patch(service, json!({ "metadata": { "annotations": { REQUEST: list.join(",") } } }));
    }
    addresses
}

/// Explains why a load balancer's address cannot move with its Service. Returns `None` if it can.
fn reason_to_change(draft: &Draft<'_>, address: IpAddr) -> Option<&'static str> {
    if is_node_address(draft.source, address) {
        return Some("belongs to a node of the source");
    }

    let pools = draft.source.list_in_group("metallb.io", "IPAddressPool");
    if !pools.into_iter().flat_map(ranges_of).any(|range| range.contains(address)) {
        return Some("is in no IPAddressPool");
    }

    still_announced(draft).contains(&address).then_some("stays in use in the source")
}

pub(crate) fn is_node_address(cluster: &Inventory<'_>, address: IpAddr) -> bool {
    let mut entries = cluster.list("Node").into_iter().flat_map(|node| Node::of(node).status().addresses());
    entries.any(|entry| entry.address().parse() == Ok(address))
}

/// Returns the external addresses of a Service or an Ingress.
fn assigned(object: &Value) -> Vec<IpAddr> {
    let points = items(object, "/status/loadBalancer/ingress");
    points.iter().filter_map(|point| point["ip"].as_str()?.parse().ok()).collect()
}

/// Returns the external addresses that a Service requests.
pub(crate) fn requested(service: &Value) -> Vec<IpAddr> {
    annotations::requested(Service::of(service))
}

/// Appends the ranges that the target lacks to its settings.
fn add_settings(draft: &mut Draft<'_>, pools: &Pools<'_>) {
    let id = built_in_id("ConfigMap", SYSTEM_NAMESPACE, NAME);
    let existing = draft.target.get(&id);
    let settings = Settings::read(existing);
    let data = existing.map_or(&Value::Null, |existing| &existing["data"]);

    let mut object = json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": { "namespace": SYSTEM_NAMESPACE, "name": NAME },
        "data": data,
    });
    for (namespace, ranges) in pools {
        let known = settings.pool(namespace).unwrap_or_default();
        let missing = ranges::subtract(ranges.clone(), known);

        let key = if namespace.is_empty() { "pools".to_owned() } else { format!("pools.{namespace}") };
        let mut entries = Vec::from_iter(data[key.as_str()].as_str().map(str::to_owned));
        entries.extend(missing.iter().map(ranges::format));
        if !entries.is_empty() {
            merge(&mut object, json!({ "data": { (key.as_str()): entries.join(", ") } }));
        }
    }
    if object["data"] == *data {
        return;
    }

    // Such a Service would also take an address that an imported one is about to request.
    let merged = Settings::read(Some(&object));
    for service in draft.target.list("Service").into_iter().filter(|service| is_load_balancer(service)) {
        let namespace = meta::namespace(service);
        if settings.pool(namespace).is_none() && merged.pool(namespace).is_some() && draft.imported(service).is_none() {
            let message = format!(
                "this Service of the target would move from the nodes' addresses into the imported pool; first give \
                 it a pool in ConfigMap {SYSTEM_NAMESPACE}/{NAME}"
            );
            draft.findings.block(service, message);
        }
    }

    if let Some(resource) = draft.source.resource(&object) {
        draft.moves.insert(id, Move { resource, original: &Value::Null, object, arrival: Arrival::Merged });
    }
}
