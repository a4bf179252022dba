//! Assigns addresses to LoadBalancer Services, from configured pools or else from the nodes' own addresses. The data
//! plane serves them and announces pool addresses.
//! Spec: <https://kubernetes.io/docs/concepts/services-networking/service/#loadbalancer>.
//!
//! One key handles all Services. It runs again only on a view that includes its earlier writes, so no address is
//! assigned twice. Services of other classes and addresses written by other load balancers are left alone.

pub mod annotations;
mod assign;
mod ingress_ports;
pub mod metallb;
mod nodes;
mod ownership;
mod request;
#[cfg(test)]
mod tests;

use std::net::IpAddr;

use api::kinds::config_map::CONFIG_MAP;
use api::kinds::deployment::DEPLOYMENT;
use api::kinds::endpoint_slice::{ENDPOINT_SLICE, SERVICE_NAME};
use api::kinds::node::NODE;
use api::kinds::service::SERVICE;
use api::kinds::webhook_configuration::VALIDATING;
use api::{condition, meta};
use api_json::{Value, json};
use api_views::{ConfigMap, EndpointSlice, Node, Service};
use assign::{AssignError, Outcome, assign};
use auth::exposure;
pub use cluster_settings::load_balancer as settings;
use ingress_core::gateway;
use jiff::Timestamp;
pub use nodes::EXCLUDED;
use nodes::Nodes;
pub use ownership::CLASS;
use request::{AddressRequest, ingress};
use settings::Settings;

use crate::api_address::{self, is_api_service};
use crate::resource_ext::ResourceExt;
use crate::{Action, Change, Controller, Event, Key, Kinds, Patch, Plan, Preconditions, Target, View, Watch};

/// The load balancer controller.
pub const CONTROLLER: Controller = Controller {
    name: "service-lb-controller",
    account: "service-controller",
    watches: &[
        Watch { kinds: Kinds::One(&SERVICE), keys: of_service },
        Watch { kinds: Kinds::One(&ENDPOINT_SLICE), keys: of_slice },
        Watch { kinds: Kinds::One(&NODE), keys: of_node },
        Watch { kinds: Kinds::One(&CONFIG_MAP), keys: of_settings },
        Watch { kinds: Kinds::One(&DEPLOYMENT), keys: of_metallb },
        Watch { kinds: Kinds::One(&VALIDATING), keys: of_metallb },
        Watch { kinds: Kinds::Group(gateway::GROUP), keys: of_gateway },
    ],
    on_cluster_change: |_, keys| keys.push(addresses()),
    reconcile,
};

/// The namespace of the settings ConfigMap.
const NAMESPACE: &str = "kube-system";

/// The condition that explains why a Service has no address. It is removed once the Service has one.
const READY: &str = "mesh.dev/LoadBalancerReady";

/// The maximum number of Services written per run, to keep runs short.
const PER_RUN: usize = 256;

/// The key for address assignment. It cannot collide with a Service's key, which has a namespace.
fn addresses() -> Key {
    Key::new("", "addresses")
}

/// The key for reporting invalid settings.
fn settings_key() -> Key {
    Key::new("", "settings")
}

/// Enqueues the assignment if a field that affects it has changed. Enqueues the Service itself if it needs a cleanup,
/// or an Event about being private.
fn of_service(change: &dyn Change, keys: &mut Vec<Key>) {
    let before = change.before_as::<Service>();
    let after = change.after_as::<Service>();
    let became_private = after.as_ref().is_some_and(is_kept_private) && !before.as_ref().is_some_and(is_kept_private);

    let relevant_state = |service: &Service| {
        ownership::is_load_balancer(service).then(|| {
            let status = service.status().load_balancer_opt().cloned();
            let flags = [service.is_being_deleted(), exposure::is_private(service.as_value())];
            (service.spec().clone(), status, annotations(service), flags)
        })
    };
    if before.as_ref().and_then(relevant_state) != after.as_ref().and_then(relevant_state) {
        keys.push(addresses());
    }

    if became_private || after.is_some_and(|service| ownership::waits_for_cleanup(&service)) {
        keys.push(Key::new(change.namespace(), change.name()));
    }
}

/// Returns whether a Service is exposed on the nodes, but must stay off their public addresses.
fn is_kept_private(service: &Service) -> bool {
    let is_on_nodes = matches!(service.spec().type_(), "LoadBalancer" | "NodePort");
    is_on_nodes && !is_api_service(service) && exposure::is_private(service.as_value()) && !service.is_being_deleted()
}

/// The listeners of shared Gateways reserve their ports.
fn of_gateway(change: &dyn Change, keys: &mut Vec<Key>) {
    if matches!(change.kind().plural(), "gateways" | "gatewayclasses") {
        keys.push(addresses());
    }
}

fn annotations(service: &Service) -> Vec<(String, String)> {
    meta::annotations(service.as_value()).map(|(name, text)| (name.to_owned(), text.to_owned())).collect()
}

