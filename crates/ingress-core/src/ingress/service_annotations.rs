//! Traefik's annotations on Services, and the ServersTransports that they name.

use std::sync::Arc;

use api_json::Value;
use api_views::{Service, ServicePort};
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::annotations::{Annotations, Behaviour, Problem};
use super::traefik_objects::{Kind, SpecError};
use super::values::{self, cookie_attribute};
use super::{Environment, secrets};
use crate::options::{Affinity, BackendTls, ServiceOptions};
use crate::source::{Backend, BackendProtocol, Dialect, Port};

const PREFIX: &str = "traefik.ingress.kubernetes.io/service.";
const SERVERS_TRANSPORT: Kind = Kind { name: "ServersTransport", plural: "serverstransports" };

/// Maximum CA Secrets of a ServersTransport.
const MAX_CAS: usize = 4;

/// Applies the annotations of a Service, whose `port` the Ingress names, to the backend that it resolved to.
pub(super) fn apply(
    service: &Service,
    port: &Port,
    backend: &mut Backend,
    behaviour: &mut Behaviour,
    environment: &Environment<'_>,
) {
    let named = match behaviour.service_protocols.get(service.metadata().name()) {
        Some(protocol) => *protocol,
        None => read(service, backend, behaviour, environment),
    };

    backend.speaks = match named {
        Some(protocol) => protocol,
        None if behaviour.backend_protocol != BackendProtocol::Http1 => behaviour.backend_protocol,
        None if environment.dialect == Dialect::Traefik && is_https(service, port) => BackendProtocol::Https,
        None => BackendProtocol::Http1,
    };
}

/// Traefik infers TLS from the number or the name of a Service's port.
fn is_https(service: &Service, port: &Port) -> bool {
    find_port(service, port).is_some_and(|listed| listed.port() == 443 || listed.name().starts_with("https"))
}

pub(super) fn find_port<'a>(service: &'a Service, port: &Port) -> Option<&'a ServicePort> {
    service.spec().ports().iter().find(|listed| match port {
        Port::Name(name) => listed.name() == name,
        Port::Number(number) => listed.port() == i64::from(*number),
    })
}

fn option(name: &str) -> String {
    format!("{PREFIX}{name}")
}

/// Adds a Service's affinity, transport and problems to `behaviour`. Returns the protocol that its annotations name.
fn read(
    service: &Service,
    backend: &Backend,
    behaviour: &mut Behaviour,
    environment: &Environment<'_>,
) -> Option<BackendProtocol> {
    let mut annotations = Annotations::with_prefix(service.as_value(), PREFIX, environment.dialect);
    let protocol = match annotations.choice(&option("serversscheme"), &["http", "https", "h2c"]) {
        Some("https") => Some(BackendProtocol::Https),
        Some("h2c") => Some(BackendProtocol::H2c),
        Some(_) => Some(behaviour.backend_protocol),
        None => None,
    };
    behaviour.service_protocols.insert(service.metadata().name().to_owned(), protocol);

    let affinity = sticky_cookie(&mut annotations);
    behaviour.options.affinity = behaviour.options.affinity.take().or(affinity);

    // The Service may also be behind a real Traefik, whose restrictions ingress-nginx would not see.
    if environment.dialect == Dialect::Nginx {
        return protocol;
    }

    let transport = annotations.resolve(&option("serverstransport"), |reference| {
        let object = SERVERS_TRANSPORT.resolve(environment, reference)?;
        transport(&object.spec, &object.environment(environment)).map_err(|error| object.error(error))
    });
    let hides_host = annotations.boolean(&option("passhostheader")) == Some(false);
    let options = ServiceOptions { hides_host, ..transport.unwrap_or_default() };
    if options != ServiceOptions::default() {
        behaviour.options.services.insert(backend.service.name.clone(), options);
    }

    for problem in annotations.into_problems() {
        let annotation = format!("{} of Service {}", problem.annotation, service.metadata().name());
        // The Ingress itself is well formed, so admission must not reject it.
        behaviour.service_problems.push(Problem { annotation, is_invalid: false, ..problem });
    }
    protocol
}

/// Reads Traefik's annotations for session affinity. Returns `None` if they do not turn it on.
fn sticky_cookie(annotations: &mut Annotations<'_>) -> Option<Affinity> {
    let field = |name: &str| option(&format!("sticky.cookie.{name}"));
    let name = annotations.parse(&field("name"), values::token);
    let path = annotations.parse(&field("path"), cookie_attribute).unwrap_or_else(|| "/".to_owned());

    let mut attributes = format!("; Path={path}");
    if annotations.flag(&field("httponly")) {
        attributes += "; HttpOnly";
    }
    if annotations.flag(&field("secure")) {
        attributes += "; Secure";
    }
    if let Some(policy) = annotations.parse(&field("samesite"), cookie_attribute) {
        attributes += &format!("; SameSite={policy}");
    }
    if let Some(domain) = annotations.parse(&field("domain"), cookie_attribute) {
        attributes += &format!("; Domain={domain}");
    }
    if let Some(age) = annotations.number::<i64>(&field("maxage"))
        && age != 0
    {
        attributes += &format!("; Max-Age={}", age.max(0));
    }

    // Without a cookie, this option does nothing in Traefik either.
    annotations.flag(&option("sticky"));
    let is_enabled = annotations.boolean(&option("sticky.cookie")).unwrap_or(name.is_some());

    let cookie = name.unwrap_or_else(|| Affinity::DEFAULT_COOKIE.to_owned());
    is_enabled.then_some(Affinity { cookie, attributes })
}

/// The supported fields of a ServersTransport. The others concern client certificates and the server's identity.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct TransportSpec {
    server_name: String,
    insecure_skip_verify: bool,
    #[serde(rename = "rootCAs")]
    root_cas: Vec<RootCa>,
    #[serde(rename = "rootCAsSecrets")]
    root_ca_secrets: Vec<String>,
    forwarding_timeouts: TimeoutsSpec,
    #[serde(rename = "maxIdleConnsPerHost")]
    _pool_size: IgnoredAny,
    #[serde(rename = "disableHTTP2")]
    _disables_http2: IgnoredAny,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RootCa {
    secret: String,
}

/// The other timeouts tune the connection pool.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct TimeoutsSpec {
    dial_timeout: Option<Value>,
    response_header_timeout: Option<Value>,
}

fn transport(spec: &Value, environment: &Environment<'_>) -> Result<ServiceOptions, SpecError> {
    let spec = TransportSpec::deserialize(spec)?;
    if spec.root_cas.len() + spec.root_ca_secrets.len() > MAX_CAS {
        return Err(SpecError::Limit(MAX_CAS, "CA Secrets for one Service"));
    }

    let names = spec.root_cas.iter().map(|ca| &ca.secret).chain(&spec.root_ca_secrets);
    let bundles = names.map(|name| secrets::traefik_ca(environment, name)).collect::<Result<Vec<_>, _>>()?;
    let tls = BackendTls {
        server_name: spec.server_name,
        verifies: !spec.insecure_skip_verify,
        cas: bundles.join("\n"),
        ..BackendTls::default()
    };

    let milliseconds = |timeout: Value| values::microseconds(&timeout).map(|microseconds| microseconds.div_ceil(1000));
    Ok(ServiceOptions {
        tls: Some(Arc::new(tls)),
        connect_timeout: spec.forwarding_timeouts.dial_timeout.map(milliseconds).transpose()?,
        response_timeout: spec.forwarding_timeouts.response_header_timeout.map(milliseconds).transpose()?,
        hides_host: false,
    })
}
