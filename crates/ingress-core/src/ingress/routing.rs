//! The annotations of ingress-nginx and Traefik that decide which rule a request matches, and which path is forwarded.

use api::meta;
use api_views::Ingress;

use super::annotations::Annotations;
use super::values::line;
use crate::regex;
use crate::settings::{boolean, list};
use crate::source::{Dialect, EntryPoints, PathMatcher, Routing, ToHttps};
use crate::target::is_host_name;

const NGINX: &str = "nginx.ingress.kubernetes.io/";
const TRAEFIK: &str = "traefik.ingress.kubernetes.io/";

const ENTRY_POINTS: &str = "traefik.ingress.kubernetes.io/router.entrypoints";
const MIDDLEWARES: &str = "traefik.ingress.kubernetes.io/router.middlewares";
const PATH_MATCHER: &str = "traefik.ingress.kubernetes.io/router.pathmatcher";
const PRIORITY: &str = "traefik.ingress.kubernetes.io/router.priority";
const RULE_SYNTAX: &str = "traefik.ingress.kubernetes.io/router.rulesyntax";
const TLS: &str = "traefik.ingress.kubernetes.io/router.tls";
const TLS_SETTINGS: &str = "traefik.ingress.kubernetes.io/router.tls.";

/// Maximum names in `server-alias`. Each is compiled as a host.
const MAX_ALIASES: usize = 100;

/// Traefik reserves the priorities above this one.
const MAX_PRIORITY: i64 = i64::MAX - 1000;

/// Maximum length of `rewrite-target`, and of the captures in it. Together they bound the rewritten path.
const TARGET_BYTES: usize = 4096;
const TARGET_CAPTURES: usize = 16;

/// The routing annotations of one Ingress.
#[derive(Debug, Default)]
pub(super) struct RoutingAnnotations {
    pub(super) routing: Routing,
    pub(super) to_https: ToHttps,
    pub(super) use_regex: bool,
    pub(super) rewrite_target: Option<String>,
    /// Host patterns.
    pub(super) aliases: Vec<String>,
    pub(super) app_root: Option<String>,
    pub(super) www_redirect: bool,
}

#[derive(Debug, thiserror::Error)]
enum InvalidValue {
    #[error("{0:?} must be a host name or a wildcard such as *.example.com")]
    Alias(String),
    #[error("must have at most {MAX_ALIASES} items")]
    TooManyAliases,
    #[error("must be a path that starts with /")]
    AppRoot,
    #[error("must have at most {TARGET_BYTES} bytes and {TARGET_CAPTURES} captures")]
    LongTarget,
    #[error("variables are not supported (use the captures $1 to $9)")]
    Variable,
    #[error("{0:?} is not supported (use web or websecure)")]
    EntryPoints(String),
    #[error("must be a whole number up to {MAX_PRIORITY}")]
    Priority,
    #[error("must be Path, PathPrefix or PathRegexp")]
    PathMatcher,
    #[error("Traefik rejects the path {0:?}, because its expressions have no look-around or backreferences")]
    PathRegexp(String),
    #[error("only v3 is supported")]
    RuleSyntax,
}

impl RoutingAnnotations {
    /// Reads the annotations of an Ingress whose class has the dialect `class`.
    ///
    /// Charts often carry annotations for several controllers, and those of the other one are ignored where that is
    /// safe. If the Ingress depends on them, it gets Mesh's dialect, in which all annotations apply.
    pub(super) fn read(annotations: &mut Annotations<'_>, ingress: &Ingress, class: Dialect) -> Self {
        let routing = Routing {
            dialect: class,
            for_nginx: class == Dialect::Nginx || has_annotation(ingress, NGINX),
            for_traefik: class == Dialect::Traefik || has_annotation(ingress, TRAEFIK),
            has_tls: !ingress.spec().tls().is_empty(),
            ..Routing::default()
        };
        let mut parsed = Self {
            routing,
            aliases: annotations.parse("server-alias", |text| aliases(text, class)).unwrap_or_default(),
            app_root: annotations.parse("app-root", app_root),
            www_redirect: annotations.flag("from-to-www-redirect"),
            ..Self::default()
        };

        parsed.read_expressions(annotations, ingress);
        parsed.read_router(annotations, ingress);
        parsed.read_ports(annotations, ingress, class);
        parsed
    }

