//! Maintains the headless Services through which Prometheus finds the scheduler, the controllers and DNS, which do not
//! run in pods. See ADR 049.
//!
//! The Services are created while the Prometheus Operator's ServiceMonitor CRD exists, and users can create them
//! without it. Nodes open a component's metrics port only while its Service exists.

use std::net::IpAddr;

use api::kinds::custom_resource_definition::CUSTOM_RESOURCE_DEFINITION;
use api::kinds::endpoints::ENDPOINTS;
use api::kinds::node::NODE;
use api::kinds::service::{SERVICE, fields};
use api::{address, managed, meta};
use api_json::{Value, json};
use api_views::{Node, Service};
use jiff::Timestamp;

use crate::{Action, Change, Controller, Key, Kinds, MANAGER, Plan, View, Watch};

/// The controller for the metrics Services.
pub const CONTROLLER: Controller = Controller {
    name: "metrics-services",
    account: "cluster-services-controller",
    watches: &[
        Watch { kinds: Kinds::One(&SERVICE), keys: of_object },
        Watch { kinds: Kinds::One(&ENDPOINTS), keys: of_object },
        Watch { kinds: Kinds::One(&CUSTOM_RESOURCE_DEFINITION), keys: of_definition },
        Watch { kinds: Kinds::One(&NODE), keys: of_node },
    ],
    on_cluster_change: |_, keys| keys.extend(COMPONENTS.map(Component::key)),
    reconcile,
};

/// The namespace of the Services.
pub const NAMESPACE: &str = "kube-system";

/// The CRD whose presence shows that the cluster is scraped.
const SERVICE_MONITORS: &str = "servicemonitors.monitoring.coreos.com";

/// The label of the objects that this controller may change and delete.
const MANAGED_BY: (&str, &str) = ("app.kubernetes.io/managed-by", "mesh");

/// A component with a metrics port.
#[derive(Debug)]
pub struct Component {
    /// The name of its Service.
    pub service: &'static str,
    /// Its upstream metrics port.
    pub port: u16,
    port_name: &'static str,
    /// Its upstream name. ServiceMonitors select it, and use it as the job name.
    app: &'static str,
    /// Returns the endpoint address of each instance.
    instances: fn(&dyn View) -> Vec<Value>,
}

/// The scheduler.
pub const SCHEDULER: Component = Component {
    service: "kube-scheduler",
    port: 10259,
    port_name: "https-metrics",
    app: "kube-scheduler",
    instances: voters,
};

/// The controllers.
pub const CONTROLLER_MANAGER: Component = Component {
    service: "kube-controller-manager",
    port: 10257,
    port_name: "https-metrics",
    app: "kube-controller-manager",
    instances: voters,
};

/// Cluster DNS. The `kube-dns` Service itself must have no endpoints, because each node serves its address locally.
pub const DNS: Component =
    Component { service: "kube-dns-metrics", port: 9153, port_name: "metrics", app: "kube-dns", instances: nodes };

const COMPONENTS: [&Component; 3] = [&SCHEDULER, &CONTROLLER_MANAGER, &DNS];

/// Returns whether a Service with a component's name stands for that component. One with a selector stands for pods.
#[must_use]
pub fn is_for_component(service: &Value) -> bool {
    !fields::has_selector(service) && !meta::is_being_deleted(service)
}

fn of_object(change: &dyn Change, keys: &mut Vec<Key>) {
    let named = COMPONENTS
        .into_iter()
        .filter(|component| (change.namespace(), change.name()) == (NAMESPACE, component.service));
    keys.extend(named.map(Component::key));
}

fn of_definition(change: &dyn Change, keys: &mut Vec<Key>) {
    if change.name() == SERVICE_MONITORS {
        keys.extend(COMPONENTS.map(Component::key));
    }
}

fn of_node(change: &dyn Change, keys: &mut Vec<Key>) {
    let before = change.before_as::<Node>().and_then(|node| node_address(&node));
    let after = change.after_as::<Node>().and_then(|node| node_address(&node));
    if before != after {
        keys.push(DNS.key());
    }
}

