//! Quota scopes, which select the pods and claims that a quota counts.
//!
//! See <https://kubernetes.io/docs/concepts/policy/resource-quotas/#quota-scopes>.

use api_json::Value;

use super::{OF_CLAIMS, same};
use crate::kinds::Kind;
use crate::kinds::persistent_volume_claim::PERSISTENT_VOLUME_CLAIM;
use crate::kinds::pod::{POD, qos};
use crate::kinds::read::{items, text};
use crate::selector::{Operator, Requirement};

/// The name of a quota scope.
pub type Scope = &'static str;

/// All valid scopes.
pub const SCOPES: &[Scope] = &[
    "Terminating",
    "NotTerminating",
    "BestEffort",
    "NotBestEffort",
    "PriorityClass",
    "CrossNamespacePodAffinity",
    CLAIM_SCOPE,
];

/// The only scope that applies to PersistentVolumeClaims. All others apply to pods.
const CLAIM_SCOPE: Scope = "VolumeAttributesClass";

/// Pairs of mutually exclusive scopes.
pub const CONFLICTING: &[[Scope; 2]] = &[["BestEffort", "NotBestEffort"], ["Terminating", "NotTerminating"]];

/// The resources that pod scopes can limit.
const COMPUTE: &[&str] = &["cpu", "memory", "limits.cpu", "limits.memory", "pods", "requests.cpu", "requests.memory"];

/// Returns whether a scope can limit a resource. Domain-qualified resources are allowed with any scope.
#[must_use]
pub fn scope_fits(scope: &str, resource: &str) -> bool {
    resource.contains('/')
        || match scope {
            "BestEffort" => resource == "pods",
            CLAIM_SCOPE => OF_CLAIMS.contains(&resource),
            scope if SCOPES.contains(&scope) => COMPUTE.contains(&resource),
            _ => true,
        }
}

/// Returns whether an object matches a quota's scopes. A scoped quota counts only pods or claims.
#[must_use]
pub fn in_scope(quota: &Value, kind: &Kind, object: &Value) -> bool {
    let plain = items(quota, "/spec/scopes").iter().filter_map(Value::as_str);
    let mut plain = plain.map(|scope| (scope, "Exists", &[] as &[Value]));
    let selected = items(quota, "/spec/scopeSelector/matchExpressions").iter();
    let mut selected = selected.map(|one| (text(one, "/scopeName"), text(one, "/operator"), items(one, "/values")));

    let fits = |(scope, operator, values)| match kind {
        kind if same(kind, &POD) => pod_in(object, scope, operator, values),
        kind if same(kind, &PERSISTENT_VOLUME_CLAIM) => scope == CLAIM_SCOPE && claim_in(object, operator, values),
        _ => false,
    };
    plain.all(fits) && selected.all(fits)
}

/// Returns whether a pod matches one scope of a quota.
fn pod_in(pod: &Value, scope: &str, operator: &str, values: &[Value]) -> bool {
    let has_deadline =
        pod.pointer("/spec/activeDeadlineSeconds").and_then(Value::as_i64).is_some_and(|seconds| seconds >= 0);
    let best_effort = || qos::class(pod) == "BestEffort";
    match scope {
        "Terminating" => has_deadline,
        "NotTerminating" => !has_deadline,
        "BestEffort" => best_effort(),
        "NotBestEffort" => !best_effort(),
        "PriorityClass" => class_in(scope, text(pod, "/spec/priorityClassName"), operator, values),
        "CrossNamespacePodAffinity" => crosses_namespaces(pod),
        _ => false,
    }
}

/// While a claim changes its volume attributes class, it matches both the old and the new class.
fn claim_in(claim: &Value, operator: &str, values: &[Value]) -> bool {
    const CLASSES: [&str; 3] = [
        "/spec/volumeAttributesClassName",
        "/status/currentVolumeAttributesClassName",
        "/status/modifyVolumeStatus/targetVolumeAttributesClassName",
    ];
    let mut named = CLASSES.iter().map(|pointer| text(claim, pointer)).filter(|class| !class.is_empty()).peekable();
    match named.peek() {
        None => class_in(CLAIM_SCOPE, "", operator, values),
        Some(_) => named.any(|class| class_in(CLAIM_SCOPE, class, operator, values)),
    }
}

/// Returns whether a class name satisfies a scope's operator and values. An empty name means that there is no class.
fn class_in(scope: &str, class: &str, operator: &str, values: &[Value]) -> bool {
    let operator = match operator {
        "In" => Operator::In,
        "NotIn" => Operator::NotIn,
        "DoesNotExist" => Operator::DoesNotExist,
        _ => Operator::Exists,
    };

    let mut values: Vec<String> = values.iter().filter_map(Value::as_str).map(Into::into).collect();
    // `Requirement` looks values up by binary search.
    values.sort_unstable();
    let class = Some(class).filter(|class| !class.is_empty());
    Requirement { key: scope.into(), operator, values }.holds(class)
}

/// Returns whether any affinity or anti-affinity term of a pod names namespaces or has a namespace selector.
fn crosses_namespaces(pod: &Value) -> bool {
    const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
    const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";
    ["podAffinity", "podAntiAffinity"].iter().any(|which| {
        let list = |when: &str| items(pod, &format!("/spec/affinity/{which}/{when}")).to_vec();
        let required = list(REQUIRED).into_iter();
        let preferred = list(PREFERRED).into_iter().filter_map(|one| one.get("podAffinityTerm").cloned());
        required.chain(preferred).any(|term| {
            !items(&term, "/namespaces").is_empty() || term.get("namespaceSelector").is_some_and(|one| !one.is_null())
        })
    })
}
