//! Resolves an Ingress's backends, including ExternalName Services and the URLs of authentication servers.

use std::collections::BTreeMap;

use api::kinds::network_policy::NETWORK_POLICY;
use api::kinds::read::{items, text};
use api::kinds::service::SERVICE;
use api::meta;
use api_json::Value;
use api_views::{NetworkPolicy, Service};
use auth::exposure::is_restricted;

use super::annotations::Behaviour;
use super::{Environment, service_annotations};
use crate::reach::Reach;
use crate::source::{Backend, BackendProtocol, Name, Port};
use crate::template::Template;

/// The annotation with which a Service offers itself as an authentication server to all namespaces.
const AUTH_SERVER: &str = "mesh.dev/auth-server";

const SETTINGS: &str = "ConfigMap kube-system/mesh-ingress";

/// The Services of one Ingress. Each is looked up once.
pub(super) struct Services<'a> {
    environment: &'a Environment<'a>,
    known: BTreeMap<Name, Value>,
}

impl<'a> Services<'a> {
    pub(super) fn new(environment: &'a Environment<'a>) -> Self {
        Self { environment, known: BTreeMap::new() }
    }

    /// Translates a backend, and adds its Service's annotations to `behaviour`.
    pub(super) fn backend(&mut self, backend: &Value, behaviour: &mut Behaviour) -> Result<Backend, String> {
        let (environment, name) = (self.environment, text(backend, "/service/name"));
        if name.is_empty() {
            return Err("a backend must be a Service".to_owned());
        }
        let port = match text(backend, "/service/port/name") {
            "" => Port::Number(number(&backend["service"]["port"]["number"]).unwrap_or_default()),
            name => Port::Name(name.to_owned()),
        };
        let name = Name::new(environment.namespace, name);
        let service = self.known.entry(name.clone()).or_insert_with(|| service(environment, &name).unwrap_or_default());
        let service = Service::of(service);

        let mut backend = Backend { service: name, port: port.clone(), weight: 1, ..Backend::default() };
        if service.spec().type_() == "ExternalName" {
            backend = follow(environment, service, backend)?;
        }

        service_annotations::apply(service, &port, &mut backend, behaviour, environment);
        Ok(backend)
    }
}

fn service(environment: &Environment<'_>, name: &Name) -> Option<Value> {
    environment.get(SERVICE.group, SERVICE.plural, name)
}

fn number(port: &Value) -> Option<u16> {
    port.as_u64()?.try_into().ok()
}

/// Points a backend at the target of its ExternalName Service.
fn follow(environment: &Environment<'_>, alias: &Value, backend: Backend) -> Result<Backend, String> {
    let is_named = |port: &&Value| match &backend.port {
        Port::Name(name) => text(port, "/name") == name,
        Port::Number(own) => number(&port["port"]) == Some(*own),
    };
    let listed = items(alias, "/spec/ports").iter().find(is_named);
    let port = listed.and_then(|port| number(&port["targetPort"]).or(number(&port["port"]))).map(Port::Number);
    let (port, host) = (port.unwrap_or(backend.port), text(alias, "/spec/externalName").trim_end_matches('.'));
    let denied = |why: String| Err(format!("Service {} leads to {host}, {why}", meta::name(alias)));
    match cluster_service(environment, host) {
        // Otherwise a tenant could publish another tenant's Service without its authentication.
        Some(target) if target.namespace != environment.namespace && !environment.settings.cross_namespace_backends => {
            denied(format!("which is in another namespace; to allow this, set cross-namespace-backends in {SETTINGS}"))
        }
        Some(service) => Ok(Backend { service, port, ..backend }),
        None if !environment.settings.external_backends => {
            denied(format!("but {SETTINGS} turns off external-backends"))
        }
        None if matches!(port, Port::Name(_)) => {
            denied("but it does not list the port that the Ingress names".to_owned())
        }
        None => {
            // The author of the Ingress chooses the port only if the Service does not list it.
            let is_tenants = is_restricted(alias) || (environment.is_restricted && listed.is_none());
            let reach = if is_tenants { Reach::Outside } else { Reach::Nodes };
            Ok(Backend { port, external: Some(host.to_owned()), reach, ..backend })
        }
    }
}

