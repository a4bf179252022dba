//! Finds the Ingresses, Gateways and routes that do not work as written, and says why (ADR 130).
//!
//! This is not a reconciler, because every voter needs the result for `mesh status`.

mod backends;
mod certificates;
mod classes;
mod gateways;
mod issuers;
mod policies;
pub(crate) mod targets;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use api::kinds::ingress::INGRESS;
use api::meta;
use api_json::Value;
use api_views::Ingress;
use ingress_core::gateway::{GROUP, GatewayEvaluator, Key};
use ingress_core::open_paths::OpenPaths;
use ingress_core::{Name, Source};
use jiff::Timestamp;
use network_policy::{ClusterPolicy, Pod};

pub use self::targets::affected_services;
use crate::gateway::GatewayView;
use crate::{Object, View};

/// Maximum number of problems that are reported for one object.
const PER_OBJECT_MAX: usize = 10;

/// The reasons of the Ingress controller's Events that leave the routes working.
const HARMLESS: [&str; 2] = ["AnnotationsIgnored", "DefaultBackendIgnored"];

/// Why some requests for an object's routes fail.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Problem {
    /// When to report it.
    pub reporting: Reporting,
    /// The reason of the Event.
    pub reason: String,
    /// The cause and the suggested fix.
    pub message: String,
    /// The Service, if the problem is on the way to only that one.
    pub service: Option<Name>,
}

/// When a problem is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reporting {
    /// At once, but without an Event, because the Ingress controller records one.
    StatusOnly,
    /// At once.
    Immediate,
    /// Only if it lasts, because it is normal while pods start or a certificate is issued.
    IfLasting,
}

impl Problem {
    fn new(reason: &str, message: String) -> Self {
        Self { reporting: Reporting::Immediate, reason: reason.to_owned(), message, service: None }
    }

    fn reported(self, reporting: Reporting) -> Self {
        Self { reporting, ..self }
    }
}

/// The configuration that the proxies have received.
#[derive(Debug, Default)]
pub struct ProxyState {
    /// The routes, under names such as `ingresses/web`.
    pub sources: BTreeMap<Name, Source>,
    /// The TLS Secrets that the proxies cannot load, each with the error.
    pub unusable_secrets: BTreeMap<Name, String>,
    /// The proxies, as network policies see them.
    pub pod: Pod,
    /// The cluster-wide network policies, by kind and name.
    pub cluster_policies: BTreeMap<String, ClusterPolicy>,
}

/// Returns all problems, each with its object.
pub fn find(view: &dyn View, proxy: &ProxyState, now: Timestamp) -> Vec<(Object, Problem)> {
    let evaluator = view.gateway_evaluator();
    let certificates = certificates::Checker::new(view, proxy, now);
    let policies = policies::Checker::new(view, proxy);
    let open_paths = OpenPaths::new(&proxy.sources);

    let mut reported = classes::check(view);

    let gateway_kinds = view.catalog().stored().filter(|kind| kind.group() == GROUP);
    for kind in [&INGRESS].into_iter().chain(gateway_kinds) {
        for object in view.list(kind, "").filter(|object| !meta::is_being_deleted(object)) {
            let name = Name::new(meta::namespace(&object), &format!("{}/{}", kind.plural(), meta::name(&object)));

            let mut problems = BTreeSet::new();
            if kind.group() == GROUP {
                problems.extend(gateways::check(&GatewayView(view), kind.plural(), &object));
            } else {
                problems.extend(translation_problems(&evaluator, &object));
                problems.extend(open_paths.find(&name, Ingress::of(&object)).map(|path| unprotected(&path)));
            }

            if let Some(source) = proxy.sources.get(&name) {
                problems.extend(backends::check(view, source, &policies));
                problems.extend(certificates.check(&object, source));
            }

            reported.extend(problems.into_iter().take(PER_OBJECT_MAX).map(|problem| (object.clone(), problem)));
        }
    }

    reported
}

fn unprotected(path: &str) -> Problem {
    let message = format!(
        "{path} is served without this Ingress's protection, because a public rule of the host gets the request; \
         look for an older Ingress with this path, a different class or namespace, or a missing use-regex"
    );
    Problem::new("PathUnprotected", message)
}

/// Returns the parts of an Ingress that were refused, or whose host belongs to another namespace.
fn translation_problems(evaluator: &GatewayEvaluator, ingress: &Value) -> Vec<Problem> {
    let name = Name::new(meta::namespace(ingress), meta::name(ingress));
    let Some(report) = evaluator.findings.ingresses.get(&name) else { return Vec::new() };

    let mut messages = report.messages();
    if let Some(rejection) = evaluator.findings.rejections.get(&Key { plural: INGRESS.plural(), name }) {
        messages.extend(rejection.messages());
    }

    messages.retain(|(reason, _)| !HARMLESS.contains(reason));
    messages
        .into_iter()
        .map(|(reason, message)| Problem::new(reason, message).reported(Reporting::StatusOnly))
        .collect()
}
