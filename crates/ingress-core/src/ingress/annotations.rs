//! Hands an object's annotations to their readers, and decides what follows from one that is invalid or unsupported.
//!
//! If such an annotation affects routing or access, the Ingress is blocked and its paths respond with 503. Any other has
//! no effect. Both are reported (ADR 126).

mod catalog;
mod unknown;

use std::collections::BTreeMap;
use std::fmt::Display;

use api::meta;
use api_json::Value;
use api_views::Ingress;
use catalog::{Impact, NGINX_PREFIX, Support, TRAEFIK_PREFIX};

use super::values::{self, ValueError};
use crate::options::{Canary, Options};
use crate::source::{BackendProtocol, Dialect, Rule, ToHttps};

/// Annotations of other controllers, each with the value that disables plain HTTP.
const TLS_ONLY: &[(&str, &str)] = &[
    ("kubernetes.io/ingress.allow-http", "false"),
    ("ingress.kubernetes.io/force-ssl-redirect", "true"),
    ("haproxy.org/ssl-redirect", "true"),
    ("nginx.org/redirect-to-https", "true"),
    ("konghq.com/protocols", "https"),
];

/// An annotation that is not honoured.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The annotation's name.
    pub annotation: String,
    /// The reason.
    pub why: String,
    /// Whether its value is malformed. Otherwise it is unsupported, or an object that it names is unusable.
    pub is_invalid: bool,
    /// The consequence.
    pub effect: Effect,
}

/// The consequence of an annotation that is not honoured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    /// The Ingress is served without it.
    Ignored,
    /// The Ingress's paths respond with 503.
    BlocksPaths,
    /// All paths of the Ingress's hosts respond with 503.
    BlocksHosts,
}

/// The combined effect of an Ingress's annotations.
#[derive(Debug, Default)]
pub(super) struct Behaviour {
    /// What every rule starts from.
    pub(super) rule: Rule,
    pub(super) options: Options,
    /// Whether serving the Ingress without `options` is unsafe even though they deny no request.
    pub(super) needs_guard: bool,
    pub(super) backend_protocol: BackendProtocol,
    pub(super) passthrough: bool,
    pub(super) canary: Option<Canary>,
    /// The Services whose annotations have been read, each with the protocol that they name.
    pub(super) service_protocols: BTreeMap<String, Option<BackendProtocol>>,
    /// The problems with those annotations.
    pub(super) service_problems: Vec<Problem>,
}

impl Behaviour {
    /// Whether the Ingress admits only some clients.
    pub(super) fn is_restricted(&self) -> bool {
        !self.rule.clients.is_empty() || !self.rule.refused_clients.is_empty() || self.options.is_restricted()
    }
}

/// The annotations that have not been read yet, and the problems found so far.
pub(super) struct Annotations<'a> {
    unread: BTreeMap<String, &'a str>,
    dialect: Dialect,
    problems: Vec<Problem>,
}

/// Adds ingress-nginx's prefix to a name that has none.
fn qualified(name: &str) -> String {
    if name.contains('/') { name.to_owned() } else { format!("{NGINX_PREFIX}{name}") }
}

impl<'a> Annotations<'a> {
    pub(super) fn of(ingress: &'a Ingress, dialect: Dialect) -> Self {
        Self::with_prefix(ingress.as_value(), "", dialect)
    }

    /// Takes only the annotations whose names start with `prefix`.
    pub(super) fn with_prefix(object: &'a Value, prefix: &str, dialect: Dialect) -> Self {
        let mut annotations = Self { unread: BTreeMap::new(), dialect, problems: Vec::new() };

        for (name, value) in meta::annotations(object) {
            // Traefik ignores the case of its options.
            let name = if name.starts_with(TRAEFIK_PREFIX) { name.to_ascii_lowercase() } else { name.to_owned() };
            if !name.starts_with(prefix) {
                continue;
            }

            if annotations.unread.insert(name.clone(), value).is_some_and(|earlier| earlier != value) {
                annotations.unusable(&name, "is set twice, in different capitalizations");
            }
        }
        annotations
    }

