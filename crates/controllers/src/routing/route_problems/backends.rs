//! Follows a route to its pods: the Service, its port, its endpoints, and the policies in between.

use std::collections::BTreeSet;

use api::kinds::endpoint_slice::{ENDPOINT_SLICE, SERVICE_NAME};
use api_views::{EndpointSlice, ServicePort};
use ingress_core::{Name, Port, Source};

use super::{Problem, Reporting, policies};
use crate::View;

/// How many of a Service's pods are checked against network policies. Replicas rarely differ.
const PODS_CHECKED_MAX: usize = 8;

/// A ready endpoint.
struct Target {
    /// The pod's name. Empty for an endpoint outside the cluster.
    pod: String,
    port: u16,
}

pub(super) fn check(view: &dyn View, source: &Source, policies: &policies::Checker<'_>) -> Vec<Problem> {
    let check = |(name, port): (&Name, &Port)| {
        Some(Problem { service: Some(name.clone()), ..check_port(view, name, port, policies)? })
    };
    service_ports(source).into_iter().filter_map(check).collect()
}

/// Returns the Service ports that a source's requests depend on, including its authentication server.
fn service_ports(source: &Source) -> BTreeSet<(&Name, &Port)> {
    let canaries = source.canaries.iter().chain(source.dedicated.iter().flat_map(|part| &part.canaries));
    let mut backends: Vec<_> = canaries.map(|canary| &canary.backend).collect();

    // The backend of an Ingress that only redirects is often a placeholder.
    if source.options.as_ref().is_none_or(|options| options.redirect.is_none()) {
        let routes = source.routes.iter().chain(source.dedicated.iter().flat_map(|part| &part.routes));
        backends.extend(routes.flat_map(|route| &route.rules).flat_map(|rule| &rule.backends));
        backends.retain(|backend| backend.weight > 0);
    }

    let authentication = source.options.iter().flat_map(|options| &options.access.external);
    backends.extend(authentication.flat_map(|server| &server.backend));

    // A backend without a name was rejected, and reported, during translation.
    backends.retain(|backend| backend.external.is_none() && !backend.service.name.is_empty());
    backends.into_iter().map(|backend| (&backend.service, &backend.port)).collect()
}

/// Returns the first obstacle between the proxy and the pods behind a Service's port.
fn check_port(view: &dyn View, name: &Name, port: &Port, policies: &policies::Checker<'_>) -> Option<Problem> {
    let subject = format!("Service {}/{}", name.namespace, name.name);
    let port_text = match port {
        Port::Number(number) => number.to_string(),
        Port::Name(name) => format!("{name:?}"),
    };

    let Some(service) = view.services().get(&name.namespace, &name.name) else {
        let message = format!("{subject} does not exist; create it, or correct the backend's name");
        return Some(Problem::new("ServiceNotFound", message));
    };

    let Some(service_port) = service.spec().ports().iter().find(|candidate| is_port(candidate, port)) else {
        let message = format!("{subject} has no TCP port {port_text}; use the name or number of one of its ports");
        return Some(Problem::new("ServicePortNotFound", message));
    };

    let targets = ready_targets(view, name, service_port.name());
    if targets.is_empty() {
        let message =
            format!("{subject} has no ready endpoints for port {port_text}; check its pods, selector and targetPort");
        return Some(Problem::new("NoEndpoints", message).reported(Reporting::IfLasting));
    }

    targets.iter().find_map(|target| policies.check(name, &target.pod, target.port))
}

pub(crate) fn is_port(candidate: &ServicePort, port: &Port) -> bool {
    let is_tcp = matches!(candidate.protocol(), "" | "TCP");

    match port {
        Port::Number(number) => is_tcp && candidate.port() == i64::from(*number),
        Port::Name(name) => is_tcp && candidate.name() == name,
    }
}

/// Returns the first few ready endpoints of a Service port.
fn ready_targets(view: &dyn View, service: &Name, port_name: &str) -> Vec<Target> {
    let mut targets = Vec::new();

    for slice in view.labelled(&ENDPOINT_SLICE, &service.namespace, &[(SERVICE_NAME, &service.name)]) {
        let slice = EndpointSlice::of(&slice);
        let port = slice.ports().iter().find(|port| port.name() == port_name);
        let Some(port) = port.and_then(|port| u16::try_from(port.port()).ok()) else { continue };

        let ready = slice.endpoints().iter().filter(|endpoint| endpoint.conditions().ready_opt() != Some(false));
        let ready = ready.take(PODS_CHECKED_MAX - targets.len());
        targets.extend(ready.map(|endpoint| Target { pod: endpoint.target_ref().name().to_owned(), port }));
    }

    targets
}
