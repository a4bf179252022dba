//! Mirrors the manually managed Endpoints of a Service without a selector into EndpointSlices.
//! Spec: <https://kubernetes.io/docs/concepts/services-networking/service/#endpointslice-mirroring>.

use api::kinds::endpoint_slice::{ENDPOINT_SLICE, MANAGED_BY, SERVICE_INDEX, SERVICE_NAME};
use api::kinds::endpoints::ENDPOINTS;
use api::kinds::service::{SERVICE, fields};
use api::meta;
use api_json::{Map, Value, json};
use api_views::{EndpointAddress, EndpointPort, EndpointSlice, EndpointSubset, Endpoints};
use jiff::Timestamp;

use crate::resource_ext::ResourceExt;
use crate::service::service_pods;
use crate::{Action, Change, Controller, Key, Kinds, Plan, View, Watch, change};

/// The EndpointSlice mirroring controller.
pub const CONTROLLER: Controller = Controller {
    name: "endpoint-slice-mirroring",
    account: "endpointslicemirroring-controller",
    watches: &[
        Watch { kinds: Kinds::One(&SERVICE), keys: change::itself },
        Watch { kinds: Kinds::One(&ENDPOINTS), keys: change::itself },
        Watch { kinds: Kinds::One(&ENDPOINT_SLICE), keys: of_slice },
    ],
    on_cluster_change: change::ignore_cluster,
    reconcile,
};

/// The value of the managed-by label on these slices.
const MANAGER: &str = "endpointslicemirroring-controller.k8s.io";

/// The label that excludes an Endpoints object from mirroring.
pub(crate) const SKIP: &str = "endpointslice.kubernetes.io/skip-mirror";

/// The annotation of Endpoints that are used for leader election.
const ELECTION: &str = "control-plane.alpha.kubernetes.io/leader";

/// The annotations that describe only the Endpoints object.
const UNMIRRORED: &[&str] =
    &["endpoints.kubernetes.io/last-change-trigger-time", "kubectl.kubernetes.io/last-applied-configuration"];

/// The maximum number of mirrored addresses per subset.
const MAX_ADDRESSES: usize = 1000;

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

fn reconcile(view: &dyn View, key: &Key, _: Timestamp) -> Plan {
    let index = format!("{}/{}", key.namespace, key.name);
    let indexed = view.endpoint_slices().by_index(SERVICE_INDEX, &index);
    let mut slices: Vec<EndpointSlice> =
        indexed.filter(|slice| is_managed(slice) && !slice.is_being_deleted()).collect();
    let desired = match source(view, key) {
        Some(endpoints) => mirror(&endpoints, &key.name),
        None => Vec::new(),
    };

    let mut actions = Vec::new();
    for slice in desired {
        let same = |existing: &EndpointSlice| {
            let desired = EndpointSlice::of(&slice);
            existing.address_type() == desired.address_type() && existing.ports() == desired.ports()
        };
        match slices.iter().position(same).map(|index| slices.remove(index)) {
            Some(existing) => actions.extend(update(&existing, &slice)),
            None => {
                actions.push(Action::Create {
                    kind: ENDPOINT_SLICE.clone(),
                    namespace: key.namespace.clone(),
                    object: slice,
                });
            }
        }
    }

    actions.extend(slices.iter().map(|slice| Action::delete_unchanged(&ENDPOINT_SLICE, slice.as_value())));
    Plan { actions, wake_at: None }
}

/// Returns the Endpoints to mirror, if the Service has no selector and they are not excluded.
fn source(view: &dyn View, key: &Key) -> Option<Endpoints> {
    let endpoints = view.endpoints().get(&key.namespace, &key.name)?;
    let service = view.services().get(&key.namespace, &key.name)?;

    let skipped = endpoints.label(SKIP) == Some("true") || endpoints.annotation(ELECTION).is_some();
    let mirrored = !fields::has_selector(service.as_value()) && !skipped && !endpoints.is_being_deleted();
    mirrored.then_some(endpoints)
}

fn update(existing: &EndpointSlice, desired: &Value) -> Option<Action> {
    let mut object = existing.to_value();
    object["endpoints"] = desired["endpoints"].clone();
    for field in ["labels", "annotations", "ownerReferences"] {
        meta::set(&mut object, field, desired["metadata"].get(field).cloned());
    }
    (object != *existing).then_some(Action::Update { kind: ENDPOINT_SLICE.clone(), part: "", object })
}

/// Builds one slice per subset and IP family.
fn mirror(endpoints: &Endpoints, service: &str) -> Vec<Value> {
    let mut labels: Map = meta::labels(endpoints.as_value()).map(|(key, value)| (key.into(), value.into())).collect();
    labels.insert(SERVICE_NAME, service.into());
    labels.insert(MANAGED_BY, MANAGER.into());

    let mut metadata = json!({
        "generateName": format!("{service}-"),
        "labels": labels,
        "ownerReferences": service_pods::owned_by(endpoints.as_value()),
    });
    for (key, value) in meta::annotations(endpoints.as_value()).filter(|(key, _)| !UNMIRRORED.contains(key)) {
        metadata["annotations"][key] = value.into();
    }

    let mut slices = Vec::new();
    for subset in endpoints.subsets() {
        for family in ["IPv4", "IPv6"] {
            let mirrored = endpoints_of_family(subset, family);
            if mirrored.is_empty() {
                continue;
            }

            slices.push(json!({
                "metadata": metadata,
                "addressType": family,
                "endpoints": mirrored,
                "ports": ports(subset),
            }));
        }
    }
    slices
}

