//! Maintains the EndpointSlices of Services with a selector.
//! Spec: <https://kubernetes.io/docs/concepts/services-networking/endpoint-slices/>.
//!
//! A run updates only the slices that must change, and never moves an endpoint between slices. The
//! last-change-trigger-time annotation is not set. Services without a selector are handled by
//! [`crate::endpoint_slice_mirroring`] or have manually written slices.

use std::collections::BTreeMap;

use api::kinds::endpoint_slice::{ENDPOINT_SLICE, MANAGED_BY, SERVICE_INDEX, SERVICE_NAME};
use api::kinds::node::NODE;
use api::kinds::pod::POD;
use api::kinds::service::{SERVICE, fields};
use api::meta;
use api_json::{Map, Value, json};
use api_views::{EndpointSlice, Pod, Service, ServicePort};
use jiff::Timestamp;

use crate::resource_ext::ResourceExt;
use crate::service::service_pods::{self, HEADLESS};
use crate::{Action, Change, Controller, Key, Kinds, Plan, View, Watch, change};

mod lost_nodes;
mod placement;

pub(crate) use lost_nodes::has_serving_endpoint;

/// The EndpointSlice controller.
pub const CONTROLLER: Controller = Controller {
    name: "endpoint-slice",
    account: "endpointslice-controller",
    watches: &[
        Watch { kinds: Kinds::One(&SERVICE), keys: change::itself },
        Watch { kinds: Kinds::One(&POD), keys: service_pods::of_pod },
        Watch { kinds: Kinds::One(&ENDPOINT_SLICE), keys: of_slice },
        Watch { kinds: Kinds::One(&NODE), keys: lost_nodes::of_node },
    ],
    on_cluster_change: change::ignore_cluster,
    reconcile,
};

/// The value of the managed-by label on these slices.
const MANAGER: &str = "endpointslice-controller.k8s.io";

/// Enqueues the Service of a managed slice, so that external changes are reverted.
fn of_slice(change: &dyn Change, keys: &mut Vec<Key>) {
    for slice in [change.before_as::<EndpointSlice>(), change.after_as::<EndpointSlice>()].into_iter().flatten() {
        if is_managed(&slice)
            && let Some(service) = slice.label(SERVICE_NAME)
        {
            keys.push(Key::new(change.namespace(), service));
        }
    }
    keys.dedup();
}

fn is_managed(slice: &EndpointSlice) -> bool {
    slice.label(MANAGED_BY) == Some(MANAGER)
}

fn reconcile(view: &dyn View, key: &Key, now: Timestamp) -> Plan {
    if key.name == lost_nodes::KEY_NAME {
        lost_nodes::reconcile(view, &key.namespace, now)
    } else {
        reconcile_service(view, key, now)
    }
}

fn reconcile_service(view: &dyn View, key: &Key, now: Timestamp) -> Plan {
    let Some(service) = view.services().get(&key.namespace, &key.name) else { return Plan::default() };
    if fields::service_type(service.as_value()) == "ExternalName" || !fields::has_selector(service.as_value()) {
        return Plan::default();
    }

    let index = format!("{}/{}", key.namespace, key.name);
    let indexed = view.endpoint_slices().by_index(SERVICE_INDEX, &index);
    let slices: Vec<EndpointSlice> = indexed.filter(|slice| is_managed(slice) && !slice.is_being_deleted()).collect();

    // These writes trigger the run that updates the endpoints.
    let adoptions = adopt(&service, &slices);
    if !adoptions.is_empty() {
        return Plan { actions: adoptions, wake_at: None };
    }

    let pods = service_pods::of_service(view, &service);
    let mut families = fields::families(service.as_value());
    if families.is_empty() {
        families.push("IPv4");
    }

    let of_other_families = slices.iter().filter(|slice| !families.contains(&slice.address_type()));
    let mut actions: Vec<Action> = of_other_families.map(delete).collect();

    for family in families {
        let desired = desired_endpoints(view, &service, &pods, family, now);
        let existing = slices.iter().filter(|slice| slice.address_type() == family).cloned().collect();
        let changes = placement::distribute(desired, existing, &labels(&service));
        actions.extend(change_slices(&service, family, changes));
    }

    // In a foreground deletion, the Service waits for its slices to go. New ones would keep it waiting.
    if service.is_being_deleted() {
        actions.retain(|action| !matches!(action, Action::Create { .. }));
    }

    Plan { actions, wake_at: lost_nodes::recheck_at(view, &pods, now) }
}

/// Makes the Service the owner of restored or orphaned slices, which would otherwise outlive it.
fn adopt(service: &Service, slices: &[EndpointSlice]) -> Vec<Action> {
    // The garbage collector may be orphaning them.
    if service.is_being_deleted() {
        return Vec::new();
    }

    let is_foreign = |slice: &&EndpointSlice| slice.controller_ref().is_none_or(|owner| owner.uid() != service.uid());
    let update = |slice: &EndpointSlice| {
        let mut object = slice.to_value();
        meta::set(&mut object, "ownerReferences", Some(service_pods::owned_by(service.as_value())));
        Action::Update { kind: ENDPOINT_SLICE.clone(), part: "", object }
    };
    slices.iter().filter(is_foreign).map(update).collect()
}

