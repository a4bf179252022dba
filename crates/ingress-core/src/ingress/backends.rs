//! Resolves an Ingress's backends, including ExternalName Services and the URLs of authentication servers.

mod names;

use std::collections::BTreeMap;

use api::kinds::network_policy::NETWORK_POLICY;
use api::kinds::service::SERVICE;
use api::meta;
use api_views::{IngressBackend, NetworkPolicy, Service, ServicePort};
use auth::exposure::is_restricted;
use names::Resolved;

use super::annotations::Behaviour;
use super::{Environment, HTTP, HTTPS, service_annotations};
use crate::reach::Reach;
use crate::source::{Backend, BackendProtocol, Name, Port};
use crate::template::Template;

/// The annotation with which a Service offers itself as an authentication server to all namespaces.
const AUTH_SERVER: &str = "mesh.dev/auth-server";

const SETTINGS: &str = "ConfigMap kube-system/mesh-ingress";

/// Why a backend or an authentication server cannot be used.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(super) enum BackendError {
    #[error("a backend must be a Service")]
    NotAService,
    #[error("Service {service} leads to {host}, {problem}")]
    ExternalName { service: String, host: String, problem: ExternalNameProblem },
    #[error("the scheme and host must be constant, unless the host is $host")]
    VariableHost,
    #[error("{0:?} is not a valid host")]
    InvalidHost(String),
    #[error("{0} is outside the cluster, and {SETTINGS} turns off external-backends")]
    OutsideCluster(String),
    #[error("{0} names a single pod; use a Service that selects the pod")]
    Pod(String),
    #[error("{0} is both a Service and a public domain; write \"{0}.svc\" for the Service, or \"{0}.\" for the domain")]
    Ambiguous(String),
    #[error(
        "namespace {} has a NetworkPolicy; to let other namespaces use its Service {}, annotate the Service with \
         {AUTH_SERVER}=true",
        .0.namespace,
        .0.name
    )]
    Isolated(Name),
}

/// Why the target of an ExternalName Service cannot be used.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(super) enum ExternalNameProblem {
    #[error("which is in another namespace; to allow this, set cross-namespace-backends in {SETTINGS}")]
    OtherNamespace,
    #[error("but {SETTINGS} turns off external-backends")]
    OutsideCluster,
    #[error("but it does not list the port that the Ingress names")]
    UnlistedPort,
}

/// The Services of one Ingress. Each is looked up once.
pub(super) struct Services<'a> {
    environment: &'a Environment<'a>,
    cache: BTreeMap<Name, Service>,
}

impl<'a> Services<'a> {
    pub(super) fn new(environment: &'a Environment<'a>) -> Self {
        Self { environment, cache: BTreeMap::new() }
    }

    /// Translates a backend, and adds its Service's annotations to `behaviour`.
    pub(super) fn backend(
        &mut self,
        backend: &IngressBackend,
        behaviour: &mut Behaviour,
    ) -> Result<Backend, BackendError> {
        let environment = self.environment;
        let reference = backend.service();
        if reference.name().is_empty() {
            return Err(BackendError::NotAService);
        }

        let port = match reference.port().name() {
            "" => Port::Number(reference.port().number().try_into().unwrap_or_default()),
            name => Port::Name(name.to_owned()),
        };
        let name = Name::new(environment.namespace, reference.name());
        let service = self.cache.entry(name.clone()).or_insert_with(|| service(environment, &name));

        let mut backend = Backend { service: name, port: port.clone(), weight: 1, ..Backend::default() };
        if service.spec().type_() == "ExternalName" {
            backend = follow(environment, service, backend)?;
        }

        service_annotations::apply(service, &port, &mut backend, behaviour, environment);
        Ok(backend)
    }
}

/// Returns a null view if the Service does not exist.
fn service(environment: &Environment<'_>, name: &Name) -> Service {
    environment.get(SERVICE.group(), SERVICE.plural(), name).unwrap_or_default().into()
}

/// Returns the number of the target port, or that of the Service's port if the target has none.
fn target_port(port: &ServicePort) -> Option<Port> {
    let number = port.target_port().as_i64().or(port.port_opt())?;
    number.try_into().ok().map(Port::Number)
}

