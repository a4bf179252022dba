//! Translates the Middlewares that an Ingress names into steps, in their order. See
//! <https://doc.traefik.io/traefik/reference/routing-configuration/kubernetes/ingress/>.
//!
//! Each type has a struct with the fields that Mesh knows. Any other field or type blocks the Ingress.

mod access;
mod error_page;
mod headers;
mod limits;
mod urls;

use api_json::Value;
use serde::Deserialize;

use super::annotations::{Annotations, Behaviour};
use super::traefik_objects::{Kind, Object, ObjectError, SpecError};
use super::values::Parsed;
use super::{Environment, tls_options};
use crate::options::{Pattern, Step};
use crate::settings::list;
use crate::source::{Dialect, Name};

pub(super) const ANNOTATION: &str = "traefik.ingress.kubernetes.io/router.middlewares";
const MIDDLEWARE: Kind = Kind { name: "Middleware", plural: "middlewares" };

/// Maximum Middlewares per Ingress, including chains. It also ends a chain that contains itself.
const MAX_MIDDLEWARES: usize = 32;

/// Maximum regular expressions in the Middlewares of one Ingress.
const MAX_PATTERNS: usize = 16;

/// Maximum encoded size of the steps of one Ingress, in bytes. Every node stores them.
const MAX_BYTES: usize = 256 << 10;

