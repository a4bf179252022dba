//! Writes the status of Gateways of Mesh's classes and of their routes.
//! Spec: <https://gateway-api.sigs.k8s.io/>.
//!
//! The status comes from [`routing::gateway`], which also computes the nodes' configuration. The runner caches that
//! evaluation, exposes it through the [`View`], and enqueues each object whose result changes. The user installs the
//! Gateway API CRDs; without them the controller does nothing.

mod service;

use std::sync::Arc;

use api::{
    catalog::Catalog,
    kinds::{Kind, namespace::NAMESPACE, node::NODE, read::text, secret::SECRET, service::SERVICE},
    meta,
};
use jiff::Timestamp;
use routing::Name;
use routing::gateway::{GROUP, Said, World};
use serde_json::Value;

use crate::{Action, Change, Controller, Key, Kinds, Plan, View, Watch, change, entrances};

/// The Gateway API controller.
pub const CONTROLLER: Controller = Controller {
    name: "gateway",
    account: "gateway-controller",
    watches: &[
        Watch { kinds: Kinds::Group(GROUP), keys: itself },
        Watch { kinds: Kinds::One(&SERVICE), keys: |change, keys| entrances::of_service(change, ALL, keys) },
        Watch { kinds: Kinds::One(&NODE), keys: |change, keys| entrances::of_node(change, ALL, keys) },
    ],
    facts: change::no_facts,
    reconcile,
};

/// The key for all Gateways, used when the addresses in their status may have changed.
const ALL: Key = Key { namespace: String::new(), name: String::new() };

/// Returns the key of a Gateway API object.
#[must_use]
pub fn key(plural: &str, name: &Name) -> Key {
    Key::new(name.namespace.as_str(), format!("{plural}/{}", name.name))
}

fn itself(change: &dyn Change, keys: &mut Vec<Key>) {
    keys.push(key(change.kind().plural, &Name::new(change.namespace(), change.name())));
}

/// Returns what Gateways and routes depend on in another object, besides its existence: a Namespace's labels, a TLS
/// Secret's data, or all of a Gateway's own Service.
#[must_use]
pub fn looked_at(object: &Value) -> (Vec<(String, String)>, Option<Value>) {
    match meta::kind(object) {
        "Namespace" => (meta::labels(object).map(|(key, value)| (key.to_owned(), value.to_owned())).collect(), None),
        "Secret" if text(object, "/type") == "kubernetes.io/tls" => (Vec::new(), object.get("data").cloned()),
        "Service" if meta::label(object, routing::gateway::service::LABEL).is_some() => {
            (Vec::new(), Some(object.clone()))
        }
        _ => (Vec::new(), None),
    }
}

/// Returns the Gateway API kind with this plural, if its CRD is installed.
fn kind(catalog: &Catalog, plural: &str) -> Option<&'static Kind> {
    catalog.group(GROUP)?;
    catalog.stored().find(|kind| kind.group == GROUP && kind.plural == plural)
}

fn reconcile(view: &dyn View, key: &Key, now: Timestamp) -> Plan {
    let judge = view.judge();
    let names: Vec<(&str, Name)> = match key.name.split_once('/') {
        Some((plural, name)) => vec![(plural, Name::new(&key.namespace, name))],
        None => judge.gateways().map(|name| ("gateways", name.clone())).collect(),
    };
    let reached = match names.first() {
        Some(("gateways", _)) => entrances::entrances(view),
        _ => Vec::new(),
    };
    let write = names.into_iter().filter_map(|(plural, name)| {
        let kind = kind(view.catalog(), plural)?;
        let mut said = judge.said(plural, view.get(kind, &name.namespace, &name.name)?, &reached)?;
        // Experimental CRDs before 1.2 give this field another type and would reject the whole status.
        if let Some(status) = said.status.as_object_mut().filter(|_| view.failure().is_some()) {
            status.remove("supportedFeatures");
        }
        written(kind, &said, now)
    });
    Plan { actions: write.chain(keep_service(view, key)).collect(), wake_at: None }
}

/// Reconciles a Gateway's Service from the stored objects, not the cached evaluation. A stale evaluation or a recreated
/// class would otherwise cost the Gateway its address.
fn keep_service(view: &dyn View, key: &Key) -> Option<Action> {
    let (name, seen) = (key.name.strip_prefix("gateways/")?, Seen(view));
    let gateway = seen.get("gateways", &Name::new(&key.namespace, name))?;
    let class = seen.get("gatewayclasses", &routing::gateway::class_of(&gateway))?;
    service::keep(view, &gateway, &class)
}

fn written(kind: &'static Kind, said: &Said, now: Timestamp) -> Option<Action> {
    let mut object = Value::clone(&said.object);
    object["status"] = said.applied(now)?;
    Some(Action::Update { kind, part: "status", object })
}

/// Adapts a [`View`] to the lookups that Gateway and route evaluation needs.
pub struct Seen<'a>(pub &'a dyn View);

impl std::fmt::Debug for Seen<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "GatewayView({})", self.0.revision())
    }
}

impl World for Seen<'_> {
    fn get(&self, plural: &str, name: &Name) -> Option<Arc<Value>> {
        let core = [&NAMESPACE, &SECRET, &SERVICE].into_iter().find(|kind| kind.plural == plural);
        let kind = core.or_else(|| kind(self.0.catalog(), plural))?;
        self.0.get(kind, &name.namespace, &name.name)
    }

    fn grants(&self, namespace: &str) -> Vec<Arc<Value>> {
        let kind = kind(self.0.catalog(), "referencegrants");
        kind.map(|kind| self.0.list(kind, namespace).collect()).unwrap_or_default()
    }
}
