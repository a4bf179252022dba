//! Maintains the Endpoints object of every Service with a selector, for clients that do not use EndpointSlices.
//! Spec: <https://kubernetes.io/docs/concepts/services-networking/service/#endpoints>.
//!
//! The last-change-trigger-time annotation is not set.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use api::kinds::endpoints::ENDPOINTS;
use api::kinds::node::NODE;
use api::kinds::pod::POD;
use api::kinds::service::{SERVICE, fields};
use api::meta;
use api_json::{Map, Value, json};
use api_views::{Endpoints, Pod, Service, ServicePort};
use jiff::Timestamp;

use crate::resource_ext::ResourceExt;
use crate::service::service_pods::{self, HEADLESS};
use crate::{Action, Change, Controller, Key, Kinds, Plan, View, Watch, change};

/// The Endpoints controller.
pub const CONTROLLER: Controller = Controller {
    name: "endpoints",
    account: "endpoint-controller",
    watches: &[
        Watch { kinds: Kinds::One(&SERVICE), keys: of_service },
        Watch { kinds: Kinds::One(&POD), keys: service_pods::of_pod },
        Watch { kinds: Kinds::One(&NODE), keys: service_pods::of_ejected_node },
        Watch { kinds: Kinds::One(&ENDPOINTS), keys: removed },
    ],
    on_cluster_change: change::ignore_cluster,
    reconcile,
};

/// The label that names the manager of an Endpoints object.
const MANAGED_BY: &str = "endpoints.kubernetes.io/managed-by";

/// This controller's value for that label.
const MANAGER: &str = "endpoint-controller";

/// The annotation of a truncated Endpoints object.
const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";

/// The maximum number of addresses in an Endpoints object. The rest appear only in EndpointSlices.
const MAX_ADDRESSES: usize = 1000;

/// For a deleted Service, also enqueues `NAME/UID` of its Endpoints. If a user wrote those, only the deletion tells them
/// from Endpoints that are created before their Service.
fn of_service(change: &dyn Change, keys: &mut Vec<Key>) {
    change::itself(change, keys);

    if change.removed()
        && let Some(endpoints) = change.get_in_namespace(&ENDPOINTS, change.name())
    {
        keys.push(Key::new(change.namespace(), format!("{}/{}", change.name(), meta::uid(&endpoints))));
    }
}

fn removed(change: &dyn Change, keys: &mut Vec<Key>) {
    if change.removed() {
        change::itself(change, keys);
    }
}

fn reconcile(view: &dyn View, key: &Key, now: Timestamp) -> Plan {
    let (name, abandoned_uid) = key.name.split_once('/').unwrap_or((&key.name, ""));
    let existing = view.endpoints().get(&key.namespace, name);
    let action = match view.services().get(&key.namespace, name) {
        // As upstream, an Endpoints object has no owner reference, so the garbage collector does not delete it.
        None => existing
            .filter(|existing| is_managed(existing) || existing.uid() == abandoned_uid)
            .map(|existing| Action::delete_unchanged(&ENDPOINTS, existing.as_value())),
        Some(service)
            if fields::has_selector(service.as_value())
                && fields::service_type(service.as_value()) != "ExternalName" =>
        {
            write(view, &service, existing.as_ref(), now)
        }
        Some(_) => None,
    };
    Plan { actions: action.into_iter().collect(), wake_at: None }
}

fn is_managed(endpoints: &Endpoints) -> bool {
    endpoints.label(MANAGED_BY) == Some(MANAGER)
}

/// Returns the creation or update that a Service's Endpoints need, if any.
fn write(view: &dyn View, service: &Service, existing: Option<&Endpoints>, now: Timestamp) -> Option<Action> {
    let pods = service_pods::of_service(view, service);
    let (subsets, is_truncated) = subsets(service, &pods, &service_pods::dispensable_nodes(view, &pods, now));

    let mut object = existing.map_or_else(|| json!({ "metadata": { "name": service.name() } }), Endpoints::to_value);
    meta::set(&mut object, "labels", Some(labels(service).into()));
    annotate(&mut object, is_truncated);
    object["subsets"] = if subsets.is_empty() { Value::Null } else { subsets.into() };

    let namespace = service.namespace().to_owned();
    match existing {
        None => Some(Action::Create { kind: ENDPOINTS.clone(), namespace, object }),
        Some(existing) if is_up_to_date(existing, &object) => None,
        Some(_) => Some(Action::Update { kind: ENDPOINTS.clone(), part: "", object }),
    }
}