fn reconcile(view: &dyn View, key: &Key, _: Timestamp) -> Plan {
    let Some(component) = COMPONENTS.into_iter().find(|component| component.key() == *key) else {
        return Plan::default();
    };
    let is_scraped = view.custom_resource_definitions().get("", SERVICE_MONITORS).is_some();
    let service = view.services().get(NAMESPACE, component.service);

    let action = match service.as_ref() {
        None if is_scraped => {
            Some(Action::Create { kind: SERVICE.clone(), namespace: NAMESPACE.into(), object: component.service() })
        }
        // The endpoints controller takes over the Endpoints, and copies the Service's labels to them.
        Some(service) if fields::has_selector(service.as_value()) => None,
        Some(service) if !is_scraped && is_managed(service.as_value()) && !is_changed_by_user(service) => {
            Some(Action::delete_unchanged(&SERVICE, service.as_value()))
        }
        service => component.sync_endpoints(view, service.filter(|service| is_for_component(service.as_value()))),
    };
    Plan { actions: action.into_iter().collect(), wake_at: None }
}

impl Component {
    fn key(&self) -> Key {
        Key::new(NAMESPACE, self.service)
    }

    fn metadata(&self) -> Value {
        let labels = json!({ "app.kubernetes.io/name": self.app, "k8s-app": self.app, MANAGED_BY.0: MANAGED_BY.1 });
        json!({ "name": self.service, "labels": labels })
    }

    fn ports(&self) -> Value {
        json!([{ "name": self.port_name, "port": self.port, "protocol": "TCP" }])
    }

    fn service(&self) -> Value {
        json!({ "metadata": self.metadata(), "spec": { "clusterIP": "None", "ports": self.ports() } })
    }

    /// Writes Endpoints, which older Prometheus setups read. They are mirrored to EndpointSlices for newer ones.
    fn sync_endpoints(&self, view: &dyn View, service: Option<&Service>) -> Option<Action> {
        let existing = view.endpoints().get(NAMESPACE, self.service);
        if existing.as_ref().is_some_and(|existing| !is_managed(existing.as_value())) {
            return None;
        }

        let addresses = if service.is_some() { (self.instances)(view) } else { Vec::new() };
        if addresses.is_empty() {
            return existing.map(|existing| Action::delete_unchanged(&ENDPOINTS, existing.as_value()));
        }

        let subsets = json!([{ "addresses": addresses, "ports": self.ports() }]);
        let Some(existing) = existing else {
            let object = json!({ "metadata": self.metadata(), "subsets": subsets });
            return Some(Action::Create { kind: ENDPOINTS.clone(), namespace: NAMESPACE.into(), object });
        };

        let mut object = existing.to_value();
        object["subsets"] = subsets;
        (object != existing).then_some(Action::Update { kind: ENDPOINTS.clone(), part: "", object })
    }
}

fn is_managed(object: &Value) -> bool {
    meta::label(object, MANAGED_BY.0) == Some(MANAGED_BY.1)
}

/// A manifest that is merged into this controller's Service leaves the label in place.
fn is_changed_by_user(service: &Service) -> bool {
    managed::decode(service.as_value()).into_iter().flatten().any(|entry| entry.manager != MANAGER)
}

/// Returns the endpoint address of each voter.
///
/// Includes unreachable voters, so that their targets are reported as down.
fn voters(view: &dyn View) -> Vec<Value> {
    let cluster = view.cluster();
    let voters = cluster.members.iter().filter(|member| cluster.voters.contains(&member.id));
    let addresses = voters.filter_map(|voter| first_routable(voter.api_addresses.iter().map(|address| address.ip())));
    addresses.map(|ip| json!({ "ip": ip })).collect()
}

/// Returns the endpoint address of each member's Node.
///
/// Omits Nodes that are not members, such as virtual kubelets, because they run no DNS server.
fn nodes(view: &dyn View) -> Vec<Value> {
    let endpoint = |name: &str| {
        let ip = node_address(&view.nodes().get("", name)?)?;
        Some(json!({ "ip": ip, "nodeName": name, "targetRef": { "kind": "Node", "name": name } }))
    };
    view.cluster().members.iter().filter_map(|member| endpoint(&member.name)).collect()
}

fn node_address(node: &Node) -> Option<IpAddr> {
    let internal = node.status().addresses().iter().filter(|entry| entry.type_() == "InternalIP");
    first_routable(internal.filter_map(|entry| entry.address().parse().ok()))
}

/// Selects one address, so that a dual-stack node is scraped once.
fn first_routable(mut addresses: impl Iterator<Item = IpAddr>) -> Option<IpAddr> {
    addresses.find(|ip| address::special(*ip).is_none())
}

#[cfg(test)]
mod tests {
    use api::kinds::read::{items, text};

