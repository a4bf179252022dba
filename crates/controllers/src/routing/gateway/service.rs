//! Maintains the Service that gives a Gateway its own addresses, as specified by [`ingress_core::gateway::service`].
//!
//! Fields that others add, such as source ranges, labels and annotations, are preserved. The Gateway owns the Service,
//! so both are deleted together.

use api::kinds::read::items;
use api::kinds::service::SERVICE;
use api::meta;
use api_json::{Value, json};
use api_views::Service;
use ingress_core::Name;
use ingress_core::gateway::service::{desired, name};
use ingress_core::gateway::{GatewayObjects, class_of, parent_of, shares_node_addresses};

use super::{CLASSES, GatewayView, kind};
use crate::load_balancer::CLASS;
use crate::resource_ext::ResourceExt;
use crate::workload::is_controlled_by;
use crate::{Action, Patch, Preconditions, Target, View};

/// Annotation with the last applied labels and annotations as JSON. Used to remove those that the Gateway no longer
/// has.
const APPLIED: &str = "mesh.dev/last-applied";

/// Returns the write that the Gateway's Service needs, if any.
pub(super) fn sync(view: &dyn View, gateway: &Value, class: &Value) -> Option<Action> {
    let parent = Some(Name::new(meta::namespace(gateway), meta::name(gateway)));
    let all_sets = kind(view.catalog(), "listenersets").into_iter().flat_map(|kind| view.list(kind, ""));
    let sets = all_sets.filter(|set| parent_of(set) == parent).collect();

    sync_owned(view, gateway, name(gateway), desired(&GatewayView(view), gateway, class, sets))
}

/// Returns whether a Service holds the TCP and UDP ports of a Gateway on the nodes' addresses. A label or an owner
/// reference proves nothing, so the Service must have the name that the Gateway gives it.
pub(crate) fn is_of_shared_gateway(view: &dyn View, service: &Service) -> bool {
    let objects = GatewayView(view);
    let mut owners = service.metadata().owner_references().iter().filter(|owner| owner.kind() == "Gateway");

    owners.any(|owner| {
        let Some(gateway) = objects.get("gateways", &Name::new(service.namespace(), owner.name())) else {
            return false;
        };
        let class = objects.get(CLASSES, &class_of(&gateway));
        name(&gateway).name == service.name() && class.is_some_and(|class| shares_node_addresses(&class))
    })
}

/// Returns the write that makes the Service of a Gateway or an IngressClass as desired. `None` means no Service.
pub(crate) fn sync_owned(view: &dyn View, owner: &Value, name: Name, desired: Option<Value>) -> Option<Action> {
    let existing = view.get(&SERVICE, &name.namespace, &name.name);
    if meta::is_being_deleted(owner) || existing.as_deref().is_some_and(meta::is_being_deleted) {
        return None;
    }

    let Some(existing) = existing else {
        let object = completed(desired?);
        return Some(Action::Create { kind: SERVICE.clone(), namespace: name.namespace, object });
    };

    let target = Target::of(&SERVICE, &existing);
    let only = Preconditions::unchanged(&existing);
    let Some(desired_service) = desired.map(completed) else {
        let is_owned = is_controlled_by(&existing, owner);
        return is_owned.then_some(Action::Delete { target, only, propagation: None });
    };

    if has_fields(&existing, &desired_service) {
        return None;
    }
    Some(Action::Patch { target, part: "", patch: Patch::Merge(patch(&existing, desired_service)), only })
}

/// Sets Mesh's load balancer class and the last-applied annotation. No other load balancer would work, because the
/// Service has no endpoints.
fn completed(mut service: Value) -> Value {
    service["spec"]["loadBalancerClass"] = CLASS.into();
    let metadata = &mut service["metadata"];
    let applied = json!({ "labels": metadata["labels"], "annotations": metadata["annotations"] });
    metadata["annotations"][APPLIED] = applied.to_string().into();
    service
}

/// Returns whether the existing value contains all desired fields. Extra fields are ignored.
fn has_fields(existing: &Value, desired: &Value) -> bool {
    match desired {
        Value::Object(fields) => fields.iter().all(|(name, desired)| has_fields(&existing[name], desired)),
        Value::Array(elements) => {
            let existing = items(existing, "");
            existing.len() == elements.len()
                && existing.iter().zip(elements).all(|(existing, desired)| has_fields(existing, desired))
        }
        _ => existing == desired,
    }
}

/// Returns the merge patch that applies `desired`, and removes the labels and annotations that are no longer in it.
fn patch(existing: &Value, mut desired: Value) -> Value {
    let applied = meta::annotation(existing, APPLIED).and_then(|text| serde_json::from_str(text).ok());
    let applied: Value = applied.unwrap_or_default();

    // In a merge patch, null removes the keys that are no longer desired.
    for field in ["labels", "annotations"] {
        let Some(entries) = desired["metadata"][field].as_object_mut() else { continue };
        for (name, _) in applied[field].as_object().into_iter().flatten() {
            entries.entry(name.as_str()).or_insert(Value::Null);
        }
    }
    desired
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::World;

    fn class(addresses: &str) -> Value {
        json!({
            "metadata": { "annotations": { "mesh.dev/addresses": addresses } },
            "spec": { "controllerName": ingress_core::gateway::CONTROLLER },
        })
    }

    fn gateway(port: u16, labels: Value) -> Value {
        let listeners = json!([{ "port": port, "protocol": "HTTP" }, { "port": 53, "protocol": "SCTP" }]);
        json!({
            "metadata": { "namespace": "d", "name": "a", "uid": "u" },
            "spec": { "listeners": listeners, "infrastructure": { "labels": labels }, "addresses": [{ "value": "192.0.2.1" }] },
        })
    }

    #[test]
    fn service_follows_gateway() {
        let first = gateway(80, json!({ "team": "a" }));
        let own = class("dedicated");
        assert!(sync(&World::default(), &first, &class("")).is_none());
        let Some(Action::Create { mut object, .. }) = sync(&World::default(), &first, &own) else {
            panic!("expected a create")
        };
        assert_eq!(meta::annotation(&object, "metallb.io/loadBalancerIPs"), Some("192.0.2.1"));
        assert_eq!(meta::label(&object, "team"), Some("a"));
        object["spec"]["ports"][0]["targetPort"] = 80.into();
        object["metadata"]["labels"]["other"] = "b".into();
        let world = World::default().with(&SERVICE, "d", "gateway-a-u", object);
        assert!(sync(&world, &first, &own).is_none(), "fields added by others cause no update");
        let changed = sync(&world, &gateway(81, json!({})), &own);
        let Some(Action::Patch { patch: Patch::Merge(patch), .. }) = changed else { panic!("expected a patch") };
        assert_eq!(patch["spec"]["ports"], json!([{ "name": "tcp-81", "port": 81, "protocol": "TCP" }]));
        let labels = &patch["metadata"]["labels"];
        assert_eq!((labels.get("team"), labels.get("other")), (Some(&Value::Null), None));
        assert!(matches!(sync(&world, &first, &class("")), Some(Action::Delete { .. })));
    }
}
