//! Repairs the IPAddress objects of Services: recreates deleted ones, and deletes those whose Service does not have the
//! address, as after a restore. Spec: <https://kubernetes.io/docs/reference/networking/virtual-ips/#ip-address-objects>.
//!
//! Unlike upstream, no grace period is needed, because a Service and its IPAddresses are written in one transaction.

use api::kinds::ip_address::IP_ADDRESS;
use api::kinds::read::text;
use api::kinds::service::{SERVICE, families, fields};
use api::meta;
use api_json::{Value, json};
use jiff::Timestamp;

use crate::{Action, Change, Controller, Key, Kinds, Plan, View, Watch, change};

/// The IPAddress repair controller. A key with a namespace is a Service, and any other is an IPAddress.
pub const CONTROLLER: Controller = Controller {
    name: "ip-address-repair",
    account: "ip-address-repair-controller",
    watches: &[
        Watch { kinds: Kinds::One(&SERVICE), keys: change::itself },
        Watch { kinds: Kinds::One(&IP_ADDRESS), keys: of_address },
    ],
    on_cluster_change: change::ignore_cluster,
    reconcile,
};

/// The label of IPAddresses that are allocated to Services.
pub(super) const OF_SERVICES: (&str, &str) = ("ipaddress.kubernetes.io/managed-by", "ipallocator.k8s.io");

fn of_address(change: &dyn Change, keys: &mut Vec<Key>) {
    if change.removed() {
        keys.extend(change.before().and_then(|address| service_of(&address)));
    } else {
        change::itself(change, keys);
    }
}

/// Returns the Service that an IPAddress names as its parent.
fn service_of(address: &Value) -> Option<Key> {
    let parent = |field: &str| text(&address["spec"]["parentRef"], field);
    let is_service = parent("/group").is_empty() && parent("/resource") == SERVICE.plural();
    (is_service && !parent("/namespace").is_empty()).then(|| Key::new(parent("/namespace"), parent("/name")))
}

fn reconcile(view: &dyn View, key: &Key, _: Timestamp) -> Plan {
    let actions = if key.namespace.is_empty() {
        delete_if_unused(view, &key.name).into_iter().collect()
    } else {
        create_missing(view, key)
    };
    Plan { actions, wake_at: None }
}

fn delete_if_unused(view: &dyn View, ip: &str) -> Option<Action> {
    let address = view.get(&IP_ADDRESS, "", ip)?;
    if meta::label(&address, OF_SERVICES.0) != Some(OF_SERVICES.1) || meta::is_being_deleted(&address) {
        return None;
    }

    let service = service_of(&address).and_then(|key| view.get(&SERVICE, &key.namespace, &key.name));
    let is_used = service.is_some_and(|service| fields::cluster_ips(&service).contains(&ip));
    (!is_used).then(|| Action::delete_unchanged(&IP_ADDRESS, &address))
}

fn create_missing(view: &dyn View, key: &Key) -> Vec<Action> {
    let Some(service) = view.get(&SERVICE, &key.namespace, &key.name) else { return Vec::new() };

    let create = |ip: &str| {
        let labels =
            json!({ "ipaddress.kubernetes.io/ip-family": families::family_of(ip), OF_SERVICES.0: OF_SERVICES.1 });
        let parent = json!({ "resource": SERVICE.plural(), "namespace": key.namespace, "name": key.name });
        let object = json!({ "metadata": { "name": ip, "labels": labels }, "spec": { "parentRef": parent } });
        Action::Create { kind: IP_ADDRESS.clone(), namespace: String::new(), object }
    };
    let is_missing = |ip: &&str| *ip != fields::HEADLESS && view.get(&IP_ADDRESS, "", ip).is_none();
    fields::cluster_ips(&service).into_iter().filter(is_missing).map(create).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::World;

    fn world(ips: &[&str]) -> World {
        World::default().with(&SERVICE, "d", "s", json!({ "spec": { "clusterIPs": ips } }))
    }

    #[test]
    fn recreates_the_deleted_addresses_of_a_service() {
        let key = Key::new("d", "s");
        assert_eq!(world(&["None"]).planned(&CONTROLLER, &key), [""; 0]);

        let mut world = world(&["10.43.0.5", "fd43::5"]);
        assert_eq!(world.step(&CONTROLLER, &key), ["create ipaddresses 10.43.0.5", "create ipaddresses fd43::5"]);
        assert_eq!(world.planned(&CONTROLLER, &key), [""; 0]);
        assert_eq!(world.planned(&CONTROLLER, &Key::new("", "fd43::5")), [""; 0]);

        let address = Value::clone(&world.object(&IP_ADDRESS, "", "fd43::5"));
        assert_eq!(World::keys(&CONTROLLER, &IP_ADDRESS, "", "fd43::5", Some(address), None), [key]);
    }

    #[test]
    fn deletes_only_service_addresses_that_their_parent_does_not_have() {
        for (manager, resource, name, ip, is_deleted) in [
            (OF_SERVICES.1, "services", "s", "10.43.0.5", false),
            (OF_SERVICES.1, "services", "s", "10.43.0.6", true),
            (OF_SERVICES.1, "services", "gone", "10.43.0.6", true),
            (OF_SERVICES.1, "widgets", "s", "10.43.0.5", true),
            ("example.com", "services", "gone", "10.43.0.6", false),
        ] {
            let address = json!({
                "metadata": { "labels": { OF_SERVICES.0: manager } },
                "spec": { "parentRef": { "resource": resource, "namespace": "d", "name": name } },
            });
            let world = world(&["10.43.0.5"]).with(&IP_ADDRESS, "", ip, address);

            let expected = Vec::from_iter(is_deleted.then(|| format!("delete ipaddresses {ip} ")));
            assert_eq!(world.planned(&CONTROLLER, &Key::new("", ip)), expected, "{manager} {resource} {name}");
        }
    }
}
