//! Traefik's Ingress annotations and the Middlewares that they name. See
//! <https://doc.traefik.io/traefik/reference/routing-configuration/kubernetes/ingress/>.
//!
//! Access checks always run before changes to the request, whatever the order of the Middlewares.

use api::kinds::read::{entries, is_true, items, plain, text};
use api_json::Value;

use super::annotations::{Annotations, Behaviour, line, token};
use super::snippet::request_header;
use super::{Environment, auth, backends};
use crate::options::{BasicAuth, ExternalAuth, Rate};
use crate::settings::{list, ranges};
use crate::source::{Cors, Filter, HeaderChange, Name, PathChange, Rewrite, ToHttps};
use crate::template::Template;

/// The API groups of Middlewares.
pub const GROUPS: [&str; 2] = ["traefik.io", "traefik.containo.us"];

const ENTRY_POINTS: &str = "traefik.ingress.kubernetes.io/router.entrypoints";
const MIDDLEWARES: &str = "traefik.ingress.kubernetes.io/router.middlewares";

/// Besides its own, an Ingress may use the Middlewares of these namespaces.
const SHARED_NAMESPACES: [&str; 3] = ["default", "kube-system", "traefik"];

/// Maximum Middlewares per Ingress, including chains. It also ends a chain that contains itself.
const MAX_MIDDLEWARES: usize = 32;

type Apply = fn(&Value, &mut Behaviour, &Environment<'_>) -> Result<(), String>;

/// Each supported type, with its supported fields. Any other field may restrict access, so it blocks the Ingress.
const TYPES: &[(&str, &[&str], Apply)] = &[
    ("basicAuth", &["secret", "realm", "removeHeader", "headerField"], basic_auth),
    ("forwardAuth", &["address", "authResponseHeaders", "trustForwardHeader", "maxResponseBodySize"], forward_auth),
    ("ipAllowList", &["sourceRange"], allowlist),
    ("ipWhiteList", &["sourceRange"], allowlist),
    ("redirectScheme", &["scheme", "permanent", "port"], redirect_scheme),
    ("stripPrefix", &["prefixes", "forceSlash"], |spec, out, _| {
        texts(spec, "/prefixes", line).map(|prefixes| out.options.strip_prefixes.extend(prefixes))
    }),
    ("addPrefix", &["prefix"], |spec, out, _| {
        line(text(spec, "/prefix")).map(|prefix| out.options.add_prefix = prefix)
    }),
    ("replacePath", &["path"], |spec, out, _| {
        let path = Some(PathChange::Full(line(text(spec, "/path"))?));
        out.rule.filters.push(Filter::Rewrite(Rewrite { host: None, path }));
        Ok(())
    }),
    ("headers", HEADER_FIELDS, headers),
    ("rateLimit", &["average", "burst", "period"], rate_limit),
    ("buffering", &["maxRequestBodyBytes", "memRequestBodyBytes", "memResponseBodyBytes"], |spec, out, _| {
        out.rule.body_limit = spec["maxRequestBodyBytes"].as_u64().filter(|bytes| *bytes > 0);
        Ok(())
    }),
];

/// Types without which an Ingress is safe to serve.
const IGNORED: &[&str] =
    &["compress", "retry", "errors", "circuitBreaker", "contentType", "inFlightReq", "redirectRegex"];

const HEADER_FIELDS: &[&str] = &[
    "customRequestHeaders",
    "customResponseHeaders",
    "stsSeconds",
    "stsIncludeSubdomains",
    "stsPreload",
    "forceSTSHeader",
    "frameDeny",
    "customFrameOptionsValue",
    "contentTypeNosniff",
    "browserXssFilter",
    "contentSecurityPolicy",
    "referrerPolicy",
    "permissionsPolicy",
    "accessControlAllowOriginList",
    "accessControlAllowMethods",
    "accessControlAllowHeaders",
    "accessControlExposeHeaders",
    "accessControlAllowCredentials",
    "accessControlMaxAge",
    "addVaryHeader",
    "hostsProxyHeaders",
    "sslRedirect",
];

pub(super) fn read(notes: &mut Annotations<'_>, out: &mut Behaviour, environment: &Environment<'_>) {
    notes.resolve(ENTRY_POINTS, |value| {
        let has = |names: [&str; 2]| list(value).any(|one| names.contains(&one));
        match (has(["web", "http"]), has(["websecure", "https"])) {
            (true, _) => {}
            (false, true) => out.rule.to_https = ToHttps::Always,
            // It may be a port that only an internal network reaches.
            (false, false) => return Err(format!("{value:?} is not supported (use web or websecure)")),
        }
        Ok(())
    });
    let Some(references) = notes.text(MIDDLEWARES) else { return };
    out.needs_guard = true;
    let mut chain = Chain { environment, ignored: Vec::new(), count: 0 };
    if let Err(why) = list(references).try_for_each(|reference| chain.apply(&locate(environment, reference)?, out)) {
        notes.unusable(MIDDLEWARES, why);
    }
    chain.ignored.into_iter().for_each(|why| notes.ignored(MIDDLEWARES, why));
}

/// Resolves `NAMESPACE-NAME@kubernetescrd`. Both parts can contain hyphens, so the longest permitted namespace wins.
fn locate(environment: &Environment<'_>, reference: &str) -> Result<Name, String> {
    let joined = reference.strip_suffix("@kubernetescrd");
    let joined = joined.ok_or_else(|| {
        format!("{reference} is not supported (use a Middleware object, NAMESPACE-NAME@kubernetescrd)")
    })?;
    let names =
        permitted(environment).filter_map(|ns| Some(Name::new(ns, joined.strip_prefix(ns)?.strip_prefix('-')?)));
    names.max_by_key(|name| name.namespace.len()).ok_or_else(|| not_permitted(environment, joined))
}

fn permitted<'a>(environment: &Environment<'a>) -> impl Iterator<Item = &'a str> + use<'a> {
    SHARED_NAMESPACES.into_iter().chain([environment.namespace])
}

