//! Helpers shared by the Endpoints and EndpointSlice controllers: selecting a Service's pods and mapping pod changes to
//! Services.
//! Spec: <https://kubernetes.io/docs/concepts/services-networking/service/#endpoints>.

use api::kinds::pod::POD;
use api::kinds::read::{at, entries, is_true, items, text};
use api::kinds::service::{SERVICE, fields};
use api::{condition, meta};
use api_json::{Value, json};

use crate::view::Object;
use crate::{Change, Key, View};

/// The label on the endpoints of a headless Service.
pub(crate) const HEADLESS: &str = "service.kubernetes.io/headless";

/// Enqueues the Services whose endpoints a pod change affects.
pub(crate) fn of_pod(change: &dyn Change, keys: &mut Vec<Key>) {
    let [before, after] = [change.before(), change.after()].map(|pod| pod.filter(|pod| is_endpoint(pod)));
    if before.as_deref().map(relevant_state) == after.as_deref().map(relevant_state) {
        return;
    }
    let concerns = |service: &Object| {
        fields::has_selector(service) && [&before, &after].into_iter().flatten().any(|pod| selects(service, pod))
    };
    let found = change.selecting(&SERVICE).into_iter().filter(concerns);
    keys.extend(found.map(|service| Key::new(meta::namespace(&service), meta::name(&service))));
}

/// Returns the pod fields that endpoints depend on.
fn relevant_state(pod: &Value) -> ([Option<&Value>; 5], [bool; 2]) {
    let fields = ["/metadata/labels", "/status/podIPs", "/spec/nodeName", "/spec/hostname", "/spec/subdomain"];
    (fields.map(|field| at(pod, field)), [is_ready(pod), meta::is_being_deleted(pod)])
}

fn selects(service: &Value, pod: &Value) -> bool {
    selector(service).iter().all(|(key, value)| meta::label(pod, key) == Some(value))
}

fn selector(service: &Value) -> Vec<(&str, &str)> {
    entries(service, "/spec/selector").map(|(key, value)| (key, value.as_str().unwrap_or_default())).collect()
}

/// Returns the Service's non-terminal pods that have an IP address.
pub(crate) fn of_service(view: &dyn View, service: &Value) -> Vec<Object> {
    let pods = view.labelled(&POD, meta::namespace(service), &selector(service));
    pods.into_iter().filter(|pod| is_endpoint(pod)).collect()
}

fn is_endpoint(pod: &Value) -> bool {
    !matches!(text(pod, "/status/phase"), "Failed" | "Succeeded") && !items(pod, "/status/podIPs").is_empty()
}

pub(crate) fn is_ready(pod: &Value) -> bool {
    condition::holds(pod, "Ready")
}

/// Returns whether the Service publishes unready addresses.
pub(crate) fn publishes_all(service: &Value) -> bool {
    is_true(service, "/spec/publishNotReadyAddresses")
}

/// Returns the pod's address in an IP family.
pub(crate) fn address<'a>(pod: &'a Value, family: &str) -> Option<&'a str> {
    let addresses = items(pod, "/status/podIPs").iter().map(|ip| text(ip, "/ip"));
    addresses.into_iter().find(|ip| !ip.is_empty() && ip.contains(':') == (family == "IPv6"))
}

/// Returns the pod's hostname if its subdomain is this Service.
pub(crate) fn hostname<'a>(pod: &'a Value, service: &Value) -> Option<&'a str> {
    let hostname = text(pod, "/spec/hostname");
    (!hostname.is_empty() && text(pod, "/spec/subdomain") == meta::name(service)).then_some(hostname)
}

/// Returns the `targetRef` for a pod.
pub(crate) fn reference(pod: &Value) -> Value {
    json!({ "kind": "Pod", "name": meta::name(pod), "namespace": meta::namespace(pod), "uid": meta::uid(pod) })
}

/// Resolves a Service port's `targetPort` for this pod.
pub(crate) fn target(pod: &Value, port: &Value) -> Option<i64> {
    match port.get("targetPort") {
        Some(Value::String(name)) => named(pod, name, text(port, "/protocol")),
        Some(Value::Number(number)) => number.as_i64(),
        _ => port.get("port").and_then(Value::as_i64),
    }
}

/// Looks up a named port in the containers and sidecars.
fn named(pod: &Value, name: &str, protocol: &str) -> Option<i64> {
    let sidecars = items(pod, "/spec/initContainers").iter().filter(|one| text(one, "/restartPolicy") == "Always");
    let ports = items(pod, "/spec/containers").iter().chain(sidecars).flat_map(|one| items(one, "/ports"));
    let fits = |port: &&Value| {
        let own = text(port, "/protocol");
        text(port, "/name") == name && (if own.is_empty() { "TCP" } else { own }) == protocol
    };
    ports.into_iter().find(fits)?.get("containerPort")?.as_i64()
}

/// Returns owner references that make `owner` the controller.
pub(crate) fn owned_by(owner: &Value) -> Value {
    json!([{
        "apiVersion": meta::api_version(owner), "kind": meta::kind(owner), "name": meta::name(owner),
        "uid": meta::uid(owner), "controller": true, "blockOwnerDeletion": true,
    }])
}