fn is_up_to_date(existing: &Endpoints, desired: &Value) -> bool {
    let existing = existing.as_value();
    let same_metadata = |field: &str| existing["metadata"].get(field) == desired["metadata"].get(field);
    existing["subsets"] == desired["subsets"] && same_metadata("labels") && same_metadata("annotations")
}

fn labels(service: &Service) -> Map {
    let mut labels: Map = meta::labels(service.as_value()).map(|(key, value)| (key.into(), value.into())).collect();
    labels.insert(MANAGED_BY, MANAGER.into());
    if fields::is_headless(service.as_value()) {
        labels.insert(HEADLESS, "".into());
    } else {
        labels.remove(HEADLESS);
    }
    labels
}

fn annotate(object: &mut Value, is_truncated: bool) {
    let mut annotations: Map = meta::annotations(object).map(|(key, value)| (key.into(), value.into())).collect();
    if is_truncated {
        annotations.insert(OVER_CAPACITY, "truncated".into());
    } else {
        annotations.remove(OVER_CAPACITY);
    }
    meta::set(object, "annotations", (!annotations.is_empty()).then(|| annotations.into()));
}

/// Pods with the text of their address, sorted by address and UID.
type Addresses<'a> = BTreeMap<(IpAddr, &'a str), (&'a Pod, &'a str)>;

/// The ready and unready pods that have the same ports.
#[derive(Default)]
struct Subset<'a> {
    ready: Addresses<'a>,
    unready: Addresses<'a>,
}

/// Returns the subsets, sorted by ports, and whether they were truncated.
fn subsets(service: &Service, pods: &[Pod], avoided_nodes: &BTreeSet<&str>) -> (Vec<Value>, bool) {
    let publishes_all = service_pods::publishes_all(service);
    let family = fields::families(service.as_value()).first().copied().unwrap_or("IPv4");

    let mut subsets: BTreeMap<BTreeSet<String>, Subset<'_>> = BTreeMap::new();
    for pod in pods.iter().filter(|pod| publishes_all || !pod.is_being_deleted()) {
        let Some(address) = service_pods::address(pod, family) else { continue };
        let Ok(ip) = address.parse() else { continue };
        let ports = ports(service, pod);
        if ports.is_empty() && !service.spec().ports().is_empty() {
            continue;
        }

        let is_ready =
            publishes_all || (service_pods::is_ready(pod) && !avoided_nodes.contains(pod.spec().node_name()));
        let subset = subsets.entry(ports).or_default();
        let side = if is_ready { &mut subset.ready } else { &mut subset.unready };
        side.insert((ip, pod.uid()), (pod, address));
    }

    // As upstream, truncation drops unready addresses first.
    let total: usize = subsets.values().map(|subset| subset.ready.len() + subset.unready.len()).sum();
    let ready = truncate(subsets.values_mut().map(|subset| &mut subset.ready).collect(), MAX_ADDRESSES);
    truncate(subsets.values_mut().map(|subset| &mut subset.unready).collect(), MAX_ADDRESSES - ready);
    subsets.retain(|_, subset| !subset.ready.is_empty() || !subset.unready.is_empty());

    (to_values(service, subsets), total > MAX_ADDRESSES)
}

/// Shortens the lists in proportion, so that every port keeps addresses. Returns how many remain.
fn truncate(mut lists: Vec<&mut Addresses<'_>>, limit: usize) -> usize {
    let total: usize = lists.iter().map(|list| list.len()).sum();
    if total <= limit {
        return total;
    }

    // Shares are rounded up, so the last list gets less than its share. That should be the longest.
    lists.sort_by_key(|list| list.len());
    let mut remaining = limit;
    for list in lists {
        let share = (list.len() * limit).div_ceil(total).min(remaining);
        remaining -= share;
        *list = std::mem::take(list).into_iter().take(share).collect();
    }
    limit
}

fn to_values(service: &Service, subsets: BTreeMap<BTreeSet<String>, Subset<'_>>) -> Vec<Value> {
    let endpoints = |list: Addresses<'_>| list.into_values().map(|(pod, ip)| endpoint(service, pod, ip)).collect();

    let mut values = Vec::with_capacity(subsets.len());
    for (ports, Subset { ready, unready }) in subsets {
        let mut subset = Map::new();
        if !ready.is_empty() {
            subset.insert("addresses", endpoints(ready));
        }
        if !unready.is_empty() {
            subset.insert("notReadyAddresses", endpoints(unready));
        }
        if !ports.is_empty() {
            subset.insert("ports", ports.iter().filter_map(|port| serde_json::from_str::<Value>(port).ok()).collect());
        }
        values.push(subset.into());
    }
    values
}