/// Endpoint changes affect only Services with `externalTrafficPolicy: Local`.
fn of_slice(change: &dyn Change, keys: &mut Vec<Key>) {
    let before = change.before_as::<EndpointSlice>();
    let after = change.after_as::<EndpointSlice>();
    let ready_before = before.as_ref().map(nodes::ready_nodes).unwrap_or_default();
    let ready_after = after.as_ref().map(nodes::ready_nodes).unwrap_or_default();
    if ready_before == ready_after {
        return;
    }

    let Some(slice) = after.as_ref().or(before.as_ref()) else { return };
    let name = slice.label(SERVICE_NAME).unwrap_or_default();
    let concerns = |service: &Service| ownership::is_load_balancer(service) && AddressRequest::of(service).is_local;
    if change.get::<Service>(name).iter().any(concerns) {
        keys.push(addresses());
    }
}

fn of_node(change: &dyn Change, keys: &mut Vec<Key>) {
    let relevant_state = |node: Option<Node>| node.map(|node| nodes::relevant_state(&node));
    if relevant_state(change.before_as::<Node>()) != relevant_state(change.after_as::<Node>()) {
        keys.push(addresses());
    }
}

fn of_settings(change: &dyn Change, keys: &mut Vec<Key>) {
    if settings::is_settings(change.namespace(), change.name()) {
        keys.extend([addresses(), settings_key()]);
    }
    if api_address::is_affected_by(change) {
        keys.push(addresses());
    }
}

fn of_metallb(change: &dyn Change, keys: &mut Vec<Key>) {
    if metallb::is_affected_by(change) {
        keys.push(addresses());
    }
}

fn reconcile(view: &dyn View, key: &Key, now: Timestamp) -> Plan {
    if !key.namespace.is_empty() {
        let mut actions = clean_up(view, key);
        actions.extend(report_private(view, key));
        return Plan { actions, wake_at: None };
    }

    let config = view.config_maps().get(NAMESPACE, settings::NAME);
    let settings = Settings::read(config.as_ref().map(ConfigMap::as_value));
    if *key == settings_key() {
        let Some(config) = config else { return Plan::default() };
        let events = settings.errors.into_iter().map(|message| event(&config, "Warning", "InvalidSetting", message));
        return Plan { actions: events.collect(), wake_at: None };
    }

    let mut actions: Vec<Vec<Action>> = changes(view, &settings, now);

    // An Event without a write is repeated by every run, so it must neither displace a write nor start another run.
    let has_write = |actions: &Vec<Action>| actions.iter().any(|action| !matches!(action, Action::Event(_)));
    actions.sort_by_key(|actions| !has_write(actions));
    let has_more = actions.get(PER_RUN).is_some_and(has_write);
    actions.truncate(PER_RUN);
    Plan { actions: actions.into_iter().flatten().collect(), wake_at: has_more.then_some(now) }
}

/// Returns the writes, grouped by Service.
fn changes(view: &dyn View, settings: &Settings, now: Timestamp) -> Vec<Vec<Action>> {
    let services = view.services().selected("spec.type", "LoadBalancer").collect::<Vec<_>>();
    if services.is_empty() {
        return Vec::new();
    }

    let is_ours = |service: &&Service| {
        ownership::is_of_class(service)
            && ownership::owns_addresses(service)
            && !service.is_being_deleted()
            && !api_address::is_outdated(view, service)
    };
    let (ours, others): (Vec<&Service>, Vec<&Service>) = services.iter().partition(is_ours);

    let nodes = Nodes::of(view);
    let has_metallb = metallb::takes_classless_services(view);
    let is_handed_over = |service: &&Service| match settings.enabled {
        Some(is_enabled) => !is_enabled && !is_api_service(service),
        None if ownership::has_explicit_class(service) => false,
        // MetalLB keeps an address that is in its pools, and removes any other itself.
        None => nodes.cloud_managed || (has_metallb && ingress(service).is_empty()),
    };
    let (handed_over, ours): (Vec<&Service>, Vec<&Service>) = ours.into_iter().partition(is_handed_over);
    let withdrawals = handed_over.into_iter().map(withdraw);
    if ours.is_empty() {
        return withdrawals.filter(|actions| !actions.is_empty()).collect();
    }

    let requests: Vec<AddressRequest<'_>> = ours.iter().map(|service| AddressRequest::of(service)).collect();
    let others: Vec<AddressRequest<'_>> = others.iter().map(|service| AddressRequest::of(service)).collect();
    let outcomes = assign(view, settings, &nodes, &requests, &others);

    let written = ours.into_iter().zip(outcomes).map(|(service, outcome)| match outcome {
        Outcome::Assigned(addresses) => publish(service, &addresses),
        Outcome::Substituted(addresses, error) => {
            let message = format!("The requested address is not used: {}", error.message);
            let mut actions = publish(service, &addresses);
            actions.push(event(service, "Warning", "AddressRequestIgnored", message));
            actions
        }
        Outcome::Pending(error) => report_pending(service, &error, now),
    });
    withdrawals.chain(written).filter(|actions| !actions.is_empty()).collect()
}