/// Points a backend at the target of its ExternalName Service.
fn follow(environment: &Environment<'_>, alias: &Service, backend: Backend) -> Result<Backend, BackendError> {
    let listed = service_annotations::find_port(alias, &backend.port);
    let port = listed.and_then(target_port).unwrap_or(backend.port);
    let host = alias.spec().external_name().trim_end_matches('.');
    let denied = |problem| BackendError::ExternalName {
        service: alias.metadata().name().to_owned(),
        host: host.to_owned(),
        problem,
    };

    if let Some(service) = cluster_service(environment, alias.spec().external_name())? {
        // Otherwise a tenant could publish another tenant's Service without its authentication.
        if service.namespace != environment.namespace && !environment.settings.cross_namespace_backends {
            return Err(denied(ExternalNameProblem::OtherNamespace));
        }
        return Ok(Backend { service, port, ..backend });
    }

    if !environment.settings.external_backends {
        return Err(denied(ExternalNameProblem::OutsideCluster));
    }
    if matches!(port, Port::Name(_)) {
        return Err(denied(ExternalNameProblem::UnlistedPort));
    }

    // The author of the Ingress chooses the port only if the Service does not list it.
    let is_tenants = is_restricted(alias.as_value()) || (environment.is_restricted && listed.is_none());
    let reach = if is_tenants { Reach::Outside } else { Reach::Nodes };
    Ok(Backend { port, external: Some(host.to_owned()), reach, ..backend })
}

/// Returns the Service that a host name resolves to in a pod.
fn cluster_service(environment: &Environment<'_>, host: &str) -> Result<Option<Name>, BackendError> {
    match names::resolve(environment, &host.to_ascii_lowercase()) {
        Resolved::Service(service) => Ok(Some(service)),
        Resolved::Pod => Err(BackendError::Pod(host.to_owned())),
        Resolved::Outside => Ok(None),
    }
}

/// Returns the server that a URL names, or `None` if its host is that of the request.
pub(super) fn of_url(environment: &Environment<'_>, url: &Template) -> Result<Option<Backend>, BackendError> {
    let (scheme, rest) = url.as_str().split_once("://").unwrap_or_default();
    let authority = rest.split(['/', '?']).next().unwrap_or_default();
    if ["$host", "$http_host", "$best_http_host", "$server_name"].contains(&authority) {
        return Ok(None);
    }
    // The client would otherwise choose the server that approves its request.
    if authority.contains(['$', '@']) || scheme.contains('$') {
        return Err(BackendError::VariableHost);
    }

    let authority: http::uri::Authority =
        authority.parse().map_err(|_| BackendError::InvalidHost(authority.to_owned()))?;
    let is_https = scheme == "https";
    let backend = Backend {
        port: Port::Number(authority.port_u16().unwrap_or(if is_https { HTTPS } else { HTTP })),
        weight: 1,
        speaks: if is_https { BackendProtocol::Https } else { BackendProtocol::Http1 },
        ..Backend::default()
    };
    let host = crate::host::of_authority(authority.as_str());

    if let Some(service) = cluster_service(environment, authority.host())? {
        // The owner of the namespace `io` must not be able to approve the requests for `https://example.io`.
        let is_domain = host.split_once('.').is_some_and(|(_, rest)| names::is_top_level_domain(rest));
        if is_domain && backend.port == Port::Number(HTTPS) && service.namespace != environment.namespace {
            return Err(BackendError::Ambiguous(host));
        }

        return server_in_cluster(environment, Backend { service, ..backend }).map(Some);
    }
    if !environment.settings.external_backends {
        return Err(BackendError::OutsideCluster(host));
    }

    let reach = if environment.is_restricted { Reach::Websites } else { Reach::Nodes };
    Ok(Some(Backend { external: Some(host), reach, ..backend }))
}

/// Checks that the author of a URL may use the Service that it names.
fn server_in_cluster(environment: &Environment<'_>, backend: Backend) -> Result<Backend, BackendError> {
    let namespace = &backend.service.namespace;
    let server = service(environment, &backend.service);
    let is_permitted = !environment.is_restricted
        || namespace == environment.namespace
        || environment.settings.cross_namespace_backends
        || meta::annotation(server.as_value(), AUTH_SERVER) == Some("true");

    if server.spec().type_() == "ExternalName" {
        let backend = follow(environment, &server, backend)?;
        return Ok(if is_permitted { backend } else { Backend { reach: Reach::Outside, ..backend } });
    }

    // A policy that admits the proxy means to admit its own namespace's routes, and not any tenant's requests.
    if !is_permitted && isolates_pods(environment, namespace) {
        return Err(BackendError::Isolated(backend.service));
    }
    Ok(backend)
}

/// Returns whether any NetworkPolicy in a namespace limits incoming connections.
fn isolates_pods(environment: &Environment<'_>, namespace: &str) -> bool {
    let prefix = api::key::namespace(NETWORK_POLICY.group(), NETWORK_POLICY.plural(), namespace);
    let policies = (environment.lookup)(&prefix).unwrap_or_default();

    let policies = policies.as_array().into_iter().flatten().map(NetworkPolicy::of);
    policies.flat_map(|policy| policy.spec().policy_types()).any(|direction| direction == "Ingress")
}

#[cfg(test)]
mod tests;
