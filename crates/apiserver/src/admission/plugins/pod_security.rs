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
use api::kinds::read::text;
use api::meta;
use api_json::Value;
use auth::pod_security::existing::PODS_MAX;
use auth::pod_security::review::{is_significant_update, template};
use auth::pod_security::{ExistingPods, LevelVersion, Settings, Verdict, evaluate_pod, labels, namespace};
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
        let remark = self.0.lock().take();
        match remark {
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
    let (kind, part) = (request.target.kind, request.target.sub.map_or("", |sub| sub.name));
    let is_pod = std::ptr::eq(kind, &POD);
    let pod = match part {
        "" if std::ptr::eq(kind, &NAMESPACE) => {
            return check_namespace_labels(&settings(shared, view), request, new, old);
        }
        part if is_pod => Some(new).filter(|_| !IGNORED_SUBRESOURCES.contains(&part)),
        "" => template(kind.group, kind.plural, new),
        _ => None,
    };
    let Some(pod) = pod else { return Ok(()) };
    let (settings, namespace_name) = (settings(shared, view), meta::namespace(new));
    let record = view.get(&object::key(&NAMESPACE, "", namespace_name));
    let labels = record.map(|record| record.labels.as_slice()).unwrap_or_default();
    let label = |name: &str| labels.iter().find(|(known, _)| **known == *name).map(|(_, value)| &**value);
    let policy = labels::policy(label, settings.policy(), &mut Errors::new());
    let exempt = settings.exemptions.has(namespace_name, &request.user.name)
        || settings.exemptions.has_class(text(pod, "/spec/runtimeClassName"));
    let same = is_pod && old.is_some_and(|old| !is_significant_update(new, old));
    if policy.is_privileged() || exempt || same {
        request.admission_warnings.set(None);
        return Ok(());
    }
    let Verdict { denied: refused, warning, audit } = evaluate_pod(&policy, pod, is_pod);
    let (name, is_new) = (meta::name(new), old.is_none());
    let count = |mode, of, denied| {
        shared.metrics.observe_pod_security(&PodSecurityEvaluation { mode, of, denied, is_new, is_pod, part })
    };
    if is_pod {
        count("enforce", policy.enforce, refused.is_some());
        request.audit.annotate("pod-security.kubernetes.io/enforce-policy", || policy.enforce.to_string());
    }
    if let Some(why) = audit {
        count("audit", policy.audit, true);
        request.audit.annotate("pod-security.kubernetes.io/audit-violations", || why.clone());
        info!(
            user = request.user.name,
            resource = kind.plural,
            namespace = namespace_name,
            name,
            why,
            "pod security audit violation"
        );
    }
    if let Some(why) = refused {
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

fn check_namespace_labels(
    settings: &Settings,
    request: &Request,
    new: &Value,
    old: Option<&Value>,
) -> Result<(), ApiError> {
    let name = meta::name(new);
    let (now, before) = (|key: &str| meta::label(new, key), old.map(|old| move |key: &str| meta::label(old, key)));
    let verdict = namespace(settings, name, now, before);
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
    let (prefix, mut owners) = (object::prefix(&POD, namespace), HashSet::new());
    // Pods of one workload are alike, so check one pod per owner first.
    let (first, others): (Vec<_>, Vec<_>) =
        view.range(&prefix, None).partition(|&record| owner(record).is_none_or(|owner| owners.insert(owner)));
    let (started, total) = (Instant::now(), first.len() + others.len());
    let mut existing = ExistingPods::new(level, &shared.config.pod_security.exemptions);
    for (at, record) in first.into_iter().chain(others).take(PODS_MAX).enumerate() {
        existing.check(&object::decode(record));
        if at % YIELD_INTERVAL == YIELD_INTERVAL - 1 {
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
