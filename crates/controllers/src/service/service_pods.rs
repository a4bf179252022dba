//! Helpers shared by the Endpoints and EndpointSlice controllers: selecting a Service's pods and mapping pod changes to
//! Services.
//! Spec: <https://kubernetes.io/docs/concepts/services-networking/service/#endpoints>.

use std::collections::BTreeSet;

use api::kinds::pod::NODE_INDEX;
use api::kinds::service::fields;
use api::{condition, meta};
use api_json::{Value, json};
use api_views::{ContainerPort, Node, Pod, Service, ServicePort};
use jiff::Timestamp;

use crate::node::reachability;
use crate::resource_ext::ResourceExt;
use crate::{Change, Key, View};

/// The label on the endpoints of a headless Service.
pub(crate) const HEADLESS: &str = "service.kubernetes.io/headless";

/// Enqueues the Services whose endpoints a pod change affects.
pub(crate) fn of_pod(change: &dyn Change, keys: &mut Vec<Key>) {
    let before = change.before_as::<Pod>().filter(is_endpoint);
    let after = change.after_as::<Pod>().filter(is_endpoint);
    if before.as_ref().map(relevant_state) == after.as_ref().map(relevant_state) {
        return;
    }

    let concerns = |service: &Service| {
        fields::has_selector(service.as_value())
            && [&before, &after].into_iter().flatten().any(|pod| selects(service, pod))
    };
    let services = change.selected_by::<Service>().into_iter().filter(concerns);
    keys.extend(services.map(|service| Key::new(service.namespace(), service.name())));
}

/// Enqueues the Services of a node's pods when the node is ejected or returns.
pub(crate) fn of_ejected_node(change: &dyn Change, keys: &mut Vec<Key>) {
    let is_ejected = |node: Option<Node>| node.is_some_and(|node| reachability::unfit_taint(&node).is_some());
    if is_ejected(change.before_as::<Node>()) == is_ejected(change.after_as::<Node>()) {
        return;
    }

    let pods = change.indexed::<Pod>(NODE_INDEX, change.name());
    let concerns = |service: &Service| {
        fields::has_selector(service.as_value())
            && pods.iter().any(|pod| pod.namespace() == service.namespace() && selects(service, pod))
    };

    // A Node has no namespace, so this lists the Services of all.
    let services = change.list::<Service>().into_iter().filter(concerns);
    keys.extend(services.map(|service| Key::new(service.namespace(), service.name())));
}

/// Returns the pod fields that endpoints depend on.
fn relevant_state(pod: &Pod) -> impl PartialEq + '_ {
    let names = [pod.spec().node_name(), pod.spec().hostname(), pod.spec().subdomain()];
    (pod.metadata().labels(), pod.status().pod_ips(), names, is_ready(pod), pod.is_being_deleted())
}

fn selects(service: &Service, pod: &Pod) -> bool {
    selector(service).iter().all(|(key, value)| pod.label(key) == Some(value))
}

fn selector(service: &Service) -> Vec<(&str, &str)> {
    service.spec().selector().iter().map(|(key, value)| (key.as_str(), value.as_str().unwrap_or_default())).collect()
}

/// Returns the Service's non-terminal pods that have an IP address.
pub(crate) fn of_service(view: &dyn View, service: &Service) -> Vec<Pod> {
    let pods = view.pods().labelled(service.namespace(), &selector(service));
    pods.into_iter().filter(is_endpoint).collect()
}

fn is_endpoint(pod: &Pod) -> bool {
    !matches!(pod.status().phase(), "Failed" | "Succeeded") && !pod.status().pod_ips().is_empty()
}

pub(crate) fn is_ready(pod: &Pod) -> bool {
    condition::holds(pod.as_value(), "Ready")
}

/// Returns whether a pod is ready, and its node is not lost.
pub(crate) fn is_serving(view: &dyn View, pod: &Pod, now: Timestamp) -> bool {
    let member = view.cluster().member(pod.spec().node_name());
    is_ready(pod) && !member.is_some_and(|member| reachability::is_lost(member, now))
}

/// Returns the ejected nodes whose pods a Service can do without. That takes a ready pod on another node.
///
/// Data planes avoid such pods by themselves. This is for DNS and for other proxies.
pub(crate) fn dispensable_nodes<'a>(view: &'a dyn View, pods: &[Pod], now: Timestamp) -> BTreeSet<&'a str> {
    let members = view.cluster().members.iter().filter(|member| member.ejection.from_pods);
    let ejected: BTreeSet<&str> = members.map(|member| member.name.as_str()).collect();

    let stands_in =
        |pod: &Pod| !ejected.contains(pod.spec().node_name()) && !pod.is_being_deleted() && is_serving(view, pod, now);
    if ejected.is_empty() || pods.iter().any(stands_in) { ejected } else { BTreeSet::new() }
}

/// Returns whether the Service publishes unready addresses.
pub(crate) fn publishes_all(service: &Service) -> bool {
    service.spec().publish_not_ready_addresses()
}

/// Returns the pod's address in an IP family.
pub(crate) fn address<'a>(pod: &'a Pod, family: &str) -> Option<&'a str> {
    let addresses = pod.status().pod_ips().iter().map(|ip| ip.ip());
    addresses.into_iter().find(|ip| !ip.is_empty() && ip.contains(':') == (family == "IPv6"))
}

/// Returns the pod's hostname if its subdomain is this Service.
pub(crate) fn hostname<'a>(pod: &'a Pod, service: &Service) -> Option<&'a str> {
    let hostname = pod.spec().hostname();
    (!hostname.is_empty() && pod.spec().subdomain() == service.name()).then_some(hostname)
}

/// Returns the `targetRef` for a pod.
pub(crate) fn reference(pod: &Pod) -> Value {
    json!({ "kind": "Pod", "name": pod.name(), "namespace": pod.namespace(), "uid": pod.uid() })
}

/// Resolves a Service port's `targetPort` for this pod.
pub(crate) fn target(pod: &Pod, port: &ServicePort) -> Option<i64> {
    match port.target_port_opt() {
        Some(Value::String(name)) => named(pod, name, port.protocol()),
        Some(Value::Number(number)) => number.as_i64(),
        _ => port.port_opt(),
    }
}

/// Looks up a named port in the containers and sidecars.
fn named(pod: &Pod, name: &str, protocol: &str) -> Option<i64> {
    let sidecars = pod.spec().init_containers().iter().filter(|container| container.restart_policy() == "Always");
    let ports = pod.spec().containers().iter().chain(sidecars).flat_map(|container| container.ports());

    let fits = |port: &&ContainerPort| {
        let port_protocol = if port.protocol().is_empty() { "TCP" } else { port.protocol() };
        port.name() == name && port_protocol == protocol
    };
    ports.into_iter().find(fits)?.container_port_opt()
}

/// Returns owner references that make `owner` the controller.
pub(crate) fn owned_by(owner: &Value) -> Value {
    json!([{
        "apiVersion": meta::api_version(owner), "kind": meta::kind(owner), "name": meta::name(owner),
        "uid": meta::uid(owner), "controller": true, "blockOwnerDeletion": true,
    }])
}
