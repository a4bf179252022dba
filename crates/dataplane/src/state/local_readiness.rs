//! Corrects the conditions of this node's own endpoints with what its kubelet observes (ADR 137).
//!
//! The kubelet is the source of those conditions, so with a voter in reach this only anticipates the next update.

use std::collections::{BTreeMap, BTreeSet};

use api::kinds::endpoint_slice::SERVICE_NAME;
use api::meta;
use api_json::Value;
use api_views::{EndpointSlice, Service};
use net_pod::dataplane::ObjectKind;
use net_pod::dataplane::wire::{LocalPod, ObjectRef};

use super::references::slice_of_pods;

type Objects = BTreeMap<ObjectRef, Vec<u8>>;

/// The pods of this node, as the kubelet last reported them.
#[derive(Debug, Default)]
pub(super) struct LocalReadiness {
    pods: BTreeSet<LocalPod>,
}

impl LocalReadiness {
    /// Replaces the pods, and returns the EndpointSlices that may read differently now.
    pub(super) fn replace(&mut self, pods: BTreeSet<LocalPod>, objects: &Objects) -> Vec<ObjectRef> {
        let changed: Vec<&LocalPod> = self.pods.symmetric_difference(&pods).collect();
        let affected = objects.iter().filter(|(object, json)| changed.iter().any(|pod| may_list(object, json, pod)));
        let affected = affected.map(|(object, _)| object.clone()).collect();

        self.pods = pods;
        affected
    }

    /// Returns an object as Services, DNS and the ingress proxy must see it.
    pub(super) fn read(&self, object: &ObjectRef, objects: &Objects) -> Option<Vec<u8>> {
        let json = objects.get(object)?;

        Some(self.corrected(object, json, objects).unwrap_or_else(|| json.clone()))
    }

    /// Returns an EndpointSlice in which the conditions of local endpoints follow the kubelet's report. Returns `None`
    /// if the object needs no correction, is not a slice of a Service's pods, or cannot be parsed.
    fn corrected(&self, object: &ObjectRef, json: &[u8], objects: &Objects) -> Option<Vec<u8>> {
        let mut pods: Vec<&LocalPod> = self.pods.iter().filter(|pod| may_list(object, json, pod)).collect();
        if pods.is_empty() {
            return None;
        }

        // Host-network pods share one address, so the selector must tell them apart.
        let slice = slice_of_pods(json)?;
        let service = service_of(&object.namespace, &slice, objects)?;
        pods.retain(|pod| selects(&service, pod));

        let mut corrected = None;
        for (index, endpoint) in slice.endpoints().iter().enumerate() {
            let address = endpoint.addresses().first()?.as_str()?;
            let owners = pods.iter().filter(|pod| pod.addresses.iter().any(|pod_address| pod_address == address));
            // The endpoint serves if any local pod with its address is ready.
            let Some(is_serving) = owners.map(|pod| pod.is_ready).max() else { continue };
            if is_serving == endpoint.conditions().serving() {
                continue;
            }

            let is_ready = is_serving && !endpoint.conditions().terminating();
            let conditions = &mut corrected.get_or_insert_with(|| slice.to_value())["endpoints"][index]["conditions"];
            conditions["serving"] = is_serving.into();
            conditions["ready"] = (is_ready || service.spec().publish_not_ready_addresses()).into();
        }

        corrected.map(|slice| slice.to_string().into_bytes())
    }
}

/// Returns whether an object can be an EndpointSlice that lists a pod, without parsing it.
fn may_list(object: &ObjectRef, json: &[u8], pod: &LocalPod) -> bool {
    object.kind == ObjectKind::EndpointSlice
        && object.namespace == pod.namespace
        && str::from_utf8(json).is_ok_and(|json| pod.addresses.iter().any(|address| json.contains(address)))
}

fn service_of(namespace: &str, slice: &EndpointSlice, objects: &Objects) -> Option<Service> {
    let name = meta::label(slice.as_value(), SERVICE_NAME)?.to_owned();
    let json = objects.get(&ObjectRef { kind: ObjectKind::Service, namespace: namespace.to_owned(), name })?;

    serde_json::from_slice::<Value>(json).ok().map(Service::from)
}

fn selects(service: &Service, pod: &LocalPod) -> bool {
    let selector = service.spec().selector();
    selector.iter().all(|(key, value)| pod.labels.get(key.as_str()).map(String::as_str) == value.as_str())
}

#[cfg(test)]
mod tests {
    use api::kinds::endpoint_slice::MANAGED_BY;
    use api_json::json;
    use net_pod::services::Slice;

    use super::*;
    use crate::state::{DataPlaneState, Follower};

    fn pod(app: &str, is_ready: bool) -> LocalPod {
        let labels = BTreeMap::from([("app".to_owned(), app.to_owned())]);
        LocalPod { namespace: "n".into(), labels, addresses: vec!["10.42.1.2".into()], is_ready }
    }

    /// Returns whether DNS learns of a ready endpoint after the kubelet has reported `pod`.
    fn is_ready(conditions: &Value, publishes_all: bool, pod: LocalPod) -> bool {
        let service = json!({ "spec": { "selector": { "app": "web" }, "publishNotReadyAddresses": publishes_all } });
        let slice = json!({
            "metadata": { "labels": { MANAGED_BY: "endpointslice-controller.k8s.io", SERVICE_NAME: "web" } },
            "addressType": "IPv4",
            "endpoints": [{ "addresses": ["10.42.1.2"], "conditions": conditions }],
        });

        let state = DataPlaneState::new(None);
        for (kind, json) in [(ObjectKind::Service, service), (ObjectKind::EndpointSlice, slice)] {
            let object = ObjectRef { kind, namespace: "n".into(), name: "web".into() };
            state.set_object(object, Some(json.to_string().into_bytes()));
        }
        state.take_changed(Follower::Dns);

        let persisted = state.persisted();
        state.set_local_pods(BTreeSet::from([pod]));
        assert_eq!(state.persisted(), persisted);

        let (_, json) = state.take_changed(Follower::Dns).pop().unwrap();
        Slice::read_any(&json.unwrap()).unwrap().unwrap().endpoints[0].ready
    }

    #[test]
    fn local_endpoints_follow_the_kubelet() {
        let ready = json!({ "ready": true, "serving": true });
        let unready = json!({ "ready": false, "serving": false });
        let terminating = json!({ "ready": false, "serving": false, "terminating": true });

        assert!(!is_ready(&ready, false, pod("web", false)));
        assert!(is_ready(&unready, false, pod("web", true)));
        assert!(!is_ready(&terminating, false, pod("web", true)));
        assert!(is_ready(&ready, true, pod("web", false)));
        assert!(!is_ready(&unready, false, pod("another-host-network-pod", true)));
    }
}