fn endpoint(service: &Service, pod: &Pod, address: &str) -> Value {
    let mut endpoint = json!({ "ip": address, "targetRef": service_pods::reference(pod) });

    let node = pod.spec().node_name();
    if !node.is_empty() {
        endpoint["nodeName"] = node.into();
    }
    if let Some(hostname) = service_pods::hostname(pod, service) {
        endpoint["hostname"] = hostname.into();
    }
    endpoint
}

/// Resolves the Service's ports for this pod, each as a JSON string.
fn ports(service: &Service, pod: &Pod) -> BTreeSet<String> {
    let port = |port: &ServicePort| {
        let mut resolved = json!({ "port": service_pods::target(pod, port)?, "protocol": port.protocol_opt() });
        if !port.name().is_empty() {
            resolved["name"] = port.name().into();
        }
        if !port.app_protocol().is_empty() {
            resolved["appProtocol"] = port.app_protocol().into();
        }
        Some(resolved.to_string())
    };
    service.spec().ports().iter().filter_map(port).collect()
}

#[cfg(test)]
mod tests {
    use api::kinds::read::text;

    use super::*;
    use crate::node::reachability::UNFIT;
    use crate::view::Member;
    use crate::world::World;

    fn pod(ip: &str, ready: &str) -> Value {
        json!({
            "metadata": { "labels": { "app": "a" } }, "spec": { "nodeName": "n" },
            "status": { "podIPs": [{ "ip": ip }], "conditions": [{ "type": "Ready", "status": ready }] },
        })
    }

    fn world() -> World {
        let service = json!({ "spec": { "type": "ClusterIP", "selector": { "app": "a" },
            "ports": [{ "name": "b", "port": 81, "protocol": "TCP" }, { "name": "a", "port": 80, "protocol": "TCP" }] } });
        World::default().with(&SERVICE, "d", "s", service)
    }

    fn key() -> Key {
        Key::new("d", "s")
    }

    fn written(world: &World) -> Value {
        match world.plan(&CONTROLLER, &key()).actions.pop() {
            Some(Action::Create { object, .. } | Action::Update { object, .. }) => object,
            other => panic!("not a write: {other:?}"),
        }
    }

