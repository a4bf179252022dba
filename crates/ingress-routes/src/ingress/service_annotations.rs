//! Traefik's annotations on Services, and the ServersTransports that they name.

use std::sync::Arc;

use api_json::Value;
use api_views::Service;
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
    out: &mut Behaviour,
    environment: &Environment<'_>,
) {
    let named = match out.service_protocols.get(service.metadata().name()) {
        Some(protocol) => *protocol,
        None => read(service, backend, out, environment),
    };

    let implied =
        (environment.dialect == Dialect::Traefik && is_https(service, port)).then_some(BackendProtocol::Https);
    let annotated = Some(out.backend_protocol).filter(|protocol| *protocol != BackendProtocol::Http1);
    backend.speaks = named.or(annotated).or(implied).unwrap_or_default();
}

/// Traefik infers TLS from the number or the name of a Service's port.
fn is_https(service: &Service, port: &Port) -> bool {
    let listed = service.spec().ports().iter().find(|listed| match port {
        Port::Name(name) => listed.name() == name,
        Port::Number(number) => listed.port() == i64::from(*number),
    });

    listed.is_some_and(|listed| listed.port() == 443 || listed.name().starts_with("https"))
}

fn option(name: &str) -> String {
    format!("{PREFIX}{name}")
}

/// Returns the protocol that the annotations name.
fn read(
    service: &Service,
    backend: &Backend,
    out: &mut Behaviour,
    environment: &Environment<'_>,
) -> Option<BackendProtocol> {
    let mut notes = Annotations::with_prefix(service, PREFIX, environment.dialect);
    let protocol = match notes.choice(&option("serversscheme"), &["http", "https", "h2c"]) {
        Some("https") => Some(BackendProtocol::Https),
        Some("h2c") => Some(BackendProtocol::H2c),
        Some(_) => Some(out.backend_protocol),
        None => None,
    };
    out.service_protocols.insert(service.metadata().name().to_owned(), protocol);

    let affinity = sticky_cookie(&mut notes);
    out.options.affinity = out.options.affinity.take().or(affinity);

    // The Service may also be behind a real Traefik, whose restrictions ingress-nginx would not see.
    if environment.dialect == Dialect::Nginx {
        return protocol;
    }

    let transport = notes.resolve(&option("serverstransport"), |reference| {
        let object = SERVERS_TRANSPORT.resolve(environment, reference)?;
        transport(&object.spec, &object.environment(environment)).map_err(|error| object.error(error))
    });
    let hides_host = notes.boolean(&option("passhostheader")) == Some(false);
    let options = ServiceOptions { hides_host, ..transport.unwrap_or_default() };
    if options != ServiceOptions::default() {
        out.options.services.insert(backend.service.name.clone(), options);
    }

    for problem in notes.into_problems() {
        let annotation = format!("{} of Service {}", problem.annotation, service.metadata().name());
        // The Ingress itself is well formed, so admission must not reject it.
        out.service_problems.push(Problem { annotation, is_invalid: false, ..problem });
    }
    protocol
}

fn sticky_cookie(notes: &mut Annotations<'_>) -> Option<Affinity> {
    let field = |name: &str| option(&format!("sticky.cookie.{name}"));
    let name = notes.parse(&field("name"), values::token);
    let path = notes.parse(&field("path"), cookie_attribute).unwrap_or_else(|| "/".to_owned());
    let attributes = [
        Some(format!("; Path={path}")),
        notes.flag(&field("httponly")).then(|| "; HttpOnly".to_owned()),
        notes.flag(&field("secure")).then(|| "; Secure".to_owned()),
        notes.parse(&field("samesite"), cookie_attribute).map(|policy| format!("; SameSite={policy}")),
        notes.parse(&field("domain"), cookie_attribute).map(|domain| format!("; Domain={domain}")),
        notes.number::<i64>(&field("maxage")).filter(|age| *age != 0).map(|age| format!("; Max-Age={}", age.max(0))),
    ];

    // Without a cookie, this option does nothing in Traefik either.
    notes.flag(&option("sticky"));
    let is_enabled = notes.boolean(&option("sticky.cookie")).unwrap_or(name.is_some());

    let cookie = name.unwrap_or_else(|| Affinity::DEFAULT_COOKIE.to_owned());
    is_enabled.then(|| Affinity { cookie, attributes: attributes.into_iter().flatten().collect() })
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
    let tls =
        BackendTls { server_name: spec.server_name, verifies: !spec.insecure_skip_verify, cas: bundles.join("\n") };

    let milliseconds = |timeout: Value| values::microseconds(&timeout).map(|microseconds| microseconds.div_ceil(1000));
    Ok(ServiceOptions {
        tls: Some(Arc::new(tls)),
        connect_timeout: spec.forwarding_timeouts.dial_timeout.map(milliseconds).transpose()?,
        response_timeout: spec.forwarding_timeouts.response_header_timeout.map(milliseconds).transpose()?,
        hides_host: false,
    })
}