enum Support {
    Honoured(fn(&Value, &mut Pipeline, &Environment<'_>) -> Result<(), SpecError>),
    Chain,
    /// The same requests reach the same Service without it.
    Harmless,
    Refused,
}

/// Every type of Traefik 3.7.
const TYPES: &[(&str, Support)] = &[
    ("addPrefix", Support::Honoured(urls::add_prefix)),
    ("basicAuth", Support::Honoured(access::basic_auth)),
    ("buffering", Support::Honoured(limits::buffering)),
    ("chain", Support::Chain),
    ("circuitBreaker", Support::Harmless),
    ("compress", Support::Harmless),
    ("contentType", Support::Harmless),
    ("digestAuth", Support::Refused),
    ("encodedCharacters", Support::Honoured(urls::encoded_characters)),
    ("errors", Support::Honoured(error_page::errors)),
    ("forwardAuth", Support::Honoured(access::forward_auth)),
    ("grpcWeb", Support::Refused),
    ("headers", Support::Honoured(headers::headers)),
    ("inFlightReq", Support::Honoured(limits::in_flight)),
    ("ipAllowList", Support::Honoured(access::allowlist)),
    ("ipWhiteList", Support::Honoured(access::allowlist)),
    ("passTLSClientCert", Support::Refused),
    ("plugin", Support::Refused),
    ("rateLimit", Support::Honoured(limits::rate_limit)),
    ("redirectRegex", Support::Honoured(urls::redirect_regex)),
    ("redirectScheme", Support::Honoured(urls::redirect_scheme)),
    ("replacePath", Support::Honoured(urls::replace_path)),
    ("replacePathRegex", Support::Honoured(urls::replace_path_regex)),
    ("retry", Support::Harmless),
    ("stripPrefix", Support::Honoured(urls::strip_prefix)),
    ("stripPrefixRegex", Support::Honoured(urls::strip_prefix_regex)),
];

pub(super) fn read(annotations: &mut Annotations<'_>, behaviour: &mut Behaviour, environment: &Environment<'_>) {
    tls_options::read(annotations, environment);

    let mut pipeline = Pipeline::default();
    annotations.resolve(ANNOTATION, |references| {
        let mut add = |reference| pipeline.add(&MIDDLEWARE.resolve(environment, reference)?, environment);
        match environment.dialect {
            Dialect::Traefik => references.split(',').map(str::trim).try_for_each(&mut add),
            Dialect::Mesh | Dialect::Nginx => list(references).try_for_each(&mut add),
        }
    });
    for warning in pipeline.warnings {
        annotations.ignored(ANNOTATION, warning);
    }

    // The rule enforces the limit on a body of unknown length.
    for step in &pipeline.steps {
        if let Step::BodyLimit(bytes) = step {
            behaviour.rule.body_limit = Some(behaviour.rule.body_limit.unwrap_or(u64::MAX).min(*bytes));
        }
    }

    // With Middlewares, an Ingress of nginx's class leaves nginx's dialect, and would lose its default.
    if pipeline.buffers_requests || (environment.dialect == Dialect::Nginx && pipeline.middlewares > 0) {
        behaviour.options.buffers_requests.get_or_insert(true);
    }

    behaviour.needs_guard |= !pipeline.steps.is_empty();
    behaviour.options.steps = pipeline.steps;
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct ChainSpec {
    middlewares: Vec<Name>,
}

/// The steps so far, and how much of each limit they use.
#[derive(Default)]
struct Pipeline {
    steps: Vec<Step>,
    warnings: Vec<String>,
    buffers_requests: bool,
    /// The Middleware that is being translated.
    current: Name,
    middlewares: usize,
    patterns: usize,
    bytes: usize,
}

impl Pipeline {
    /// Appends the steps of a Middleware, or of all the Middlewares in a chain.
    fn add(&mut self, object: &Object, environment: &Environment<'_>) -> Result<(), ObjectError> {
        self.middlewares += 1;
        if self.middlewares > MAX_MIDDLEWARES {
            return Err(object.error(SpecError::Limit(MAX_MIDDLEWARES, "Middlewares")));
        }

        // The API server prunes a misspelt type, which leaves an empty spec.
        let types: Vec<_> = object.spec.as_object().into_iter().flatten().collect();
        if types.is_empty() || (types.len() > 1 && environment.dialect == Dialect::Traefik) {
            return Err(object.error(SpecError::Expected("spec", "exactly one type of Middleware")));
        }

        let environment = object.environment(environment);
        for (kind, spec) in types {
            self.current.clone_from(&object.name);

            match TYPES.iter().find(|(name, _)| name == kind).map(|(_, support)| support) {
                Some(Support::Honoured(translate)) => {
                    translate(spec, self, &environment).map_err(|error| object.error(error))?
                }
                Some(Support::Chain) => {
                    self.add_chain(ChainSpec::deserialize(spec).map_err(|error| object.error(error))?, &environment)?
                }
                Some(Support::Harmless) => self.warn(&format!("{kind} is not supported")),
                Some(Support::Refused) | None => return Err(object.error(SpecError::Unsupported(kind.clone()))),
            }
        }
        Ok(())
    }

    fn add_chain(&mut self, chain: ChainSpec, environment: &Environment<'_>) -> Result<(), ObjectError> {
        for mut link in chain.middlewares {
            if link.namespace.is_empty() {
                environment.namespace.clone_into(&mut link.namespace);
            }

            let object = if link.name.contains('@') {
                MIDDLEWARE.resolve(environment, &link.name)?
            } else {
                MIDDLEWARE.get(environment, &link)?
            };
            self.add(&object, environment)?;
        }
        Ok(())
    }

    fn push(&mut self, step: Step) -> Result<(), SpecError> {
        self.bytes += serde_json::to_vec(&step)?.len();
        if self.bytes > MAX_BYTES {
            return Err(SpecError::Limit(MAX_BYTES, "bytes of Middlewares"));
        }

        self.steps.push(step);
        Ok(())
    }

    fn pattern(&mut self, text: &str) -> Result<Pattern, SpecError> {
        self.patterns += 1;
        if self.patterns > MAX_PATTERNS {
            return Err(SpecError::Limit(MAX_PATTERNS, "regular expressions in Middlewares"));
        }

        Ok(Pattern::try_from(text.to_owned())?)
    }

    fn warn(&mut self, message: &str) {
        let Name { namespace, name } = &self.current;
        self.warnings.push(format!("Middleware {namespace}/{name}: {message} (the rest applies)"));
    }
}

fn parse_each<T>(items: &[String], parse: fn(&str) -> Parsed<T>) -> Parsed<Vec<T>> {
    items.iter().map(|item| parse(item)).collect()
}
