//! Follows each Service to the listeners of its pods.

use std::collections::{BTreeMap, BTreeSet};

use api::meta;
use api_views::{Pod, Service, ServicePort};
use ingress_core::{Name, Port};

use super::containers;
use super::context::Context;
use super::pods::PodState;
use super::sockets::{Listener, Transport};
use super::types::{Cause, Layer, WorkloadId};
use crate::View;
use crate::resource_ext::ResourceExt;
use crate::route_problems::targets;

/// How long a container may take to listen, in seconds. Without a readiness probe, it is ready before that.
const LISTEN_GRACE: i64 = 45;

/// Finds the Services that select a pod, without comparing the pod with every Service.
#[derive(Debug)]
pub struct ServiceIndex {
    /// Each Service is under the rarest label of its selector.
    by_label: BTreeMap<String, Vec<Service>>,
}

impl ServiceIndex {
    /// Indexes the Services that have a selector.
    pub fn new(services: impl Iterator<Item = Service>) -> Self {
        let services: Vec<Service> = services.filter(has_selector).collect();

        let mut uses: BTreeMap<String, usize> = BTreeMap::new();
        for label in services.iter().flat_map(selector_keys) {
            *uses.entry(label).or_default() += 1;
        }

        let mut by_label: BTreeMap<String, Vec<Service>> = BTreeMap::new();
        for service in services {
            let rarest = selector_keys(&service).min_by_key(|label| uses.get(label)).unwrap_or_default();
            by_label.entry(rarest).or_default().push(service);
        }
        Self { by_label }
    }

    /// Returns the Services whose selector matches the pod.
    pub fn selecting(&self, pod: &Pod) -> Vec<&Service> {
        let labels = meta::labels(pod.as_value()).map(|(key, value)| label_key(pod.namespace(), key, value));
        let candidates = labels.filter_map(|label| self.by_label.get(&label)).flatten();

        candidates
            .filter(|service| service.spec().selector().iter().all(|(key, value)| pod.label(key) == value.as_str()))
            .collect()
    }
}

fn has_selector(service: &Service) -> bool {
    !service.spec().selector().is_empty() && service.spec().type_() != "ExternalName"
}

fn selector_keys(service: &Service) -> impl Iterator<Item = String> {
    let selector = service.spec().selector().iter();
    selector.map(|(key, value)| label_key(service.namespace(), key, value.as_str().unwrap_or_default()))
}

fn label_key(namespace: &str, key: &str, value: &str) -> String {
    format!("{namespace} {key}={value}")
}

/// Returns the port of a pod that a Service port leads to, or `None` if the pod has no port of that name.
pub fn target_port(port: &ServicePort, pod: &Pod) -> Option<u16> {
    let number = match port.target_port().as_str() {
        Some(name) => {
            let mut declared = containers::specs(pod).flat_map(|container| container.ports());
            declared.find(|named| named.name() == name && named.protocol() == port.protocol())?.container_port()
        }
        None => port.target_port().as_i64().unwrap_or(port.port()),
    };
    u16::try_from(number).ok()
}

/// How clients reach the cluster's pods.
pub(super) struct Exposure {
    pub(super) index: ServiceIndex,
    /// For each Service that selects a pod, the names of its ports that lead to one.
    resolved_ports: BTreeMap<Name, BTreeSet<String>>,
    /// The ports that routes use, by Service.
    routed_ports: BTreeMap<Name, BTreeSet<Port>>,
}

