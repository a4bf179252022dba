//! The PodSecurity admission plugin. [`auth::pod_security`] evaluates the policy. This module supplies the objects and
//! collects client warnings in [`AdmissionWarnings`]. Violations in audit mode go to the audit log, the log and metrics.
//!
//! See <https://kubernetes.io/docs/concepts/security/pod-security-admission/>.

use std::borrow::Cow;
use std::collections::HashSet;
use std::time::{Duration, Instant};

use api::field::Errors;
use api::kinds::OWNER_INDEX;
use api::kinds::namespace::NAMESPACE;
use api::kinds::pod::POD;
use api::meta;
use api_json::Value;
use api_views::Pod;
use auth::pod_security::existing::PODS_MAX;
use auth::pod_security::review::{is_significant_update, template};
use auth::pod_security::{ExistingPods, LevelVersion, Policy, Settings, Verdict, evaluate_pod, labels, namespace};
use store::{Freshness, Record, View};
use tracing::info;

use crate::object;
use crate::request::admission_warnings::{AdmissionWarnings, PendingWarning};
use crate::request::{Request, decode};
use crate::state::ServerState;
use crate::state::access::hardening;
use crate::state::metrics::PodSecurityEvaluation;
use crate::status::ApiError;

/// Time limit for checking the existing pods of a namespace, as upstream.
const POD_CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// Number of pods to check before yielding to other tasks.
const YIELD_INTERVAL: usize = 32;

/// Pod subresources that cannot change what the pod runs.
const IGNORED_SUBRESOURCES: [&str; 8] =
    ["exec", "attach", "binding", "eviction", "log", "portforward", "proxy", "status"];

impl AdmissionWarnings {
    /// Returns the warnings to send after the write has been committed.
    pub(crate) async fn warnings(&self, shared: &ServerState) -> Vec<String> {
        let pending = self.0.lock().take();
        match pending {
            None => Vec::new(),
            Some(PendingWarning::Warning(warning)) => vec![warning],
            Some(PendingWarning::Stricter(namespace, level)) => existing_violations(shared, &namespace, level).await,
        }
    }
}

/// Checks a write against the namespace's pod security policy. `old` is the previous object.
///
/// # Errors
/// 403 for a pod that violates the enforced level, 422 for a namespace with invalid pod security labels.
pub(crate) fn check(
    shared: &ServerState,
    view: &View,
    request: &Request,
    new: &Value,
    old: Option<&Value>,
) -> Result<(), ApiError> {
    let kind = &request.target.kind;
    if kind.is(&NAMESPACE) && request.target.sub.is_none() {
        return check_namespace_labels(&settings(shared, view), request, new, old);
    }
    let Some(pod) = pod_or_template(request, new) else { return Ok(()) };
    let is_pod = kind.is(&POD);

    let settings = settings(shared, view);
    let namespace = meta::namespace(new);
    let policy = namespace_policy(view, &settings, namespace);
    let is_exempt = settings.exemptions.has(namespace, &request.user.name)
        || auth::pod_security::is_always_exempt(&request.user)
        || settings.exemptions.has_class(pod.spec().runtime_class_name());
    let is_minor_update = is_pod && old.is_some_and(|old| !is_significant_update(pod, Pod::of(old)));
    if policy.is_privileged() || is_exempt || is_minor_update {
        request.admission_warnings.set(None);
        return Ok(());
    }

    let verdict = evaluate_pod(&policy, pod, is_pod);
    apply_verdict(shared, request, &policy, verdict, new, old.is_none())
}

/// Returns the pod or the pod template that a request writes.
fn pod_or_template<'a>(request: &Request, object: &'a Value) -> Option<&'a Pod> {
    let kind = &request.target.kind;
    match request.target.sub {
        Some(sub) if IGNORED_SUBRESOURCES.contains(&sub.name) => None,
        _ if kind.is(&POD) => Some(Pod::of(object)),
        Some(_) => None,
        None => template(kind.group(), kind.plural(), object),
    }
}

fn namespace_policy(view: &View, settings: &Settings, namespace: &str) -> Policy {
    let record = view.get(&object::key(&NAMESPACE, "", namespace));
    let labels = record.map(|record| record.labels.as_slice()).unwrap_or_default();
    let label = |name: &str| labels.iter().find(|(key, _)| **key == *name).map(|(_, value)| &**value);
    labels::policy(label, settings.policy(), &mut Errors::new())
}

