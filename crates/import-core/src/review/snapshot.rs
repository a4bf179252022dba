//! A cluster as the controllers would see it once the objects are stored and every workload has a ready pod.

use std::collections::BTreeMap;

use api::catalog::Catalog;
use api::kinds::Kind;
use api::kinds::endpoint_slice::SERVICE_NAME;
use api::{key, meta};
use api_json::{Value, json};
use api_views::{PodTemplateSpec, Service, ServicePort};
use controllers::{Cluster, Object, View};
use ingress_core::gateway::{self, GatewayEvaluator};
use ingress_core::ingress::MIDDLEWARE_GROUPS;

use crate::inventory::Inventory;
use crate::object::{group, merge, selects, template};

/// The address of every predicted pod, in the default pod range.
const POD_ADDRESS: &str = "10.42.0.10";

/// The custom groups that routing depends on, besides Traefik's.
const ROUTING_GROUPS: [&str; 3] = [gateway::GROUP, network_policy::cluster::GROUP, "cert-manager.io"];

pub(super) struct Snapshot {
    /// By storage key.
    objects: BTreeMap<String, Object>,
    catalog: Catalog,
    cluster: Cluster,
    pub(super) evaluator: GatewayEvaluator,
}

/// Returns an object with its defaults, or `None` if the API server could not decode it.
pub(super) fn stored(kind: &Kind, object: &Value) -> Option<Value> {
    let mut object = object.clone();
    kind.conform(&mut object).ok()?;
    kind.default(&mut object);
    Some(object)
}

impl Snapshot {
    pub(super) fn new(inventory: &Inventory<'_>) -> Self {
        let groups = ROUTING_GROUPS.into_iter().chain(MIDDLEWARE_GROUPS);
        let definitions = groups.flat_map(|group| inventory.definitions_in(group));
        let mut snapshot = Self {
            objects: BTreeMap::new(),
            catalog: Catalog::with(definitions.flat_map(established_kinds)),
            cluster: Cluster::default(),
            evaluator: GatewayEvaluator::default(),
        };

        // Definitions are large, and the catalog already has them.
        for (id, object) in inventory.iter().filter(|(id, _)| id.kind != "CustomResourceDefinition") {
            snapshot.insert(object);

            if !id.namespace.is_empty() && inventory.named("Namespace", "", &id.namespace).is_none() {
                snapshot
                    .insert(&json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": id.namespace } }));
            }
        }

        for service in inventory.list("Service") {
            let selected = inventory.workloads.iter().copied().filter(|workload| selects(service, workload));
            for (index, template) in selected.filter_map(template).enumerate() {
                snapshot.insert_endpoint(Service::of(service), index, template);
            }
        }
        snapshot
    }

    /// Stores an object, unless its kind is unknown or it is malformed.
    pub(super) fn insert(&mut self, object: &Value) {
        let version = meta::api_version(object).rsplit('/').next().unwrap_or_default();
        let Some(kind) = self.catalog.by_kind(group(object), version, meta::kind(object)) else { return };

        let key = key::object(kind.group(), kind.plural(), meta::namespace(object), meta::name(object));
        self.objects.extend(stored(kind, object).map(|object| (key, Object::new(object))));
    }

    /// Adds a ready pod with this template, and an EndpointSlice that makes it an endpoint of the Service.
    fn insert_endpoint(&mut self, service: &Service, index: usize, template: &PodTemplateSpec) {
        let namespace = service.metadata().namespace();
        // No real object has a colon in this name.
        let name = format!("{}:{index}", service.metadata().name());

        self.insert(&json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": { "namespace": namespace, "name": name, "labels": template.as_value()["metadata"]["labels"] },
            "spec": template.spec().as_value(),
            "status": { "podIPs": [{ "ip": POD_ADDRESS }] },
        }));

        let port = |port: &ServicePort| Some(json!({ "name": port.name(), "port": target_port(port, template)? }));
        let ports: Vec<Value> = service.spec().ports().iter().filter_map(port).collect();
        self.insert(&json!({
            "apiVersion": "discovery.k8s.io/v1",
            "kind": "EndpointSlice",
            "metadata": { "namespace": namespace, "name": name, "labels": { SERVICE_NAME: service.metadata().name() } },
            "ports": ports,
            "endpoints": [{ "targetRef": { "name": name } }],
        }));
    }

    /// Implements [`ingress_core::ingress::Lookup`].
    pub(super) fn lookup(&self, key: &str) -> Option<Value> {
        if key.ends_with('/') {
            return Some(self.with_prefix(key.to_owned()).map(|object| Value::clone(&object)).collect());
        }
        self.objects.get(key).map(|object| Value::clone(object))
    }

    fn with_prefix(&self, prefix: String) -> impl Iterator<Item = Object> {
        let matching = self.objects.range(prefix.clone()..).take_while(move |(key, _)| key.starts_with(&prefix));
        matching.map(|(_, object)| object.clone())
    }
}

/// Returns the kinds that a CustomResourceDefinition serves once it is established.
fn established_kinds(definition: &Value) -> Vec<Kind> {
    let status = json!({
        "acceptedNames": definition["spec"]["names"],
        "conditions": [{ "type": "Established", "status": "True" }],
    });

    let mut definition = definition.clone();
    merge(&mut definition, json!({ "status": status }));
    api::custom::kinds(&definition)
}

fn target_port(port: &ServicePort, template: &PodTemplateSpec) -> Option<i64> {
    let target = &port.as_value()["targetPort"];
    let Some(name) = target.as_str() else { return target.as_i64().or(Some(port.port())) };

    let containers = template.spec().containers().iter().chain(template.spec().init_containers());
    let named = containers.flat_map(|container| container.ports()).find(|port| port.name() == name)?;
    Some(named.container_port())
}

impl View for Snapshot {
    fn revision(&self) -> u64 {
        0
    }

    fn get(&self, kind: &Kind, namespace: &str, name: &str) -> Option<Object> {
        self.objects.get(&key::object(kind.group(), kind.plural(), namespace, name)).cloned()
    }

    fn list<'a>(&'a self, kind: &'a Kind, namespace: &'a str) -> Box<dyn Iterator<Item = Object> + 'a> {
        Box::new(self.with_prefix(match namespace {
            "" => key::resource(kind.group(), kind.plural()),
            _ => key::namespace(kind.group(), kind.plural(), namespace),
        }))
    }

    /// Predicted objects have no UIDs yet.
    fn by_owner<'a>(&'a self, _: &'a str) -> Box<dyn Iterator<Item = Object> + 'a> {
        Box::new(std::iter::empty())
    }

    fn by_index<'a>(&'a self, kind: &'a Kind, index: &'a str, value: &'a str) -> Box<dyn Iterator<Item = Object> + 'a> {
        let index = kind.indexes().iter().find(|known| known.name == index);
        let matches =
            move |object: &Object| index.is_some_and(|index| (index.values)(object).iter().any(|own| own == value));
        Box::new(self.list(kind, "").filter(matches))
    }

    fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    fn gateway_evaluator(&self) -> GatewayEvaluator {
        self.evaluator.clone()
    }
}