impl Exposure {
    pub(super) fn new<'a>(view: &dyn View, pods: impl Iterator<Item = &'a Pod>) -> Self {
        let index = ServiceIndex::new(view.services().list(""));

        let mut resolved_ports: BTreeMap<Name, BTreeSet<String>> = BTreeMap::new();
        for pod in pods {
            for service in index.selecting(pod) {
                let resolved = service.spec().ports().iter().filter(|port| target_port(port, pod).is_some());
                resolved_ports.entry(name_of(service)).or_default().extend(resolved.map(|port| port.name().to_owned()));
            }
        }

        Self { index, resolved_ports, routed_ports: targets::routed_ports(view) }
    }

    pub(super) fn has_pods(&self, namespace: &str, service: &str) -> bool {
        self.resolved_ports.contains_key(&Name::new(namespace, service))
    }

    /// Assesses a ready pod by the Services that select it.
    pub(super) fn assess(&self, context: &Context<'_>, pod: &Pod, services: &[&Service]) -> PodState {
        let used: Vec<_> = services.iter().filter(|service| self.carries_traffic(service)).collect();
        let faults: Vec<Cause> = used.iter().filter_map(|service| self.check_service(context, pod, service)).collect();

        let serves_any = faults.len() < used.len();
        let Some(cause) = faults.into_iter().next() else { return PodState::Serving };

        let mut starts = containers::statuses(pod).map(|status| status.state().running().started_at());
        if cause.layer == Layer::Listener && !starts.all(|start| context.has_lasted(start, LISTEN_GRACE)) {
            return PodState::Changing;
        }

        if serves_any { PodState::PartlyServing(cause) } else { PodState::Failing(cause) }
    }

    /// Returns whether clients are expected to connect to a Service's ports.
    ///
    /// A headless Service only provides names, so its port is often a placeholder.
    fn carries_traffic(&self, service: &Service) -> bool {
        service.spec().cluster_ip() != "None" || self.routed_ports.contains_key(&name_of(service))
    }

    /// Returns why a Service does not work for a pod.
    ///
    /// Charts often declare ports for features that are off. So one working port is enough, unless a route uses another.
    fn check_service(&self, context: &Context<'_>, pod: &Pod, service: &Service) -> Option<Cause> {
        let mut first_fault = None;
        let mut has_working_port = false;

        for port in service.spec().ports() {
            match self.check_port(context, pod, service, port) {
                Some(cause) if self.is_routed(service, port) => return Some(cause),
                Some(cause) => first_fault = first_fault.or(Some(cause)),
                None => has_working_port = true,
            }
        }

        if has_working_port { None } else { first_fault }
    }

    fn is_routed(&self, service: &Service, port: &ServicePort) -> bool {
        let mut routed = self.routed_ports.get(&name_of(service)).into_iter().flatten();
        routed.any(|routed| targets::is_port(port, routed))
    }

    /// Returns why a Service's port does not reach a listener in the pod. Returns `None` if it does, or if that is
    /// unknown.
    fn check_port(&self, context: &Context<'_>, pod: &Pod, service: &Service, port: &ServicePort) -> Option<Cause> {
        let Some(number) = target_port(port, pod) else { return self.unknown_port_name(service, port) };

        let transport = Transport::of(port.protocol())?;
        let closed = context.observations.closed_ports.get(pod.spec().node_name())?.get(pod.uid())?;
        let closed = closed.iter().find(|closed| closed.transport == transport && closed.port == number)?;

        let finding = closed.listener.describe(transport, number);
        let message = format!("Service {} leads to pod {}, but {finding}", service.name(), pod.name());
        let fix = match closed.listener {
            Listener::LoopbackOnly => "make the application listen on 0.0.0.0 or ::",
            _ => "make the Service's targetPort and protocol match the application's, or read the pod's log",
        };
        Some(Cause { layer: Layer::Listener, ..super::types::pod_cause(pod, message) }.with_fix(fix))
    }

    /// Reports a named `targetPort` that none of the Service's pods declares.
    fn unknown_port_name(&self, service: &Service, port: &ServicePort) -> Option<Cause> {
        // A name is also a way to send a port's traffic to only some of the selected pods.
        if self.resolved_ports.get(&name_of(service))?.contains(port.name()) {
            return None;
        }

        let name = port.target_port().as_str()?;
        let message =
            format!("Service {} has the targetPort {name}, but no pod has a port of that name", service.name());
        Some(cause(service, message).with_fix("name the container's port, or correct the Service's targetPort"))
    }
}

/// Reports the Service that has a workload's name, given that it selects no pod.
pub(super) fn wrong_selector(context: &Context<'_>, id: &WorkloadId, pods: &[Pod]) -> Option<Cause> {
    let service = context.view.services().get(&id.namespace, &id.name).filter(has_selector)?;

    // A database's operator labels the primary only after its start.
    if !pods.iter().any(|pod| context.is_older_than(pod, LISTEN_GRACE)) {
        return None;
    }

    let message = format!("the selector of Service {} matches no pod", id.name);
    Some(cause(&service, message).with_fix("make the Service's selector match the pods' labels"))
}

fn cause(service: &Service, message: String) -> Cause {
    Cause::new(Layer::Service, "Service", service.namespace(), service.name(), message)
}

fn name_of(service: &Service) -> Name {
    Name::new(service.namespace(), service.name())
}
