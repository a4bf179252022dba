//! Serves the API at a stable IP address, through a LoadBalancer Service whose endpoints are the voters (ADR 148).

#[cfg(test)]
mod tests;

use std::net::{IpAddr, SocketAddr};

use api::kinds::config_map::CONFIG_MAP;
use api::kinds::endpoint_slice::{ENDPOINT_SLICE, SERVICE_NAME};
use api::kinds::service::SERVICE;
use api_json::{Value, json};
use api_views::Service;
pub use cluster_settings::api_address::{self as settings, NAME, NAMESPACE};
use jiff::Timestamp;

use self::settings::ApiSettings;
use super::cluster_services::{addresses, api_endpoint, range, upsert};
use crate::load_balancer::CLASS;
use crate::resource_ext::ResourceExt;
use crate::{Action, Change, Cluster, Controller, Event, Key, Kinds, Patch, Plan, Preconditions, Target, View, Watch};

/// The controller for the API's stable address.
pub const CONTROLLER: Controller = Controller {
    name: "api-address",
    account: "api-address-controller",
    watches: &[
        Watch { kinds: Kinds::One(&CONFIG_MAP), keys: of_settings },
        Watch { kinds: Kinds::One(&SERVICE), keys: of_object },
        Watch { kinds: Kinds::One(&ENDPOINT_SLICE), keys: of_object },
    ],
    on_cluster_change: |_, keys| keys.push(service_key()),
    reconcile,
};

/// The label that distinguishes this controller's Service from a user's Service of the same name.
const LABEL: &str = "mesh.dev/api-address";

fn service_key() -> Key {
    Key::new(NAMESPACE, NAME)
}

/// The key for reporting invalid settings, which a change of the membership should not repeat.
fn settings_key() -> Key {
    Key::new("", "settings")
}

/// Returns whether a change concerns one of the three objects.
pub(super) fn is_affected_by(change: &dyn Change) -> bool {
    change.namespace() == NAMESPACE && change.name() == NAME
}

/// Returns whether this controller created a Service.
pub(super) fn is_api_service(service: &Service) -> bool {
    service.namespace() == NAMESPACE && service.name() == NAME && service.label(LABEL).is_some()
}

/// Returns whether this controller is about to change the address of a Service, or to delete it.
pub(super) fn is_outdated(view: &dyn View, service: &Service) -> bool {
    is_api_service(service)
        && service.spec().load_balancer_ip().parse().ok() != virtual_address(view).map(|address| address.ip())
}

/// Returns the configured address, if it is an IP address.
pub(super) fn virtual_address(view: &dyn View) -> Option<SocketAddr> {
    ApiSettings::read(&view.config_maps().get(NAMESPACE, NAME)?).virtual_address()
}

fn of_settings(change: &dyn Change, keys: &mut Vec<Key>) {
    if is_affected_by(change) {
        keys.extend([service_key(), settings_key()]);
    }
}

fn of_object(change: &dyn Change, keys: &mut Vec<Key>) {
    if is_affected_by(change) {
        keys.push(service_key());
    }
}

fn reconcile(view: &dyn View, key: &Key, _: Timestamp) -> Plan {
    let actions = if *key == settings_key() { report_invalid(view) } else { sync(view).into_iter().collect() };
    Plan { actions, wake_at: None }
}

fn report_invalid(view: &dyn View) -> Vec<Action> {
    let Some(config) = view.config_maps().get(NAMESPACE, NAME) else { return Vec::new() };
    let mut settings = ApiSettings::read(&config);

    if let Some(address) = settings.virtual_address()
        && let Some(reason) = obstacle(view, address.ip())
    {
        settings.errors.push(format!("address: {} is not served: {reason}", address.ip()));
    }

    let event = |message| Event {
        about: config.as_value().clone(),
        component: CONTROLLER.name,
        severity: "Warning",
        reason: "InvalidSetting",
        message,
    };
    settings.errors.into_iter().map(event).map(Action::Event).collect()
}