/// Returns the desired endpoints, grouped by port set.
fn desired_endpoints(
    view: &dyn View,
    service: &Service,
    pods: &[Pod],
    family: &str,
    now: Timestamp,
) -> placement::DesiredEndpoints {
    let dispensable = service_pods::dispensable_nodes(view, pods, now);
    let mut zones = BTreeMap::new();
    let mut endpoints = placement::DesiredEndpoints::new();
    for pod in pods {
        let Some(address) = service_pods::address(pod, family) else { continue };
        let node = pod.spec().node_name();
        let zone = zones.entry(node.to_owned()).or_insert_with(|| zone(view, node));

        let serving = service_pods::is_serving(view, pod, now) && !dispensable.contains(node);
        let endpoint = endpoint(service, pod, address, zone.as_deref(), serving);

        // Ports belong to a slice, not to an endpoint, and a named port can have another number in each pod.
        let group = endpoints.entry(ports(service, pod).to_string()).or_default();
        group.insert(pod.uid().to_owned(), endpoint);
    }
    endpoints
}

fn zone(view: &dyn View, node: &str) -> Option<String> {
    let node = view.nodes().get("", node)?;
    crate::node::node_labels::zone(&node).map(str::to_owned)
}

fn endpoint(service: &Service, pod: &Pod, address: &str, zone: Option<&str>, serving: bool) -> Value {
    let node = pod.spec().node_name();
    let terminating = pod.is_being_deleted();
    let ready = service_pods::publishes_all(service) || (serving && !terminating);
    let mut endpoint = json!({
        "addresses": [address],
        "conditions": { "ready": ready, "serving": serving, "terminating": terminating },
        "targetRef": service_pods::reference(pod),
    });

    if ready && let Some(hints) = hints(service, node, zone) {
        endpoint["hints"] = hints;
    }
    let optional = [("nodeName", Some(node)), ("zone", zone), ("hostname", service_pods::hostname(pod, service))];
    for (field, value) in optional {
        if let Some(value) = value.filter(|value| !value.is_empty()) {
            endpoint[field] = value.into();
        }
    }
    endpoint
}

/// Returns the topology hints for the Service's `trafficDistribution`.
fn hints(service: &Service, node: &str, zone: Option<&str>) -> Option<Value> {
    let distribution = service.spec().traffic_distribution();
    let mut hints = Map::new();
    if ["PreferClose", "PreferSameZone", "PreferSameNode"].contains(&distribution) {
        hints.extend(zone.map(|zone| ("forZones".to_owned(), json!([{ "name": zone }]))));
    }
    if distribution == "PreferSameNode" && !node.is_empty() {
        hints.insert("forNodes", json!([{ "name": node }]));
    }
    (!hints.is_empty()).then(|| hints.into())
}

/// Resolves the Service's ports for this pod. Skips named ports that the pod does not define.
fn ports(service: &Service, pod: &Pod) -> Value {
    let port = |port: &ServicePort| {
        let target = service_pods::target(pod, port)?;
        let mut resolved = json!({
            "name": port.name(), "port": target, "protocol": port.protocol_opt(),
        });
        if let Some(protocol) = port.app_protocol_opt() {
            resolved["appProtocol"] = protocol.into();
        }
        Some(resolved)
    };
    service.spec().ports().iter().filter_map(port).collect::<Vec<_>>().into()
}

/// Returns a slice's labels: the Service's labels plus the controller's.
fn labels(service: &Service) -> Map {
    let mut labels: Map = meta::labels(service.as_value()).map(|(key, value)| (key.into(), value.into())).collect();
    labels.remove(HEADLESS);
    labels.insert(SERVICE_NAME, service.name().into());
    labels.insert(MANAGED_BY, MANAGER.into());
    if fields::is_headless(service.as_value()) {
        labels.insert(HEADLESS, "".into());
    }
    labels
}

fn change_slices(service: &Service, family: &str, changes: placement::SliceChanges) -> Vec<Action> {
    let placement::SliceChanges { creates, updates, deletes } = changes;

    let create = |content: placement::Content| {
        let mut object = json!({
            "metadata": {
                "generateName": format!("{}-", service.name()),
                "labels": labels(service),
                "ownerReferences": service_pods::owned_by(service.as_value()),
            },
            "addressType": family,
        });
        content.write(&mut object);
        Action::Create { kind: ENDPOINT_SLICE.clone(), namespace: service.namespace().into(), object }
    };

    let update = |object: Value| Action::Update { kind: ENDPOINT_SLICE.clone(), part: "", object };
    let deletes = deletes.iter().map(delete);
    creates.into_iter().map(create).chain(updates.into_iter().map(update)).chain(deletes).collect()
}

fn delete(slice: &EndpointSlice) -> Action {
    Action::delete_unchanged(&ENDPOINT_SLICE, slice.as_value())
}

#[cfg(test)]
mod tests;
