//! Writes the status of Gateways of Mesh's classes and of their routes.
//! Spec: <https://gateway-api.sigs.k8s.io/>.
//!
//! The status comes from [`ingress_core::gateway`], which also computes the nodes' configuration. The runner caches that
//! evaluation, exposes it through the [`View`], and enqueues each object whose result changes. The user installs the
//! Gateway API CRDs; without them the controller does nothing.

pub(crate) mod service;

use std::sync::Arc;

use api::catalog::Catalog;
use api::kinds::Kind;
use api::kinds::config_map::CONFIG_MAP;
use api::kinds::custom_resource_definition::CUSTOM_RESOURCE_DEFINITION;
use api::kinds::namespace::NAMESPACE;
use api::kinds::node::NODE;
use api::kinds::secret::SECRET;
use api::kinds::service::SERVICE;
use api::meta;
use api_json::Value;
use api_views::{ConfigMap, Secret, Service};
use ingress_core::Name;
use ingress_core::gateway::{CA_KEY, DesiredStatus, GROUP, GatewayObjects, retain_expressible};
use jiff::Timestamp;

use crate::node::node_addresses;
use crate::{Action, Change, Controller, Key, Kinds, Object, Plan, View, Watch, change};

/// The Gateway API controller.
pub const CONTROLLER: Controller = Controller {
    name: "gateway",
    account: "gateway-api-controller",
    watches: &[
        Watch { kinds: Kinds::Group(GROUP), keys: itself },
        Watch { kinds: Kinds::One(&CUSTOM_RESOURCE_DEFINITION), keys: of_definition },
        Watch { kinds: Kinds::One(&SERVICE), keys: |change, keys| node_addresses::of_service(change, ALL, keys) },
        Watch { kinds: Kinds::One(&NODE), keys: |change, keys| node_addresses::of_node(change, ALL, keys) },
    ],
    on_cluster_change: change::ignore_cluster,
    reconcile,
};

pub(super) const CLASSES: &str = "gatewayclasses";

/// The key for all Gateways and ListenerSets, used when the addresses in their status may have changed.
const ALL: Key = Key { namespace: String::new(), name: String::new() };

/// Returns the key of a Gateway API object.
#[must_use]
pub fn key(plural: &str, name: &Name) -> Key {
    Key::new(name.namespace.as_str(), format!("{plural}/{}", name.name))
}

fn itself(change: &dyn Change, keys: &mut Vec<Key>) {
    keys.push(key(change.kind().plural(), &Name::new(change.namespace(), change.name())));
}

/// Enqueues the classes, whose features depend on the CRDs.
fn of_definition(change: &dyn Change, keys: &mut Vec<Key>) {
    if !change.name().ends_with(GROUP) {
        return;
    }

    let Some(classes) = kind(change.catalog(), CLASSES) else { return };
    for class in change.list_in_namespace(classes) {
        keys.push(key(CLASSES, &Name::new("", meta::name(&class))));
    }
}

/// Returns the CRD of a Gateway API resource.
pub(super) fn definition(view: &dyn View, plural: &str) -> Option<Object> {
    view.get(&CUSTOM_RESOURCE_DEFINITION, "", &format!("{plural}.{GROUP}"))
}

/// Returns what Gateways and routes depend on in another object, besides its existence: a Namespace's labels, a TLS
/// Secret's data, a ConfigMap's CA, a backend's ports, or all of a Gateway's own Service.
#[must_use]
pub fn relevant_state(object: &Value) -> (Vec<(String, String)>, Option<Value>) {
    match meta::kind(object) {
        "Namespace" => (meta::labels(object).map(|(key, value)| (key.to_owned(), value.to_owned())).collect(), None),
        "Secret" if Secret::of(object).type_() == "kubernetes.io/tls" => (Vec::new(), object.get("data").cloned()),
        "Service" if meta::label(object, ingress_core::gateway::service::LABEL).is_some() => {
            (Vec::new(), Some(object.clone()))
        }
        "Service" => {
            (Vec::new(), Some(Service::of(object).spec().ports().iter().map(|port| port.as_value().clone()).collect()))
        }
        "ConfigMap" => (Vec::new(), ConfigMap::of(object).data().get(CA_KEY).cloned()),
        _ => (Vec::new(), None),
    }
}