/// Writes a Service's addresses and its finalizer, with upstream's Events. Returns nothing if it already has both.
fn publish(service: &Service, addresses: &[IpAddr]) -> Vec<Action> {
    let points: Vec<Value> = addresses.iter().map(|ip| json!({ "ip": ip.to_string(), "ipMode": "VIP" })).collect();
    let mut status = service.status().to_value();
    condition::remove(&mut status, READY);
    status["loadBalancer"]["ingress"] = json!(points);

    let mut finalizers: Vec<&str> = meta::finalizers(service.as_value()).collect();
    if !finalizers.contains(&ownership::CLEANUP) {
        finalizers.push(ownership::CLEANUP);
    }

    let Some(write) = write(service, &status, &finalizers) else { return Vec::new() };
    if !ingress(service).is_empty() {
        let message = "Updated load balancer with new hosts";
        return vec![write.then(event(service, "Normal", "UpdatedLoadBalancer", message.to_owned()))];
    }

    let begin = event(service, "Normal", "EnsuringLoadBalancer", "Ensuring load balancer".to_owned());
    let end = event(service, "Normal", "EnsuredLoadBalancer", "Ensured load balancer".to_owned());
    vec![begin, write.then(end)]
}

/// Records why a Service has no address. Emits an Event only if the status changed.
fn report_pending(service: &Service, error: &AssignError, now: Timestamp) -> Vec<Action> {
    let mut status = service.status().to_value();
    status["loadBalancer"] = json!({});
    let not_ready = json!({ "type": READY, "status": "False", "reason": error.reason, "message": error.message });
    condition::set(&mut status, not_ready, now);

    let finalizers: Vec<&str> = meta::finalizers(service.as_value()).collect();
    let Some(write) = write(service, &status, &finalizers) else { return Vec::new() };

    let message = format!("Error syncing load balancer: {}", error.message);
    vec![write.then(event(service, "Warning", "SyncLoadBalancerFailed", message))]
}

/// Tells the owner of a private Service how to publish it.
fn report_private(view: &dyn View, key: &Key) -> Option<Action> {
    let service = view.services().get(&key.namespace, &key.name).filter(is_kept_private)?;
    Some(event(&service, "Normal", "NotPublic", exposure::how_to_publish(service.as_value())))
}

/// Removes the assigned addresses, so that another load balancer can take over.
fn withdraw(service: &Service) -> Vec<Action> {
    let mut status = service.status().to_value();
    status["loadBalancer"] = json!({});
    condition::remove(&mut status, READY);

    // Without addresses from this controller, the finalizer may be another load balancer's.
    let mut finalizers: Vec<&str> = meta::finalizers(service.as_value()).collect();
    if !ingress(service).is_empty() {
        finalizers.retain(|name| *name != ownership::CLEANUP);
    }
    write(service, &status, &finalizers).into_iter().collect()
}

/// Removes the finalizer of a Service that no longer needs a load balancer.
fn clean_up(view: &dyn View, key: &Key) -> Vec<Action> {
    let service = view.services().get(&key.namespace, &key.name).filter(ownership::waits_for_cleanup);
    let Some(service) = service else { return Vec::new() };

    let finalizers: Vec<&str> =
        meta::finalizers(service.as_value()).filter(|name| *name != ownership::CLEANUP).collect();
    let Some(write) = write(&service, service.status().as_value(), &finalizers) else { return Vec::new() };

    let begin = event(&service, "Normal", "DeletingLoadBalancer", "Deleting load balancer".to_owned());
    let end = event(&service, "Normal", "DeletedLoadBalancer", "Deleted load balancer".to_owned());
    vec![begin, write.then(end)]
}

/// Writes the status and finalizers together. Returns `None` if neither changed.
fn write(service: &Service, status: &Value, finalizers: &[&str]) -> Option<Action> {
    if status == service.status() && meta::finalizers(service.as_value()).eq(finalizers.iter().copied()) {
        return None;
    }

    Some(Action::Patch {
        target: Target::of(&SERVICE, service.as_value()),
        part: "status",
        // A merge patch replaces a list as a whole, and null removes it.
        patch: Patch::Merge(json!({
            "metadata": { "finalizers": finalizers },
            "status": {
                "loadBalancer": { "ingress": status.pointer("/loadBalancer/ingress") },
                "conditions": status.get("conditions"),
            },
        })),
        only: Preconditions::unchanged(service.as_value()),
    })
}

fn event(about: &impl AsRef<Value>, severity: &'static str, reason: &'static str, message: String) -> Action {
    Action::Event(Event { about: about.as_ref().clone(), component: "service-controller", severity, reason, message })
}