fn not_permitted(environment: &Environment<'_>, name: &str) -> String {
    format!(
        "Middleware {name} must be in one of the namespaces {}",
        permitted(environment).collect::<Vec<_>>().join(", ")
    )
}

struct Chain<'a> {
    environment: &'a Environment<'a>,
    ignored: Vec<String>,
    count: usize,
}

impl Chain<'_> {
    fn apply(&mut self, name: &Name, out: &mut Behaviour) -> Result<(), String> {
        let described = format!("Middleware {}/{}", name.namespace, name.name);
        self.count += 1;
        if self.count > MAX_MIDDLEWARES {
            return Err(format!("more than {MAX_MIDDLEWARES} Middlewares apply"));
        }
        let object = GROUPS.iter().find_map(|group| self.environment.get(group, "middlewares", name));
        let object = object.ok_or_else(|| format!("{described} does not exist"))?;
        let own = Environment { namespace: &name.namespace, ..*self.environment };
        for (kind, spec) in entries(&object, "/spec") {
            if kind == "chain" {
                for link in items(spec, "/middlewares") {
                    let namespace = link["namespace"].as_str().filter(|ns| !ns.is_empty()).unwrap_or(&name.namespace);
                    permitted(&own)
                        .find(|ns| *ns == namespace)
                        .ok_or_else(|| not_permitted(&own, text(link, "/name")))?;
                    self.apply(&Name::new(namespace, text(link, "/name")), out)?;
                }
            } else if IGNORED.contains(&kind) {
                self.ignored.push(format!("{described}: {kind} is not supported (the other Middlewares apply)"));
            } else {
                let found = TYPES.iter().find(|(known, ..)| *known == kind);
                let (_, fields, apply) = found.ok_or_else(|| format!("{described}: {kind} is not supported"))?;
                let mut set = spec.as_object().into_iter().flatten().map(|(field, _)| &**field);
                if let Some(field) = set.find(|field| !fields.contains(field)) {
                    return Err(format!("{described}: {kind}.{field} is not supported"));
                }
                apply(spec, out, &own).map_err(|why| format!("{described}: {kind}: {why}"))?;
            }
        }
        Ok(())
    }
}

fn texts(spec: &Value, pointer: &str, parse: fn(&str) -> Result<String, String>) -> Result<Vec<String>, String> {
    items(spec, pointer).iter().map(|item| parse(item.as_str().unwrap_or_default())).collect()
}

/// Replacing an earlier check would drop it.
fn set_once<T>(slot: &mut Option<T>, value: T) -> Result<(), String> {
    slot.replace(value).map_or(Ok(()), |_| Err("an Ingress can have only one check of this type".to_owned()))
}

fn basic_auth(spec: &Value, out: &mut Behaviour, environment: &Environment<'_>) -> Result<(), String> {
    let secret = auth::secret(environment, &Name::new(environment.namespace, text(spec, "/secret")))?;
    let users = match entries(&secret, "/data").collect::<Vec<_>>()[..] {
        [(key, _)] => auth::password_file(&auth::file(&secret, key)?)?,
        _ => return Err("the Secret must have one key, with the output of `htpasswd -nB USER`".to_owned()),
    };
    let header = Some(text(spec, "/headerField")).filter(|name| !name.is_empty());
    let basic = BasicAuth {
        realm: line(spec["realm"].as_str().unwrap_or("traefik"))?,
        users,
        forwards_credentials: !is_true(spec, "/removeHeader"),
        user_header: header.map(request_header).transpose()?.unwrap_or_default(),
    };
    set_once(&mut out.options.access.basic, basic)
}

