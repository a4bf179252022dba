//! Maintains the Service `kube-system/mesh-ingress`, through which pods such as tunnel clients reach the proxy.
//!
//! Its endpoints are the nodes' overlay addresses. Traffic to another node's own address would be masqueraded, and the
//! proxy could then not recognize a pod as a trusted proxy.

#[cfg(test)]
mod tests;

use std::net::IpAddr;

use api::kinds::endpoint_slice::{ENDPOINT_SLICE, MANAGED_BY, SERVICE_NAME};
use api::kinds::namespace::NAMESPACE;
use api::kinds::node::NODE;
use api::kinds::service::{SERVICE, fields};
use api::{address, condition, meta};
use api_json::{Value, json};
use api_views::{Node, Service};
use ingress_core::ingress::PORTS;
use jiff::Timestamp;

use super::created_once::{Marker, RECORDED_IN};
use crate::cluster_services::upsert;
use crate::resource_ext::ResourceExt;
use crate::{Action, Change, Controller, Key, Kinds, Plan, View, Watch, change};

/// The controller for the ingress's Service. It has a single key, which is also enqueued when the proxy gets its first
/// route or the serving nodes change.
pub const CONTROLLER: Controller = Controller {
    name: "ingress-service",
    account: "ingress-service-controller",
    watches: &[
        Watch { kinds: Kinds::One(&SERVICE), keys: of_object },
        Watch { kinds: Kinds::One(&ENDPOINT_SLICE), keys: of_object },
        Watch { kinds: Kinds::One(&NODE), keys: of_node },
        Watch { kinds: Kinds::One(&NAMESPACE), keys: of_namespace },
    ],
    on_cluster_change: change::ignore_cluster,
    reconcile,
};

const SYSTEM: &str = "kube-system";

/// The name of the Service and of its EndpointSlice.
const NAME: &str = "mesh-ingress";

/// The label that distinguishes this controller's Service from a user's.
const LABEL: &str = "mesh.dev/ingress-service";

/// The manager of the EndpointSlice.
const MANAGER: &str = "ingress-service.mesh.dev";

const CREATED: Marker<'static> = Marker { annotation: LABEL, value: "created" };

/// The maximum number of endpoints, because every node receives each change. Pods on further nodes use these.
const ENDPOINTS_MAX: usize = 100;

fn of_object(change: &dyn Change, keys: &mut Vec<Key>) {
    if change.namespace() == SYSTEM && change.name() == NAME {
        keys.push(Key::default());
    }
}

fn of_node(change: &dyn Change, keys: &mut Vec<Key>) {
    let addresses = |node: Option<Node>| node.map(|node| overlay_addresses(&node)).unwrap_or_default();
    if addresses(change.before_as()) != addresses(change.after_as()) {
        keys.push(Key::default());
    }
}

fn of_namespace(change: &dyn Change, keys: &mut Vec<Key>) {
    if change.name() == RECORDED_IN {
        keys.push(Key::default());
    }
}

fn reconcile(view: &dyn View, _: &Key, _: Timestamp) -> Plan {
    let service = view.services().get(SYSTEM, NAME);

    let mut actions = Vec::new();
    if !CREATED.is_set(view) && view.gateway_evaluator().has_routes() {
        actions.extend(CREATED.set_after(view, service.is_none().then(create_service)));
    }

    actions.extend(sync_slice(view, service.filter(leads_to_proxy).as_ref()));
    Plan { actions, wake_at: None }
}

/// A manifest that is applied over Mesh's Service keeps the label, but names other backends.
fn leads_to_proxy(service: &Service) -> bool {
    service.label(LABEL).is_some()
        && !fields::has_selector(service.as_value())
        && service.spec().type_() != "ExternalName"
        && !service.is_being_deleted()
}

fn create_service() -> Action {
    let object = json!({ "metadata": { "name": NAME, "labels": { LABEL: "" } }, "spec": { "ports": ports() } });
    Action::Create { kind: SERVICE.clone(), namespace: SYSTEM.into(), object }
}

fn ports() -> Value {
    let [http, https] = PORTS;
    json!([{ "name": "http", "port": http, "protocol": "TCP" }, { "name": "https", "port": https, "protocol": "TCP" }])
}

/// Returns the write that the EndpointSlice needs, if any.
fn sync_slice(view: &dyn View, service: Option<&Service>) -> Option<Action> {
    let existing = view.get(&ENDPOINT_SLICE, SYSTEM, NAME);
    if existing.as_ref().is_some_and(|slice| meta::label(slice, MANAGED_BY) != Some(MANAGER)) {
        return None;
    }

    let Some(service) = service else {
        return existing.map(|slice| Action::delete_unchanged(&ENDPOINT_SLICE, &slice));
    };

    let is_ipv4 = !service.spec().cluster_ip().contains(':');
    let owner = json!({ "apiVersion": "v1", "kind": "Service", "name": NAME, "uid": service.uid() });
    let labels = json!({ SERVICE_NAME: NAME, MANAGED_BY: MANAGER });
    let slice = json!({
        "metadata": { "name": NAME, "labels": labels, "ownerReferences": [owner] },
        "addressType": if is_ipv4 { "IPv4" } else { "IPv6" },
        "endpoints": endpoints(view, is_ipv4)?,
        "ports": ports(),
    });
    upsert(view, &ENDPOINT_SLICE, SYSTEM, slice, &["endpoints", "ports"])
}

/// Returns `None` if no node is ready. The earlier endpoints are then the best guess.
fn endpoints(view: &dyn View, is_ipv4: bool) -> Option<Vec<Value>> {
    let excluded = view.gateway_evaluator().findings.excluded_nodes;

    let endpoint = |node: Node| {
        let ip = overlay_addresses(&node).into_iter().find(|ip| ip.is_ipv4() == is_ipv4)?;

        // With the node's name, data planes skip a dead node without waiting for a leader. With the hint, a pod uses
        // its own node.
        Some(json!({
            "addresses": [ip.to_string()],
            "conditions": { "ready": true },
            "nodeName": node.name(),
            "hints": { "forNodes": [{ "name": node.name() }] },
        }))
    };

    let serving = view.nodes().list("").filter(|node| !excluded.contains(node.name()));
    let endpoints: Vec<Value> = serving.filter_map(endpoint).take(ENDPOINTS_MAX).collect();
    (!endpoints.is_empty()).then_some(endpoints)
}

/// Returns the first usable address of each pod range of a node that is ready.
fn overlay_addresses(node: &Node) -> Vec<IpAddr> {
    if !condition::holds(node.as_value(), "Ready") || node.is_being_deleted() {
        return Vec::new();
    }

    let ranges = node.spec().pod_cidrs().iter().filter_map(|range| address::range(range.as_str()?).ok());
    ranges.map(|(network, _)| address::nth(network, 1)).collect()
}