    /// Whether a value must be spelled as the class's own controller requires. Mesh's class is more lenient.
    pub(super) fn is_strict(&self) -> bool {
        self.dialect != Dialect::Mesh
    }

    /// Returns a value as written, even if it is empty.
    pub(super) fn raw(&mut self, name: &str) -> Option<&'a str> {
        self.unread.remove(&qualified(name))
    }

    /// Returns a value without surrounding white space. An empty annotation counts as absent.
    pub(super) fn text(&mut self, name: &str) -> Option<&'a str> {
        Some(self.raw(name)?.trim()).filter(|text| !text.is_empty())
    }

    /// Returns the parsed value, or records why it is malformed.
    pub(super) fn parse<T, E: Display>(
        &mut self,
        name: &str,
        parse: impl FnOnce(&'a str) -> Result<T, E>,
    ) -> Option<T> {
        parse(self.text(name)?).map_err(|why| self.invalid(name, why)).ok()
    }

    /// Like [`Self::parse`], for a value that can be unusable without being malformed.
    pub(super) fn resolve<T, E: Display>(
        &mut self,
        name: &str,
        resolve: impl FnOnce(&'a str) -> Result<T, E>,
    ) -> Option<T> {
        resolve(self.text(name)?).map_err(|why| self.unusable(name, why)).ok()
    }

    pub(super) fn boolean(&mut self, name: &str) -> Option<bool> {
        let text = self.raw(name).filter(|text| !text.trim().is_empty())?;
        let text = if self.is_strict() { text } else { &text.trim().to_ascii_lowercase() };

        values::boolean(text).map_err(|why| self.invalid(name, why)).ok()
    }

    pub(super) fn flag(&mut self, name: &str) -> bool {
        self.boolean(name).unwrap_or_default()
    }

    pub(super) fn number<T: std::str::FromStr>(&mut self, name: &str) -> Option<T> {
        self.parse(name, |text| text.parse().map_err(|_| ValueError::Expected("a whole number")))
    }

    pub(super) fn choice(&mut self, name: &str, choices: &'static [&'static str]) -> Option<&'static str> {
        let ignores_case = !self.is_strict();

        self.parse(name, |text| {
            let matches = |choice: &&str| *choice == text || (ignores_case && choice.eq_ignore_ascii_case(text));
            choices.iter().copied().find(matches).ok_or(ValueError::Choice(choices))
        })
    }

    /// Whether there is a problem with an annotation whose name starts with `start`.
    pub(super) fn has_problem(&self, start: &str) -> bool {
        let start = qualified(start);
        self.problems.iter().any(|problem| problem.annotation.starts_with(&start))
    }

    /// Records that an annotation is malformed.
    pub(super) fn invalid(&mut self, name: &str, why: impl Display) {
        self.record(name, why.to_string(), true);
    }

    /// Records that an annotation is unsupported, or names an object that cannot be used.
    pub(super) fn unusable(&mut self, name: &str, why: impl Display) {
        self.record(name, why.to_string(), false);
    }

    /// Records that part of an annotation has no effect, and that the rest is safe without it.
    pub(super) fn ignored(&mut self, name: &str, why: String) {
        self.problems.push(Problem { annotation: qualified(name), why, is_invalid: false, effect: Effect::Ignored });
    }

    fn record(&mut self, name: &str, why: String, is_invalid: bool) {
        let annotation = qualified(name);
        let impact = catalog::find(&annotation).map_or(Impact::Access, |entry| entry.impact);

        // Mesh applies these annotations in every class, so the Ingress may depend on them in any.
        let effect = effect(&annotation, impact, Dialect::Mesh);
        self.problems.push(Problem { annotation, why, is_invalid, effect });
    }

    /// Completes the behaviour of an Ingress after all readers have run, and returns all problems.
    pub(super) fn finish(mut self, behaviour: &mut Behaviour) -> Vec<Problem> {
        for (name, value) in TLS_ONLY {
            if self.unread.get(*name).is_some_and(|given| given.trim().eq_ignore_ascii_case(value)) {
                self.unread.remove(*name);
                behaviour.rule.to_https = ToHttps::Always;
            }
        }

        if behaviour.passthrough && behaviour.is_restricted() {
            self.unusable("ssl-passthrough", "cannot be combined with authentication or source ranges");
        }

        self.report_unread();
        self.check_canary(behaviour);
        super::summary::add(behaviour);
        self.problems
    }

    /// Disables a canary that has Middlewares which Traefik would enforce, or a condition that is unusable.
    fn check_canary(&mut self, behaviour: &mut Behaviour) {
        if behaviour.canary.is_none() {
            return;
        }

        // Traefik has no canaries. It would enforce the Middlewares, which a canary drops.
        let middlewares = super::middlewares::ANNOTATION;
        if self.dialect != Dialect::Nginx && (!behaviour.options.steps.is_empty() || self.has_problem(middlewares)) {
            behaviour.canary = None;
            self.unusable(middlewares, "cannot be used on a canary (put it on the primary Ingress)");
            return;
        }

        if self.has_problem("canary-") {
            behaviour.canary = Some(Canary::default());
            self.ignored("canary", "it receives no requests, because one of its conditions is unusable".to_owned());
        }
    }

    /// Returns all problems of an object that is not an Ingress.
    pub(super) fn into_problems(mut self) -> Vec<Problem> {
        self.report_unread();
        self.problems
    }

    fn report_unread(&mut self) {
        for (annotation, value) in std::mem::take(&mut self.unread) {
            let Some(Assessment { impact, advice }) = assess_unread(&annotation, value.trim()) else { continue };

            let effect = effect(&annotation, impact, self.dialect);
            let why = format!("not supported ({advice})");
            self.problems.push(Problem { annotation, why, is_invalid: false, effect });
        }
    }
}

