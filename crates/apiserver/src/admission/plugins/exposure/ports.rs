//! Handles a LoadBalancer Service that asks for a port which already serves something else.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::net::IpAddr;

use api::kinds::Kind;
use api::kinds::config_map::CONFIG_MAP;
use api::kinds::ingress::INGRESS;
use api::kinds::ingress_class::{BUILT_IN_CLASS, INGRESS_CLASS};
use api::kinds::service::SERVICE;
use api_json::{Value, json};
use api_views::{Service, ServicePort};
use auth::exposure::INGRESS_PORTS;
use cluster_settings::load_balancer::{self, Settings};

use super::{Context, addresses};
use crate::object;

/// Takes a Service's addresses away if a new port belongs to another Service at one of them.
///
/// The load balancer could not tell afterwards which of the two had the port first.
pub(super) fn yield_taken_port(cx: &Context<'_>, old: Option<&Value>, new: &mut Cow<'_, Value>) {
    let service = Service::of(new);
    let added = added_ports(old.map(Service::of), service);
    let own: BTreeSet<IpAddr> = addresses::of_load_balancer(service).collect();
    if added.is_empty() || own.is_empty() {
        return;
    }

    // The stored version of this Service lacks the added ports, so it is never found.
    let services = addresses::list::<Service>(cx.view, &SERVICE, "");
    let Some(holder) = services.iter().find(|other| {
        let has_port = other.spec().ports().iter().any(|port| added.iter().any(|added| is_same(port, added)));
        has_port && addresses::of_load_balancer(other).any(|ip| own.contains(&ip))
    }) else {
        return;
    };

    cx.request.warnings.add([format!(
        "spec.ports: a new port is in use by Service {}/{} at the same address, so this Service loses its address",
        holder.metadata().namespace(),
        holder.metadata().name()
    )]);
    Service::of_mut(new.to_mut()).status_mut().set_load_balancer(json!({}));
}

/// Warns an administrator whose Service is about to get the traffic of the Ingresses. That is how another Ingress
/// controller is installed, and also what `kubectl expose --port 80` does by accident.
pub(super) fn warn_about_ingress_port(cx: &Context<'_>, old: Option<&Service>, service: &Service) {
    let is_proxied = |port: &&ServicePort| port.protocol() == "TCP" && INGRESS_PORTS.contains(&port.port());
    let Some(port) = added_ports(old, service).into_iter().find(is_proxied) else { return };

    let get = |kind: &Kind, namespace: &str, name: &str| cx.view.get(&object::key(kind, namespace, name));
    let config = get(&CONFIG_MAP, "kube-system", load_balancer::NAME).map(|record| object::decode(record));
    let settings = Settings::read(config.as_ref());
    let is_on_nodes = settings.enabled != Some(false)
        && settings.pool(service.metadata().namespace()).is_none()
        && service.spec().load_balancer_class().is_empty();

    let has_ingresses = cx.view.range(&object::prefix(&INGRESS, ""), None).next().is_some();
    if is_on_nodes && has_ingresses && get(&INGRESS_CLASS, "", BUILT_IN_CLASS).is_some() {
        cx.request.warnings.add([format!(
            "spec.ports: this Service takes port {} on all nodes from the built-in proxy, so its Ingresses stop \
             working there; unless it is an Ingress controller, use another port or an Ingress",
            port.port()
        )]);
    }
}

/// Returns the ports that a load balancer has not served for this Service before.
pub(super) fn added_ports<'a>(old: Option<&Service>, new: &'a Service) -> Vec<&'a ServicePort> {
    fn balanced(service: &Service) -> &[ServicePort] {
        if service.spec().type_() == "LoadBalancer" { service.spec().ports() } else { &[] }
    }

    let existing = old.map(balanced).unwrap_or_default();
    balanced(new).iter().filter(|port| !existing.iter().any(|other| is_same(port, other))).collect()
}

fn is_same(left: &ServicePort, right: &ServicePort) -> bool {
    left.port() == right.port() && left.protocol() == right.protocol()
}