/// Converts a subset's addresses of one IP family. The limit counts both families, and ready addresses first.
fn endpoints_of_family(subset: &EndpointSubset, family: &str) -> Vec<Value> {
    let ready = subset.addresses().iter().map(|address| (address, true));
    let not_ready = subset.not_ready_addresses().iter().map(|address| (address, false));

    ready
        .chain(not_ready)
        .take(MAX_ADDRESSES)
        .filter(|(address, _)| address.ip().contains(':') == (family == "IPv6"))
        .map(|(address, is_ready)| endpoint(address, is_ready))
        .collect()
}

fn endpoint(address: &EndpointAddress, ready: bool) -> Value {
    let mut endpoint = json!({ "addresses": [address.ip_opt()], "conditions": { "ready": ready } });
    for field in ["hostname", "nodeName", "targetRef"] {
        if let Some(value) = address.as_value().get(field).filter(|value| !value.is_null() && **value != "") {
            endpoint[field] = value.clone();
        }
    }
    endpoint
}

/// Returns the ports in their stored form, where each has a name and a protocol.
fn ports(subset: &EndpointSubset) -> Value {
    let port = |port: &EndpointPort| {
        let mut mirrored = json!({ "name": port.name(), "port": port.port(), "protocol": port.protocol_opt() });
        if let Some(protocol) = port.app_protocol_opt() {
            mirrored["appProtocol"] = protocol.into();
        }
        mirrored
    };
    subset.ports().iter().map(port).collect::<Vec<_>>().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::World;

    fn world(labels: Value) -> World {
        let endpoints = json!({ "metadata": { "labels": labels }, "subsets": [{
            "addresses": [{ "ip": "192.168.0.1" }, { "ip": "fd00::1" }], "notReadyAddresses": [{ "ip": "192.168.0.2" }],
            "ports": [{ "port": 80, "protocol": "TCP" }],
        }] });
        World::default().with(&ENDPOINTS, "d", "s", endpoints)
    }

    fn check(world: &World, expect: &[&str]) {
        assert_eq!(world.planned(&CONTROLLER, &Key::new("d", "s")), expect);
    }

    #[test]
    fn mirrors_one_slice_per_ip_family() {
        let service = json!({ "spec": { "type": "ClusterIP" } });
        let mut world = world(json!({})).with(&SERVICE, "d", "s", service);
        let created = world.plan(&CONTROLLER, &Key::new("d", "s")).actions;
        for (index, action) in created.into_iter().enumerate() {
            let Action::Create { object, .. } = action else { panic!("not a create") };
            world = world.with(&ENDPOINT_SLICE, "d", &format!("s-{index}"), object);
        }
        check(&world, &[]);
        let four = world.object(&ENDPOINT_SLICE, "d", "s-0");
        let expect = json!([
            { "addresses": ["192.168.0.1"], "conditions": { "ready": true } },
            { "addresses": ["192.168.0.2"], "conditions": { "ready": false } },
        ]);
        assert_eq!((&four["endpoints"], &four["addressType"]), (&expect, &json!("IPv4")));
        let selecting = json!({ "spec": { "selector": { "a": "b" } } });
        check(
            &world.with(&SERVICE, "d", "s", selecting),
            &["delete endpointslices d/s-0 ", "delete endpointslices d/s-1 "],
        );
    }

    #[test]
    fn restored_slice_gets_the_owner_and_annotations_of_the_endpoints() {
        let restored = json!({
            "metadata": { "labels": { SERVICE_NAME: "s", MANAGED_BY: MANAGER }, "annotations": { "old": "a" } },
            "addressType": "IPv4", "ports": [{ "name": "", "port": 80, "protocol": "TCP" }],
        });
        let mut world =
            world(json!({})).with(&SERVICE, "d", "s", json!({})).with(&ENDPOINT_SLICE, "d", "s-0", restored);
        world.change(&ENDPOINTS, "d", "s", |endpoints| {
            endpoints["metadata"]["annotations"] = json!({ "note": "a", UNMIRRORED[1]: "{}" });
        });

        world.step(&CONTROLLER, &Key::new("d", "s"));
        let metadata = &world.object(&ENDPOINT_SLICE, "d", "s-0")["metadata"];
        assert_eq!(metadata["annotations"], json!({ "note": "a" }));
        assert_eq!(metadata["ownerReferences"][0]["uid"], "u-s");
        check(&world, &[]);
    }

    #[test]
    fn keeps_a_slice_whose_empty_ports_are_not_stored() {
        let endpoints = json!({ "subsets": [{ "addresses": [{ "ip": "192.168.0.1" }] }] });
        let world = World::default().with(&ENDPOINTS, "d", "s", endpoints).with(&SERVICE, "d", "s", json!({}));
        let created = world.plan(&CONTROLLER, &Key::new("d", "s")).actions.pop();
        let Some(Action::Create { mut object, .. }) = created else { panic!("not a create") };

        object.as_object_mut().unwrap().remove("ports");
        check(&world.with(&ENDPOINT_SLICE, "d", "s-0", object), &[]);
    }

    #[test]
    fn skips_excluded_endpoints() {
        check(&world(json!({})), &[]);
        let service = json!({ "spec": { "type": "ClusterIP" } });
        check(&world(json!({ SKIP: "true" })).with(&SERVICE, "d", "s", service), &[]);
    }
}