    /// Whether the Ingress's own paths are regular expressions.
    pub(super) fn has_expressions(&self) -> bool {
        self.use_regex || self.rewrite_target.is_some()
    }

    /// Reads `use-regex` and `rewrite-target`, which turn paths into regular expressions. Traefik has neither, so an
    /// Ingress of its class that relies on them gets Mesh's dialect.
    fn read_expressions(&mut self, annotations: &mut Annotations<'_>, ingress: &Ingress) {
        let is_traefik = self.routing.dialect == Dialect::Traefik;
        if is_traefik && (paths(ingress).all(regex::is_plain) || has_annotation(ingress, PATH_MATCHER)) {
            return ignore(annotations, &["use-regex", "rewrite-target"], "Traefik");
        }

        self.use_regex = annotations.flag("use-regex");
        self.rewrite_target = annotations.parse("rewrite-target", line);
        if let Some(Err(error)) = self.rewrite_target.as_deref().map(check_rewrite_target) {
            annotations.unusable("rewrite-target", error.to_string());
        }
        // The Ingress is blocked then, and the block must cover whatever its paths could have matched.
        self.use_regex |= annotations.has_problem("use-regex") || annotations.has_problem("rewrite-target");

        self.routing.regex_root = self.use_regex || self.rewrite_target.as_deref().is_some_and(|target| target != "/");
        if is_traefik && self.has_expressions() {
            self.routing.dialect = Dialect::Mesh;
        }
    }

    /// Reads Traefik's annotations for priority and path matching. On nginx's class they count only together with
    /// Middlewares, and the Ingress then gets Mesh's dialect.
    fn read_router(&mut self, annotations: &mut Annotations<'_>, ingress: &Ingress) {
        if self.routing.dialect == Dialect::Nginx {
            if !has_annotation(ingress, MIDDLEWARES) {
                return ignore(annotations, &[PRIORITY, PATH_MATCHER, RULE_SYNTAX], "ingress-nginx");
            }
            self.routing.dialect = Dialect::Mesh;
        }

        // Zero means the default.
        self.routing.priority = annotations.resolve(PRIORITY, priority).filter(|priority| *priority != 0);
        self.routing.path_matcher = annotations.resolve(PATH_MATCHER, path_matcher);
        annotations.resolve(RULE_SYNTAX, |text| match text {
            "v3" | "default" => Ok(()),
            _ => Err(InvalidValue::RuleSyntax),
        });

        if self.routing.path_matcher == Some(PathMatcher::Regex)
            && let Some(path) = paths(ingress).find(|path| regex::needs_backtracking(path))
        {
            annotations.unusable(PATH_MATCHER, InvalidValue::PathRegexp(path.to_owned()).to_string());
        }
    }

    /// Decides which ports serve the Ingress, and whether port 80 redirects.
    fn read_ports(&mut self, annotations: &mut Annotations<'_>, ingress: &Ingress, class: Dialect) {
        let named = annotations.resolve(ENTRY_POINTS, entry_points);
        let has_router_tls = annotations.resolve(TLS, boolean).unwrap_or_else(|| has_annotation(ingress, TLS_SETTINGS));
        let is_https_only = has_router_tls || named == Some(EntryPoints::Https);
        self.routing.entry_points = match named {
            _ if self.routing.dialect == Dialect::Nginx => EntryPoints::Both,
            Some(EntryPoints::Http) if has_router_tls => EntryPoints::Neither,
            Some(EntryPoints::Http) => EntryPoints::Http,
            _ if is_https_only => EntryPoints::Https,
            _ => EntryPoints::Both,
        };

        // Traefik redirects only if a Middleware says so.
        let expects_http = class == Dialect::Traefik
            || self.routing.entry_points == EntryPoints::Http
            || (named.is_some() && !self.routing.for_nginx);
        let redirects = annotations.parse("ssl-redirect", boolean).unwrap_or(!expects_http);
        self.to_https = if annotations.flag("force-ssl-redirect") || is_https_only {
            ToHttps::Always
        } else if redirects {
            ToHttps::WithCertificate
        } else {
            ToHttps::Never
        };

        // Mesh's redirects always preserve a trailing slash. Reading the annotation keeps it from being reported.
        annotations.flag("preserve-trailing-slash");
    }
}