/// Records a verdict in the metrics and the audit log, and then denies the request or sets its warning.
fn apply_verdict(
    shared: &ServerState,
    request: &Request,
    policy: &Policy,
    verdict: Verdict,
    object: &Value,
    is_new: bool,
) -> Result<(), ApiError> {
    let Verdict { denied, warning, audit } = verdict;
    let kind = &request.target.kind;
    let name = meta::name(object);
    let is_pod = kind.is(&POD);
    let part = request.target.sub.map_or("", |sub| sub.name);
    let count = |mode, of, denied| {
        shared.metrics.observe_pod_security(&PodSecurityEvaluation { mode, of, denied, is_new, is_pod, part })
    };

    if is_pod {
        count("enforce", policy.enforce, denied.is_some());
        request.audit.annotate("pod-security.kubernetes.io/enforce-policy", || policy.enforce.to_string());
    }

    if let Some(why) = audit {
        count("audit", policy.audit, true);
        request.audit.annotate("pod-security.kubernetes.io/audit-violations", || why.clone());
        info!(
            user = request.user.name,
            resource = kind.plural(),
            namespace = meta::namespace(object),
            name,
            why,
            "pod security audit violation"
        );
    }

    if let Some(why) = denied {
        return Err(ApiError::forbidden(kind, name, why));
    }

    if warning.is_some() {
        count("warn", policy.warn, true);
    }
    request.admission_warnings.set(warning.map(PendingWarning::Warning));
    Ok(())
}

fn settings<'a>(shared: &'a ServerState, view: &View) -> Cow<'a, Settings> {
    let configured = &shared.config.pod_security;
    if hardening::is_on(view) { Cow::Owned(hardening::pod_security(configured)) } else { Cow::Borrowed(configured) }
}

/// Validates the pod security labels of a namespace. If they become stricter, its existing pods are checked after the
/// write, for warnings.
fn check_namespace_labels(
    settings: &Settings,
    request: &Request,
    new: &Value,
    old: Option<&Value>,
) -> Result<(), ApiError> {
    let name = meta::name(new);
    let new_labels = |key: &str| meta::label(new, key);
    let old_labels = old.map(|old| move |key: &str| meta::label(old, key));
    let verdict = namespace(settings, name, new_labels, old_labels);
    decode::reject_if_invalid(&NAMESPACE, name, &verdict.errors)?;

    let stricter = verdict.stricter.map(|level| PendingWarning::Stricter(name.to_owned(), level));
    request.admission_warnings.set(stricter.or(verdict.warning.map(PendingWarning::Warning)));
    Ok(())
}

/// Returns warnings about the existing pods in the namespace that violate `level`.
async fn existing_violations(shared: &ServerState, namespace: &str, level: LevelVersion) -> Vec<String> {
    let Ok(view) = shared.storage.read(Freshness::Any).await else {
        return vec!["failed to list pods while checking new PodSecurity enforce level".to_owned()];
    };

    let prefix = object::prefix(&POD, namespace);
    let mut owners = HashSet::new();
    // Pods of one workload are alike, so check one pod per owner first.
    let (first, others): (Vec<_>, Vec<_>) =
        view.range(&prefix, None).partition(|&record| owner(record).is_none_or(|owner| owners.insert(owner)));

    let started = Instant::now();
    let total = first.len() + others.len();
    let mut existing = ExistingPods::new(level, &shared.config.pod_security.exemptions);
    for (index, record) in first.into_iter().chain(others).take(PODS_MAX).enumerate() {
        existing.check(&Pod::from(object::decode(record)));
        if index % YIELD_INTERVAL == YIELD_INTERVAL - 1 {
            tokio::task::yield_now().await;
        }
        if started.elapsed() > POD_CHECK_TIMEOUT {
            break;
        }
    }

    existing.warnings(namespace, total)
}

fn owner(record: &Record) -> Option<&str> {
    record.indexes.iter().find(|(name, _)| **name == *OWNER_INDEX).map(|(_, uid)| &**uid)
}