/// What it means that an annotation is not honoured.
struct Assessment {
    impact: Impact,
    /// A suggested fix.
    advice: String,
}

/// Returns `None` if it makes no difference that no reader took the annotation.
fn assess_unread(annotation: &str, value: &str) -> Option<Assessment> {
    // These are settings of the whole controller. HSTS is on by default, so `false` is not met either.
    if annotation.strip_prefix(NGINX_PREFIX).is_some_and(|name| name.starts_with("hsts")) {
        let advice = "set hsts in ConfigMap kube-system/mesh-ingress, or send the header from the application";
        return Some(Assessment { impact: Impact::Harmless, advice: advice.to_owned() });
    }

    let is_off = value.is_empty() || value.eq_ignore_ascii_case("false");
    let Some(entry) = catalog::find(annotation) else {
        return if is_off || value == "none" { None } else { unknown::assess(annotation) };
    };

    match entry.support {
        Support::Neutral => None,
        Support::Honoured => {
            Some(Assessment { impact: Impact::Harmless, advice: "it belongs on another kind of object".to_owned() })
        }
        Support::Missing(_) if value.is_empty() || (is_off && annotation.starts_with(NGINX_PREFIX)) => None,
        Support::Missing(advice) => Some(Assessment { impact: entry.impact, advice: advice.to_owned() }),
    }
}

/// Decides what an unusable annotation blocks. One that affects only routing is ignored if it is meant for another
/// controller than that of the class.
fn effect(annotation: &str, impact: Impact, dialect: Dialect) -> Effect {
    let is_for_class = match dialect {
        Dialect::Mesh => true,
        Dialect::Nginx => annotation.starts_with("nginx."),
        Dialect::Traefik => annotation.starts_with(TRAEFIK_PREFIX),
    };

    match impact {
        Impact::Harmless => Effect::Ignored,
        Impact::Routing if !is_for_class => Effect::Ignored,
        Impact::Routing | Impact::Access => Effect::BlocksPaths,
        Impact::HostAccess => Effect::BlocksHosts,
    }
}
