//! Publishes the addresses of Mesh's Ingresses, reports their problems as Events, gives dedicated classes their
//! Services, and hands Ingresses over to Traefik and back.
//! Spec: <https://kubernetes.io/docs/concepts/services-networking/ingress/>.
//!
//! Each voter translates the Ingresses for the proxies, and enqueues one here when the report on it changes. A key
//! without a name stands for a whole namespace.

mod address;
mod allowlists;
#[cfg(test)]
mod class_tests;
mod handover;
mod status;
#[cfg(test)]
mod tests;
mod traefik;

use std::collections::BTreeSet;

pub use address::{class_addresses, is_class_service, with_aliases};
use api::kinds::config_map::CONFIG_MAP;
use api::kinds::ingress::INGRESS;
use api::kinds::ingress_class::INGRESS_CLASS;
use api::kinds::node::NODE;
use api::kinds::service::SERVICE;
use api_json::Value;
use api_views::{Ingress, IngressClass};
use ingress_core::claims;
use ingress_core::ingress::MIDDLEWARE_GROUPS;
use ingress_core::settings::Settings;
use jiff::Timestamp;
use status::StatusInputs;
pub use traefik::{TRAEFIK_LABEL, TRAEFIK_MISSING, is_traefik_service, shared_ports};

use crate::node::node_addresses;
use crate::resource_ext::ResourceExt;
use crate::{Action, Change, Controller, Event, Key, Kinds, Plan, View, Watch, change, load_balancer};

/// The Ingress controller.
pub const CONTROLLER: Controller = Controller {
    name: "ingress",
    account: "ingress-class-controller",
    watches: &[
        Watch { kinds: Kinds::One(&INGRESS), keys: of_ingress },
        Watch { kinds: Kinds::One(&INGRESS_CLASS), keys: |_, keys| keys.push(ALL) },
        Watch { kinds: Kinds::One(&NODE), keys: |change, keys| node_addresses::of_node(change, ALL, keys) },
        Watch { kinds: Kinds::One(&SERVICE), keys: of_service },
        Watch { kinds: Kinds::One(&CONFIG_MAP), keys: of_settings },
        Watch { kinds: Kinds::Group(MIDDLEWARE_GROUPS[0]), keys: of_traefik_object },
        Watch { kinds: Kinds::Group(MIDDLEWARE_GROUPS[1]), keys: of_traefik_object },
    ],
    on_cluster_change: change::ignore_cluster,
    reconcile,
};

const COMPONENT: &str = "ingress-controller";

/// The namespace of the settings and of the classes' Services.
const NAMESPACE: &str = "kube-system";

/// The key for all Ingresses and classes.
const ALL: Key = Key { namespace: String::new(), name: String::new() };

/// A reason why an object is not served as written.
struct Problem {
    object: Value,
    reason: &'static str,
    message: String,
}

impl Problem {
    fn new(object: &Value, reason: &'static str, message: String) -> Self {
        Self { object: object.clone(), reason, message }
    }

    fn into_event(self) -> Action {
        let Self { object, reason, message } = self;
        Action::Event(Event { about: object, component: COMPONENT, severity: "Warning", reason, message })
    }
}

/// Returns the Ingresses and Traefik routes that lack a controller, an address or a protection, each with the reason
/// and message of its Event.
#[must_use]
pub fn class_problems(view: &dyn View) -> Vec<(Value, &'static str, String)> {
    let inputs = StatusInputs::read(view);

    let mut problems = traefik::route_problems(view, &inputs.classes, "");
    for ingress in view.ingresses().list("") {
        problems.extend(inputs.class_problem(&ingress));
        problems.extend(handover::ignored_protection(&ingress, &inputs.classes));
    }

    problems.into_iter().map(|problem| (problem.object, problem.reason, problem.message)).collect()
}

/// Enqueues the Ingress. A change of its spec or annotations also enqueues its namespace, whose Ingresses are handed
/// over together.
fn of_ingress(change: &dyn Change, keys: &mut Vec<Key>) {
    change::itself(change, keys);

    let inputs = |ingress: Ingress| (ingress.spec().clone(), ingress.metadata().annotations().clone());
    if change.before_as().map(inputs) != change.after_as().map(inputs) {
        keys.push(Key::new(change.namespace(), ""));
    }
}

fn of_service(change: &dyn Change, keys: &mut Vec<Key>) {
    let is_traefik = [change.before(), change.after()].iter().flatten().any(|service| is_traefik_service(service));

    if is_traefik || is_class_service(change.namespace(), change.name()) {
        keys.push(ALL);
    } else {
        node_addresses::of_service(change, ALL, keys);
    }
}

fn of_settings(change: &dyn Change, keys: &mut Vec<Key>) {
    if change.namespace() == NAMESPACE && [claims::CONFIG_MAP, load_balancer::settings::NAME].contains(&change.name()) {
        keys.push(ALL);
    }
}

fn of_traefik_object(change: &dyn Change, keys: &mut Vec<Key>) {
    keys.push(Key::new(change.namespace(), ""));
}

fn read_settings(view: &dyn View) -> Settings {
    let config = view.get(&CONFIG_MAP, NAMESPACE, claims::CONFIG_MAP).unwrap_or_default();
    let classes: Vec<IngressClass> = view.ingress_classes().list("").collect();

    let (settings, _) = Settings::read(&config);
    settings.with_classes(&classes)
}

fn reconcile(view: &dyn View, key: &Key, now: Timestamp) -> Plan {
    let actions = if *key == ALL {
        sync_all(view, now)
    } else if key.name.is_empty() {
        sync_namespace(view, &key.namespace, now)
    } else {
        sync_ingress(view, key)
    };

    Plan { actions, wake_at: None }
}

fn sync_all(view: &dyn View, now: Timestamp) -> Vec<Action> {
    let inputs = StatusInputs::read(view);
    let ingresses: Vec<Ingress> = view.ingresses().list("").collect();
    let mut actions = Vec::new();

    // First, because a new Traefik is starting meanwhile.
    let namespaces: BTreeSet<&str> = ingresses.iter().map(|ingress| ingress.namespace()).collect();
    for namespace in namespaces {
        actions.extend(handover::plan(view, &inputs.classes, namespace, now));
    }

    for ingress in &ingresses {
        actions.extend(inputs.update(ingress));
        actions.extend(inputs.class_problem(ingress).map(Problem::into_event));
    }

    actions.extend(traefik::route_problems(view, &inputs.classes, "").into_iter().map(Problem::into_event));
    actions.extend(view.ingress_classes().list("").filter_map(|class| address::sync_service(view, &class)));
    actions
}

fn sync_namespace(view: &dyn View, namespace: &str, now: Timestamp) -> Vec<Action> {
    let classes = read_settings(view).classes;

    let mut actions = handover::plan(view, &classes, namespace, now);
    actions.extend(traefik::route_problems(view, &classes, namespace).into_iter().map(Problem::into_event));
    actions
}

/// Updates an Ingress's status. Its warnings are repeated on every run, so that they do not expire while they apply.
fn sync_ingress(view: &dyn View, key: &Key) -> Vec<Action> {
    let Some(ingress) = view.ingresses().get(&key.namespace, &key.name) else { return Vec::new() };
    let inputs = StatusInputs::read(view);

    let problems = inputs.rule_problems(&ingress).into_iter().chain(inputs.class_problem(&ingress));
    inputs.update(&ingress).into_iter().chain(problems.map(Problem::into_event)).collect()
}