fn has_annotation(ingress: &Ingress, prefix: &str) -> bool {
    // Traefik ignores the case of these names.
    let is_named = |name: &str| regex::starts_with(name.as_bytes(), prefix.as_bytes(), true);
    meta::annotations(ingress.as_value()).any(|(name, value)| is_named(name) && !value.trim().is_empty())
}

fn paths(ingress: &Ingress) -> impl Iterator<Item = &str> {
    ingress.spec().rules().iter().flat_map(|rule| rule.http().paths()).map(|path| path.path())
}

fn ignore(annotations: &mut Annotations<'_>, names: &[&str], controller: &str) {
    for name in names {
        if annotations.text(name).is_some() {
            annotations
                .ignored(name, format!("this class follows {controller}, which ignores it (class mesh applies it)"));
        }
    }
}

fn aliases(text: &str, class: Dialect) -> Result<Vec<String>, InvalidValue> {
    if list(text).nth(MAX_ALIASES).is_some() {
        return Err(InvalidValue::TooManyAliases);
    }

    let mut patterns = Vec::new();
    for alias in list(&text.to_ascii_lowercase()) {
        if !is_host_name(alias.strip_prefix("*.").unwrap_or(alias)) {
            return Err(InvalidValue::Alias(alias.to_owned()));
        }
        patterns.push(alias.to_owned());

        // Unlike the wildcard of a rule, this one matches several labels in nginx.
        if class == Dialect::Nginx && alias.starts_with('*') {
            patterns.push(format!("*{alias}"));
        }
    }
    Ok(patterns)
}

fn app_root(text: &str) -> Result<String, InvalidValue> {
    line(text).ok().filter(|path| path.starts_with('/')).ok_or(InvalidValue::AppRoot)
}

fn check_rewrite_target(target: &str) -> Result<(), InvalidValue> {
    if target.len() > TARGET_BYTES || target.matches('$').count() > TARGET_CAPTURES {
        return Err(InvalidValue::LongTarget);
    }

    let is_variable = |name: &str| name.starts_with(|first: char| first.is_ascii_alphabetic() || "_{".contains(first));
    if target.split('$').skip(1).any(is_variable) {
        return Err(InvalidValue::Variable);
    }
    Ok(())
}

fn entry_points(text: &str) -> Result<EntryPoints, InvalidValue> {
    let has = |names: [&str; 2]| list(text).any(|name| names.contains(&name));
    match (has(["web", "http"]), has(["websecure", "https"])) {
        (true, true) => Ok(EntryPoints::Both),
        (true, false) => Ok(EntryPoints::Http),
        (false, true) => Ok(EntryPoints::Https),
        // It may be a port that only an internal network reaches.
        (false, false) => Err(InvalidValue::EntryPoints(text.to_owned())),
    }
}

fn priority(text: &str) -> Result<i64, InvalidValue> {
    text.parse().ok().filter(|priority| *priority <= MAX_PRIORITY).ok_or(InvalidValue::Priority)
}

fn path_matcher(text: &str) -> Result<PathMatcher, InvalidValue> {
    let all = [PathMatcher::Exact, PathMatcher::Prefix, PathMatcher::Regex];
    all.into_iter().find(|matcher| matcher.name().eq_ignore_ascii_case(text)).ok_or(InvalidValue::PathMatcher)
}