/// Returns the Service that a host name resolves to in a pod.
fn cluster_service(environment: &Environment<'_>, host: &str) -> Option<Name> {
    let labels: Vec<&str> = host.split('.').collect();
    let (name, is_certain) = match labels[..] {
        [name] => (Name::new(environment.namespace, name), false),
        [name, namespace] => (Name::new(namespace, name), false),
        [name, namespace, "svc", ref domain @ ..] => (Name::new(namespace, name), matches!(domain, [] | [.., "local"])),
        _ => return None,
    };
    // Anyone who can create a namespace named `com` could otherwise receive the requests for `example.com`.
    let is_public =
        matches!(labels[..], [_, top] if top.len() == 2 || ["com", "net", "org", "dev", "app"].contains(&top));
    (is_certain || !is_public && service(environment, &name).is_some()).then_some(name)
}

/// Returns the server that a URL names, or `None` if its host is that of the request.
pub(super) fn of_url(environment: &Environment<'_>, url: &Template) -> Result<Option<Backend>, String> {
    let (scheme, rest) = url.as_str().split_once("://").unwrap_or_default();
    let authority = rest.split(['/', '?']).next().unwrap_or_default();
    if ["$host", "$http_host", "$best_http_host", "$server_name"].contains(&authority) {
        return Ok(None);
    }
    // The client would otherwise choose the server that approves its request.
    if authority.contains(['$', '@']) || scheme.contains('$') {
        return Err("the scheme and host must be constant, unless the host is $host".to_owned());
    }
    let authority: http::uri::Authority =
        authority.parse().map_err(|_| format!("{authority:?} is not a valid host"))?;
    let (default, speaks) =
        if scheme == "https" { (443, BackendProtocol::Https) } else { (80, BackendProtocol::Http1) };
    let backend = Backend {
        port: Port::Number(authority.port_u16().unwrap_or(default)),
        weight: 1,
        speaks,
        ..Backend::default()
    };
    let host = crate::host::of_authority(authority.as_str());

    if let Some(service) = cluster_service(environment, &host) {
        return server_in_cluster(environment, Backend { service, ..backend }).map(Some);
    }
    if !environment.settings.external_backends {
        return Err(format!("{host} is outside the cluster, and {SETTINGS} turns off external-backends"));
    }

    let reach = if environment.is_restricted { Reach::Websites } else { Reach::Nodes };
    Ok(Some(Backend { external: Some(host), reach, ..backend }))
}

/// Checks that the author of a URL may use the Service that it names.
fn server_in_cluster(environment: &Environment<'_>, backend: Backend) -> Result<Backend, String> {
    let Name { namespace, name } = &backend.service;
    let server = Service::from(service(environment, &backend.service).unwrap_or_default());
    let is_permitted = !environment.is_restricted
        || namespace == environment.namespace
        || environment.settings.cross_namespace_backends
        || meta::annotation(&server, AUTH_SERVER) == Some("true");

    if server.spec().type_() == "ExternalName" {
        let backend = follow(environment, &server, backend)?;
        return Ok(if is_permitted { backend } else { Backend { reach: Reach::Outside, ..backend } });
    }

    // A policy that admits the proxy means to admit its own namespace's routes, and not any tenant's requests.
    if !is_permitted && isolates_pods(environment, namespace) {
        return Err(format!(
            "namespace {namespace} has a NetworkPolicy; to let other namespaces use its Service {name}, annotate the \
             Service with {AUTH_SERVER}=true"
        ));
    }
    Ok(backend)
}

/// Returns whether any NetworkPolicy in a namespace limits incoming connections.
fn isolates_pods(environment: &Environment<'_>, namespace: &str) -> bool {
    let prefix = api::key::namespace(NETWORK_POLICY.group, NETWORK_POLICY.plural, namespace);
    let policies = (environment.lookup)(&prefix).unwrap_or_default();

    let policies = policies.as_array().into_iter().flatten().map(NetworkPolicy::of);
    policies.flat_map(|policy| policy.spec().policy_types()).any(|direction| direction == "Ingress")
}

#[cfg(test)]
mod tests;