/// Returns the Gateway API kind with this plural, if its CRD is installed.
pub(super) fn kind<'a>(catalog: &'a Catalog, plural: &str) -> Option<&'a Kind> {
    catalog.group(GROUP)?;
    catalog.stored().find(|kind| kind.group() == GROUP && kind.plural() == plural)
}

/// Updates the status of one object, or of all Gateways for the key `ALL`. A single Gateway's key also syncs its
/// Service.
fn reconcile(view: &dyn View, key: &Key, now: Timestamp) -> Plan {
    let evaluator = view.gateway_evaluator();
    let names: Vec<(&str, Name)> = match key.name.split_once('/') {
        Some((plural, name)) => vec![(plural, Name::new(&key.namespace, name))],
        None => evaluator.listener_owners().into_iter().map(|key| (key.plural, key.name)).collect(),
    };
    let addresses = match names.first() {
        Some(("gateways" | "listenersets", _)) => node_addresses::list(view),
        _ => Vec::new(),
    };

    let mut actions = Vec::new();
    for (plural, name) in names {
        let Some(kind) = kind(view.catalog(), plural) else { continue };
        let Some(object) = view.get(kind, &name.namespace, &name.name) else { continue };
        let Some(mut evaluated) = evaluator.desired_status(plural, object, &addresses) else { continue };

        retain_expressible(&mut evaluated.status, |plural| definition(view, plural));

        // Experimental CRDs before 1.2 give this field another type and would reject the whole status.
        if view.failure().is_some()
            && let Some(status) = evaluated.status.as_object_mut()
        {
            status.remove("supportedFeatures");
        }
        actions.extend(status_update(kind, &evaluated, now));
    }

    actions.extend(sync_service(view, key));
    Plan { actions, wake_at: None }
}

/// Reconciles a Gateway's Service from the stored objects, not the cached evaluation. A stale evaluation or a recreated
/// class would otherwise cost the Gateway its address.
fn sync_service(view: &dyn View, key: &Key) -> Option<Action> {
    let name = key.name.strip_prefix("gateways/")?;

    let objects = GatewayView(view);
    let gateway = objects.get("gateways", &Name::new(&key.namespace, name))?;
    let class = objects.get(CLASSES, &ingress_core::gateway::class_of(&gateway))?;
    service::sync(view, &gateway, &class)
}

fn status_update(kind: &Kind, evaluated: &DesiredStatus, now: Timestamp) -> Option<Action> {
    let mut object = Value::clone(&evaluated.object);
    object["status"] = evaluated.applied(now)?;
    Some(Action::Update { kind: kind.clone(), part: "status", object })
}

/// Adapts a [`View`] to the lookups that Gateway and route evaluation needs.
pub struct GatewayView<'a>(pub &'a dyn View);

impl std::fmt::Debug for GatewayView<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "GatewayView({})", self.0.revision())
    }
}

impl GatewayObjects for GatewayView<'_> {
    fn get(&self, plural: &str, name: &Name) -> Option<Arc<Value>> {
        let core = [&CONFIG_MAP, &NAMESPACE, &SECRET, &SERVICE].into_iter().find(|kind| kind.plural() == plural);
        let kind = core.or_else(|| kind(self.0.catalog(), plural))?;
        self.0.get(kind, &name.namespace, &name.name)
    }

    fn grants(&self, namespace: &str) -> Vec<Arc<Value>> {
        let kind = kind(self.0.catalog(), "referencegrants");
        kind.map(|kind| self.0.list(kind, namespace).collect()).unwrap_or_default()
    }
}