fn forward_auth(spec: &Value, out: &mut Behaviour, environment: &Environment<'_>) -> Result<(), String> {
    let url = auth::url(text(spec, "/address"))?;
    let external = ExternalAuth {
        backend: backends::of_url(environment, &url)?,
        url,
        response_headers: texts(spec, "/authResponseHeaders", request_header)?,
        relays_denial: true,
        ..ExternalAuth::default()
    };
    set_once(&mut out.options.access.external, external)
}

fn allowlist(spec: &Value, out: &mut Behaviour, _: &Environment<'_>) -> Result<(), String> {
    let allowed = ranges(&texts(spec, "/sourceRange", line)?.join(","))?;
    if allowed.is_empty() || !out.rule.clients.is_empty() {
        return Err("an Ingress needs exactly one sourceRange that is not empty".to_owned());
    }
    out.rule.clients = allowed;
    Ok(())
}

fn redirect_scheme(spec: &Value, out: &mut Behaviour, _: &Environment<'_>) -> Result<(), String> {
    if text(spec, "/scheme") != "https" || !["", "443"].contains(&text(spec, "/port")) {
        return Err("only a redirect to https on port 443 is supported".to_owned());
    }
    out.rule.to_https = ToHttps::Always;
    Ok(())
}

fn rate_limit(spec: &Value, out: &mut Behaviour, _: &Environment<'_>) -> Result<(), String> {
    let period = match &spec["period"] {
        Value::Null => Some(1_000_000),
        period => {
            let period = plain(period);
            let period: Option<jiff::SignedDuration> = period.parse().or_else(|_| format!("{period}s").parse()).ok();
            period.and_then(|period| u64::try_from(period.as_micros()).ok())
        }
    };
    let period = period.ok_or("period must be a duration such as 1m")?;
    if let Some(average) = spec["average"].as_u64().filter(|average| *average > 0) {
        let burst = spec["burst"].as_u64().unwrap_or(1).max(1).try_into().unwrap_or(u32::MAX);
        out.options.limits.rates.push(Rate { interval: period / average, burst });
        out.options.limits.status = 429;
    }
    Ok(())
}

fn headers(spec: &Value, out: &mut Behaviour, _: &Environment<'_>) -> Result<(), String> {
    for (name, value) in entries(spec, "/customRequestHeaders") {
        out.options.request_headers.push((request_header(name)?, Template::parse(&plain(value))?));
    }
    let flag = |pointer: &str, value: &str| if is_true(spec, pointer) { value.to_owned() } else { String::new() };
    let strict = spec["stsSeconds"].as_u64().filter(|seconds| *seconds > 0).map(|seconds| {
        format!(
            "max-age={seconds}{}{}",
            flag("/stsIncludeSubdomains", "; includeSubDomains"),
            flag("/stsPreload", "; preload")
        )
    });
    let standard = [
        ("strict-transport-security", strict.unwrap_or_default()),
        ("x-frame-options", flag("/frameDeny", "DENY")),
        ("x-frame-options", text(spec, "/customFrameOptionsValue").to_owned()),
        ("x-content-type-options", flag("/contentTypeNosniff", "nosniff")),
        ("x-xss-protection", flag("/browserXssFilter", "1; mode=block")),
        ("content-security-policy", text(spec, "/contentSecurityPolicy").replace('\n', " ")),
        ("referrer-policy", text(spec, "/referrerPolicy").to_owned()),
        ("permissions-policy", text(spec, "/permissionsPolicy").to_owned()),
    ];
    let custom = entries(spec, "/customResponseHeaders").map(|(name, value)| (name, plain(value)));
    let mut change = HeaderChange::default();
    for (name, value) in standard.into_iter().filter(|(_, value)| !value.is_empty()).chain(custom) {
        match value.trim() {
            "" => change.remove.push(token(name)?),
            value => change.set.push((token(name)?, line(value)?)),
        }
    }
    out.rule.filters.push(Filter::ResponseHeaders(change));
    let origins = texts(spec, "/accessControlAllowOriginList", line)?;
    if !origins.is_empty() {
        out.rule.filters.push(Filter::Cors(Cors {
            methods: texts(spec, "/accessControlAllowMethods", token)?,
            headers: texts(spec, "/accessControlAllowHeaders", token)?,
            exposed: texts(spec, "/accessControlExposeHeaders", token)?,
            credentials: is_true(spec, "/accessControlAllowCredentials") && !origins.iter().any(|one| one == "*"),
            max_age: spec["accessControlMaxAge"].as_u64().unwrap_or_default(),
            origins,
        }));
    }
    if is_true(spec, "/sslRedirect") {
        out.rule.to_https = ToHttps::Always;
    }
    Ok(())
}
