//! Says of Gateways of our classes, and of the routes that name them, what is served. Judged by [`routing::gateway`], which also tells the
//! nodes. Its kinds are the user's to define; without them there is nothing to do.
//!
//! The judgement is kept by whoever runs this ([`View::judge`]), who asks for the key of each object about which it changes.
//! Spec: <https://gateway-api.sigs.k8s.io/>.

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

/// The row.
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

/// The key of all Gateways: each tells where it is reached.
const ALL: Key = Key { namespace: String::new(), name: String::new() };

/// The key of an object.
#[must_use]
pub fn key(plural: &str, name: &Name) -> Key {
    Key::new(name.namespace.as_str(), format!("{plural}/{}", name.name))
}

fn itself(change: &dyn Change, keys: &mut Vec<Key>) {
    keys.push(key(change.kind().plural, &Name::new(change.namespace(), change.name())));
}

/// What Gateways and routes look at of others: that they are there; labels of a namespace, certificates of a Secret, all of
/// a Gateway's own Service.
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

/// The stored kind of the group with this plural, once it is defined.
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
        // Experimental definitions before 1.2 have another type for it, and would refuse the whole status.
        if let Some(status) = said.status.as_object_mut().filter(|_| view.failure().is_some()) {
            status.remove("supportedFeatures");
        }
        written(kind, &said, now)
    });
    Plan { actions: write.chain(keep_service(view, key)).collect(), wake_at: None }
}

/// By the state itself, not by the judgement: one that lags would cost a Gateway its address. So would a class that is made anew.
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

/// What Gateways and routes see of a state.
pub struct Seen<'a>(pub &'a dyn View);

impl std::fmt::Debug for Seen<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Seen({})", self.0.revision())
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
