//! The `errors` Middleware, which is also how oauth2-proxy shows its sign-in page.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use api_json::{Value, json};
use serde::Deserialize;

use super::{Pipeline, SpecError, parse_each};
use crate::ingress::Environment;
use crate::ingress::annotations::Behaviour;
use crate::ingress::backends::Services;
use crate::ingress::values::{Parsed, ValueError, line};
use crate::options::{ErrorPage, Step};
use crate::source::{Backend, BackendProtocol};

/// Maximum placeholders in a query. Each can expand to the request's whole URL.
const MAX_PLACEHOLDERS: usize = 8;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct ErrorsSpec {
    status: Vec<String>,
    status_rewrites: BTreeMap<String, u16>,
    service: ServiceSpec,
    query: String,
    error_request_headers: Option<Vec<String>>,
}

/// The other fields tune load balancing.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ServiceSpec {
    kind: String,
    namespace: String,
    name: String,
    port: Value,
    scheme: String,
}

pub(super) fn errors(spec: &Value, pipeline: &mut Pipeline, environment: &Environment<'_>) -> Result<(), SpecError> {
    let spec = ErrorsSpec::deserialize(spec)?;
    if spec.query.matches('{').count() > MAX_PLACEHOLDERS {
        return Err(SpecError::Limit(MAX_PLACEHOLDERS, "placeholders in a query"));
    }

    // Without the page, the client gets the original error.
    let backend = match backend(&spec.service, environment) {
        Ok(backend) => backend,
        Err(error) => {
            pipeline.warn(&error.to_string());
            return Ok(());
        }
    };

    let rewrites = spec.status_rewrites.iter().map(|(range, status)| Ok((status_range(range)?, *status)));
    pipeline.push(Step::ErrorPage(Box::new(ErrorPage {
        statuses: parse_each(&spec.status, status_range)?,
        rewrites: rewrites.collect::<Parsed<_>>()?,
        backend,
        target: format!("/{}", line(spec.query.trim_start_matches('/'))?),
        request_headers: spec.error_request_headers,
    })))
}

fn backend(service: &ServiceSpec, environment: &Environment<'_>) -> Result<Backend, SpecError> {
    if !["", "Service"].contains(&service.kind.as_str()) {
        return Err(SpecError::Unsupported(service.kind.clone()));
    }

    // The page is public, so this would publish another tenant's Service.
    let namespace = if service.namespace.is_empty() { environment.namespace } else { &service.namespace };
    if namespace != environment.namespace && !environment.settings.cross_namespace_backends {
        return Err(SpecError::Expected(
            "the Service",
            "in the same namespace, unless cross-namespace-backends is set",
        ));
    }

    let port_field = if service.port.is_string() { "name" } else { "number" };
    let reference = json!({ "service": { "name": service.name, "port": { port_field: service.port } } });
    let environment = Environment { namespace, ..*environment };
    let backend = Services::new(&environment).backend(&reference.into(), &mut Behaviour::default())?;

    let speaks = match service.scheme.as_str() {
        "http" => BackendProtocol::Http1,
        "https" => BackendProtocol::Https,
        "h2c" => BackendProtocol::H2c,
        _ => backend.speaks,
    };
    Ok(Backend { speaks, ..backend })
}

fn status_range(text: &str) -> Parsed<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));

    match (first.parse(), last.parse()) {
        (Ok(first), Ok(last)) => Ok(first..=last),
        _ => Err(ValueError::Item(text.to_owned(), "a status or a range such as 500-599")),
    }
}