    #[test]
    fn separates_ready_and_unready_sorted_by_address() {
        let mut dying = pod("10.1.0.4", "True");
        dying["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        let world = world()
            .with(&POD, "d", "p", pod("10.1.0.10", "True"))
            .with(&POD, "d", "q", pod("10.1.0.9", "True"))
            .with(&POD, "d", "r", pod("10.1.0.1", "False"))
            .with(&POD, "d", "t", dying);
        let object = written(&world);
        let subset = &object["subsets"][0];
        let ips = |field: &str| subset[field].as_array().map(|all| all.iter().map(|one| text(one, "/ip")).collect());
        assert_eq!(ips("addresses"), Some(vec!["10.1.0.9", "10.1.0.10"]));
        assert_eq!(ips("notReadyAddresses"), Some(vec!["10.1.0.1"]));
        assert_eq!(
            subset["ports"],
            json!([{ "name": "a", "port": 80, "protocol": "TCP" }, { "name": "b", "port": 81, "protocol": "TCP" }])
        );
        let reference = json!({ "kind": "Pod", "name": "q", "namespace": "d", "uid": "u-q" });
        assert_eq!(subset["addresses"][0], json!({ "ip": "10.1.0.9", "nodeName": "n", "targetRef": reference }));
        let world = world.with(&ENDPOINTS, "d", "s", object);
        assert_eq!(world.planned(&CONTROLLER, &key()), [""; 0], "a second run has nothing to do");
    }

    #[test]
    fn pod_on_an_ejected_node_is_unready_unless_it_is_the_last() {
        for (other_is_ready, expected) in [("True", "10.1.0.2"), ("False", "10.1.0.1")] {
            let mut ejected = Member { name: "n".into(), ..Member::default() };
            ejected.ejection.from_pods = true;
            let mut other = pod("10.1.0.2", other_is_ready);
            other["spec"]["nodeName"] = json!("healthy");

            let world =
                world().member(ejected).with(&POD, "d", "p", pod("10.1.0.1", "True")).with(&POD, "d", "q", other);
            let ready = written(&world)["subsets"][0]["addresses"].clone();
            assert_eq!((ready.as_array().map(|all| all.len()), text(&ready, "/0/ip")), (Some(1), expected));

            let tainted = json!({ "spec": { "taints": [{ "key": UNFIT, "effect": "NoSchedule" }] } });
            assert_eq!(world.enqueued(&CONTROLLER, &NODE, "", "n", Some(json!({})), Some(tainted.clone())), [key()]);
            assert_eq!(world.enqueued(&CONTROLLER, &NODE, "", "n", Some(tainted.clone()), Some(tainted)), []);
        }
    }

    #[test]
    fn truncation_drops_unready_addresses_first() {
        // The unready pods sort first by name and by address.
        for (unready, ready, expected) in [(600, 400, [600, 400]), (1000, 5, [995, 5]), (5, 1001, [0, 1000])] {
            let mut world = world();
            for index in 0..unready + ready {
                let ip = format!("10.1.{}.{}", index / 256, index % 256);
                let status = if index < unready { "False" } else { "True" };
                world = world.with(&POD, "d", &format!("p{index:04}"), pod(&ip, status));
            }

            let object = written(&world);
            let count = |field: &str| object["subsets"][0][field].as_array().map_or(0, |all| all.len());
            assert_eq!([count("notReadyAddresses"), count("addresses")], expected);
            assert_eq!(meta::annotation(&object, OVER_CAPACITY).is_some(), unready + ready > MAX_ADDRESSES);
        }
    }

    #[test]
    fn truncation_keeps_addresses_for_every_port() {
        let service = json!({ "spec": { "selector": { "app": "a" }, "ports": [{ "port": 80, "targetPort": "web", "protocol": "TCP" }] } });
        let mut world = World::default().with(&SERVICE, "d", "s", service);
        for index in 0..2004 {
            let mut pod = pod(&format!("10.1.{}.{}", index / 256, index % 256), "True");
            let port = if index < 2000 { 8080 } else { 8081 };
            pod["spec"]["containers"] = json!([{ "ports": [{ "name": "web", "containerPort": port }] }]);
            world = world.with(&POD, "d", &format!("p{index:04}"), pod);
        }

        let object = written(&world);
        let count = |subset: usize| object["subsets"][subset]["addresses"].as_array().map_or(0, |all| all.len());
        assert_eq!([count(0), count(1)], [998, 2]);
    }

    #[test]
    fn deletes_a_users_endpoints_only_with_their_service() {
        let world = World::default().with(&ENDPOINTS, "d", "s", json!({}));
        let keys = world.enqueued(&CONTROLLER, &SERVICE, "d", "s", Some(json!({})), None);
        let planned = |world: &World| keys.iter().flat_map(|key| world.planned(&CONTROLLER, key)).collect::<Vec<_>>();
        assert_eq!(planned(&world), ["delete endpoints d/s "]);

        assert_eq!(world.planned(&CONTROLLER, &Key::new("d", "s/u-former")), [""; 0], "they were created again");
        assert_eq!(planned(&world.with(&SERVICE, "d", "s", json!({}))), [""; 0], "the Service was created again");
    }

    #[test]
    fn removes_subset_with_its_last_pod() {
        let service = json!({ "spec": { "type": "ClusterIP", "selector": { "app": "a" }, "ports": [
            { "name": "one", "port": 80, "targetPort": "first", "protocol": "TCP" },
            { "name": "other", "port": 81, "targetPort": "second", "protocol": "TCP" },
        ] } });
        let pod = |port: &str, ip: &str| {
            let mut pod = pod(ip, "True");
            pod["spec"]["containers"] = json!([{ "ports": [{ "name": port, "containerPort": 100 }] }]);
            pod
        };
        let world = World::default()
            .with(&SERVICE, "d", "s", service)
            .with(&POD, "d", "p", pod("first", "10.1.0.1"))
            .with(&POD, "d", "q", pod("second", "10.1.0.2"));
        let object = written(&world);
        assert_eq!(object["subsets"].as_array().map(Vec::len), Some(2));
        let left = written(&world.with(&ENDPOINTS, "d", "s", object).without(&POD, "d", "p"));
        assert_eq!(left["subsets"].as_array().map(Vec::len), Some(1));
        assert_eq!(left["subsets"][0]["ports"][0]["name"], "other");
    }

    #[test]
    fn deletes_managed_endpoints_with_service() {
        let check = |world: World, expect: &[&str]| assert_eq!(world.planned(&CONTROLLER, &key()), expect);
        check(world(), &["create endpoints d/s"]);
        let ours = json!({ "metadata": { "labels": { MANAGED_BY: MANAGER } } });
        check(World::default().with(&ENDPOINTS, "d", "s", ours), &["delete endpoints d/s "]);
        check(World::default().with(&ENDPOINTS, "d", "s", json!({})), &[]);
        let by_hand = json!({ "spec": { "type": "ClusterIP" } });
        check(World::default().with(&SERVICE, "d", "s", by_hand), &[]);
    }
}