    use super::*;
    use crate::view::Member;
    use crate::world::World;

    /// Voters a and b, of which b runs no pods, and the worker c.
    fn world() -> World {
        let mut world = World::default().voters(&["a", "b"]);
        for (name, ip) in [("a", "10.0.0.1"), ("b", "10.0.0.2"), ("c", "10.0.0.3")] {
            let api_addresses = vec![format!("{ip}:6443").parse().unwrap(), "[fd00::1]:6443".parse().unwrap()];
            world = world.member(Member { id: name.into(), name: name.into(), api_addresses, ..Member::default() });
            let node = json!({ "status": { "addresses": [{ "type": "InternalIP", "address": ip }] } });
            world = world.with(&NODE, "", name, node);
        }
        world.without(&NODE, "", "b")
    }

    fn scraped() -> World {
        world().with(&CUSTOM_RESOURCE_DEFINITION, "", SERVICE_MONITORS, json!({}))
    }

    /// Applies the next planned create.
    fn create(world: World, component: &Component) -> World {
        match &world.plan(&CONTROLLER, &component.key()).actions[..] {
            [Action::Create { kind, object, .. }] => world.with(kind, NAMESPACE, component.service, object.clone()),
            other => panic!("not one create: {other:?}"),
        }
    }

    fn planned(world: &World) -> Vec<String> {
        world.planned(&CONTROLLER, &SCHEDULER.key())
    }

    #[test]
    fn publishes_each_instance_once() {
        for (component, expect) in [(&SCHEDULER, ["10.0.0.1", "10.0.0.2"]), (&DNS, ["10.0.0.1", "10.0.0.3"])] {
            let world = create(create(scraped(), component), component);
            let endpoints = world.object(&ENDPOINTS, NAMESPACE, component.service);
            let addresses = items(&endpoints["subsets"][0], "/addresses").iter().map(|one| text(one, "/ip"));
            assert_eq!(addresses.collect::<Vec<_>>(), expect);
            assert_eq!(world.planned(&CONTROLLER, &component.key()), [""; 0]);
        }
    }

    #[test]
    fn follows_voters_and_definition() {
        assert_eq!(planned(&world()), [""; 0]);
        let world = create(create(scraped(), &SCHEDULER), &SCHEDULER).voters(&["a", "c"]);
        assert_eq!(planned(&world), ["update endpoints kube-system/kube-scheduler"]);
        let world = world.without(&CUSTOM_RESOURCE_DEFINITION, "", SERVICE_MONITORS);
        assert!(planned(&world)[0].starts_with("delete services kube-system/kube-scheduler"));
        let world = world.without(&SERVICE, NAMESPACE, SCHEDULER.service);
        assert!(planned(&world)[0].starts_with("delete endpoints kube-system/kube-scheduler"));
    }

    #[test]
    fn preserves_user_objects() {
        let with_service = |spec| world().with(&SERVICE, NAMESPACE, SCHEDULER.service, json!({ "spec": spec }));
        assert_eq!(planned(&with_service(json!({ "selector": { "component": "kube-scheduler" } }))), [""; 0]);
        let world = with_service(json!({}));
        assert_eq!(planned(&world), ["create endpoints kube-system/kube-scheduler"]);
        assert_eq!(planned(&world.with(&ENDPOINTS, NAMESPACE, SCHEDULER.service, json!({}))), [""; 0]);
    }

    #[test]
    fn leaves_a_service_that_a_user_has_taken_over() {
        let unscraped = || {
            let world = create(create(scraped(), &SCHEDULER), &SCHEDULER);
            world.without(&CUSTOM_RESOURCE_DEFINITION, "", SERVICE_MONITORS)
        };

        let mut world = unscraped();
        world.change(&SERVICE, NAMESPACE, SCHEDULER.service, |service| {
            service["spec"]["selector"] = json!({ "component": "kube-scheduler" });
        });
        assert_eq!(planned(&world), [""; 0]);

        let mut world = unscraped();
        world.change(&SERVICE, NAMESPACE, SCHEDULER.service, |service| {
            service["metadata"]["managedFields"] = json!([{
                "manager": "flux", "operation": "Apply", "apiVersion": "v1", "fieldsType": "FieldsV1",
                "fieldsV1": { "f:spec": { "f:clusterIP": {} } },
            }]);
        });
        assert_eq!(planned(&world), [""; 0]);
    }
}