/// Explains why there can be no Service for an address.
fn obstacle(view: &dyn View, ip: IpAddr) -> Option<&'static str> {
    // That is the only family in which every voter must listen.
    if range(view).is_some_and(|primary| primary.is_ipv4() != ip.is_ipv4()) {
        return Some("use the IP family of the Service default/kubernetes");
    }
    if view.services().get(NAMESPACE, NAME).is_some_and(|service| !is_api_service(&service)) {
        return Some("Mesh did not create the Service kube-system/mesh-api, and needs its name");
    }

    None
}

/// Returns the next write. Each one causes another run.
fn sync(view: &dyn View) -> Option<Action> {
    let address = virtual_address(view).filter(|address| obstacle(view, address.ip()).is_none());
    let Some(service) = view.services().get(NAMESPACE, NAME) else {
        return Some(Action::Create {
            kind: SERVICE.clone(),
            namespace: NAMESPACE.into(),
            object: new_service(address?),
        });
    };
    if !is_api_service(&service) || service.is_being_deleted() {
        return None;
    }

    // The garbage collector then deletes the EndpointSlice.
    let Some(address) = address else { return Some(Action::delete_unchanged(&SERVICE, service.as_value())) };

    let spec = service.spec();
    let has_port = matches!(spec.ports(), [port] if port.port() == i64::from(address.port()));
    if !has_port || spec.type_() != "LoadBalancer" || spec.load_balancer_ip().parse() != Ok(address.ip()) {
        return Some(Action::Patch {
            target: Target::of(&SERVICE, service.as_value()),
            part: "",
            patch: Patch::Merge(new_service(address)),
            only: Preconditions::unchanged(service.as_value()),
        });
    }

    let slice = endpoint_slice(view.cluster(), &service, address.is_ipv4())?;
    upsert(view, &ENDPOINT_SLICE, NAMESPACE, slice, &["endpoints", "ports"])
}

fn new_service(address: SocketAddr) -> Value {
    json!({
        "metadata": { "name": NAME, "labels": { LABEL: "" } },
        "spec": {
            "type": "LoadBalancer",
            "loadBalancerClass": CLASS,
            "loadBalancerIP": address.ip().to_string(),
            "allocateLoadBalancerNodePorts": false,
            "ports": [{ "name": "https", "port": address.port(), "protocol": "TCP" }],
        },
    })
}

/// Returns the Service's EndpointSlice, or `None` if no voter has an address of that family.
///
/// Lists the reachable voters. Other members would only forward to them.
fn endpoint_slice(cluster: &Cluster, service: &Service, is_ipv4: bool) -> Option<Value> {
    let voters: Vec<_> = cluster.members.iter().filter(|member| cluster.voters.contains(&member.id)).cloned().collect();
    let (port, ips) = addresses(&voters, is_ipv4).into_iter().max_by_key(|(_, ips)| ips.len())?;

    let mut endpoints = Vec::new();
    for ip in ips {
        let voter = voters.iter().find(|voter| voter.api_addresses.contains(&SocketAddr::new(ip, port)))?;
        let mut endpoint = api_endpoint(cluster, &ip);

        // With the node's name, data planes skip a dead voter without waiting for a leader. With the hint, a voter
        // that holds the address serves its clients itself, so their connections depend on one node only.
        endpoint["nodeName"] = voter.name.as_str().into();
        endpoint["hints"]["forNodes"] = json!([{ "name": voter.name }]);
        endpoints.push(endpoint);
    }

    let owner = json!({ "apiVersion": "v1", "kind": "Service", "name": NAME, "uid": service.uid() });
    Some(json!({
        "metadata": { "name": NAME, "labels": { SERVICE_NAME: NAME }, "ownerReferences": [owner] },
        "addressType": if is_ipv4 { "IPv4" } else { "IPv6" },
        "endpoints": endpoints,
        "ports": [{ "name": "https", "port": port, "protocol": "TCP" }],
    }))
}
