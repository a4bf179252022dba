//! A cache of parsed admission policies that have a binding. It is rebuilt when a policy or binding changes.

use std::sync::Arc;

use api::kinds::Kind;
use api::kinds::admission_policy::{
    MUTATING_ADMISSION_POLICY, MUTATING_ADMISSION_POLICY_BINDING, VALIDATING_ADMISSION_POLICY,
    VALIDATING_ADMISSION_POLICY_BINDING,
};
use api::kinds::read::{items, text};
use api::meta;
use api_cel::Rule;
use api_json::Value;
use parking_lot::Mutex;
use store::{Revision, View};

use super::match_rules::MatchCriteria;
use crate::object;

/// A parsed policy and its bindings.
#[derive(Debug)]
pub(crate) struct Policy {
    pub(crate) name: String,
    pub(crate) mutates: bool,
    /// Whether `reinvocationPolicy` is `IfNeeded`.
    pub(crate) reinvoked: bool,
    /// Whether `failurePolicy` is `Ignore`.
    pub(crate) ignore_failure: bool,
    /// The API version and kind of the parameters.
    pub(crate) parameters: Option<(String, String)>,
    pub(crate) matching: MatchCriteria,
    pub(crate) conditions: Vec<Rule>,
    pub(crate) variables: Vec<(String, Rule)>,
    pub(crate) validations: Vec<Validation>,
    /// Audit annotations: each key, its value expression and the source of that.
    pub(crate) audit_annotations: Vec<(String, Rule, String)>,
    pub(crate) mutations: Vec<(MutationType, Rule)>,
    pub(crate) bindings: Vec<Binding>,
}

/// A parsed policy binding.
#[derive(Debug)]
pub(crate) struct Binding {
    pub(crate) name: String,
    /// `paramRef`.
    pub(crate) parameters: Option<Value>,
    pub(crate) matching: Option<MatchCriteria>,
    pub(crate) denies: bool,
    pub(crate) warns: bool,
    pub(crate) audits: bool,
}

/// One validation expression.
#[derive(Debug)]
pub(crate) struct Validation {
    pub(crate) rule: Rule,
    pub(crate) text: String,
    pub(crate) message: String,
    pub(crate) message_expression: Option<Rule>,
    pub(crate) reason: &'static str,
}

/// How the result of a mutation expression is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MutationType {
    /// As a JSON patch.
    Patch,
    /// As a partial object to merge.
    Merge,
}

/// Caches the policies of the most recently used view.
#[derive(Debug, Default)]
pub struct Registry(Mutex<CachedPolicies>);

#[derive(Debug, Default)]
struct CachedPolicies {
    read: Vec<(store::Key, Revision)>,
    policies: Arc<[Policy]>,
}

/// Each policy kind with its binding kind.
const KINDS: [(&Kind, &Kind); 2] = [
    (&MUTATING_ADMISSION_POLICY, &MUTATING_ADMISSION_POLICY_BINDING),
    (&VALIDATING_ADMISSION_POLICY, &VALIDATING_ADMISSION_POLICY_BINDING),
];

impl Registry {
    /// Returns the policies in `view` that have a binding, ordered by name.
    pub(crate) fn of(&self, view: &View) -> Arc<[Policy]> {
        let prefixes = KINDS.map(|(policy, binding)| [policy, binding].map(|kind| object::prefix(kind, "")));
        let records = || prefixes.iter().flatten().flat_map(|prefix| view.range(prefix, None));

        let mut cached = self.0.lock();
        let is_current = records().count() == cached.read.len()
            && records().zip(&cached.read).all(|(record, (key, at))| record.key == *key && record.modified == *at);
        if !is_current {
            let all = |prefix: &str| view.range(prefix, None).map(|record| object::decode(record)).collect::<Vec<_>>();
            let policies = prefixes.iter().flat_map(|[policies, bindings]| {
                let bindings = all(bindings);
                all(policies).iter().filter_map(|policy| Policy::read(policy, &bindings)).collect::<Vec<_>>()
            });
            *cached = CachedPolicies {
                policies: policies.collect(),
                read: records().map(|record| (record.key.clone(), record.modified)).collect(),
            };
        }

        cached.policies.clone()
    }
}

/// Returns the expression in `field`, if it is set.
fn rule(entry: &Value, field: &str) -> Option<Rule> {
    entry.get(field)?.as_str().map(Rule::stored_untyped)
}

impl Policy {
    /// Parses a policy together with those of `bindings` that refer to it. Returns `None` if none does.
    fn read(policy: &Value, bindings: &[Value]) -> Option<Self> {
        let matching_bindings =
            bindings.iter().filter(|binding| text(binding, "/spec/policyName") == meta::name(policy));
        let bindings: Vec<Binding> = matching_bindings.map(Binding::read).collect();
        if bindings.is_empty() {
            return None;
        }

        let kind = policy.pointer("/spec/paramKind").filter(|kind| kind.is_object());
        let named = |entry: &Value| Some((text(entry, "/name").to_owned(), rule(entry, "expression")?));
        Some(Self {
            name: meta::name(policy).to_owned(),
            mutates: meta::kind(policy) == MUTATING_ADMISSION_POLICY.kind(),
            reinvoked: text(policy, "/spec/reinvocationPolicy") == "IfNeeded",
            ignore_failure: text(policy, "/spec/failurePolicy") == "Ignore",
            parameters: kind.map(|kind| (text(kind, "/apiVersion").to_owned(), text(kind, "/kind").to_owned())),
            matching: MatchCriteria::read(&policy["spec"]["matchConstraints"]),
            conditions: items(policy, "/spec/matchConditions")
                .iter()
                .filter_map(|entry| rule(entry, "expression"))
                .collect(),
            variables: items(policy, "/spec/variables").iter().filter_map(named).collect(),
            validations: items(policy, "/spec/validations").iter().filter_map(Validation::read).collect(),
            audit_annotations: items(policy, "/spec/auditAnnotations")
                .iter()
                .filter_map(|entry| {
                    let source = text(entry, "/valueExpression").to_owned();
                    Some((text(entry, "/key").to_owned(), rule(entry, "valueExpression")?, source))
                })
                .collect(),
            mutations: items(policy, "/spec/mutations").iter().filter_map(mutation).collect(),
            bindings,
        })
    }
}

fn mutation(entry: &Value) -> Option<(MutationType, Rule)> {
    match text(entry, "/patchType") {
        "JSONPatch" => Some((MutationType::Patch, rule(entry.get("jsonPatch")?, "expression")?)),
        _ => Some((MutationType::Merge, rule(entry.get("applyConfiguration")?, "expression")?)),
    }
}

impl Binding {
    fn read(binding: &Value) -> Self {
        let actions = items(binding, "/spec/validationActions");
        let does = |action: &str| actions.iter().any(|listed| listed == action);
        let given = |field: &str| binding["spec"].get(field).filter(|value| value.is_object());
        Self {
            name: meta::name(binding).to_owned(),
            parameters: given("paramRef").cloned(),
            matching: given("matchResources").map(MatchCriteria::read),
            denies: does("Deny"),
            warns: does("Warn"),
            audits: does("Audit"),
        }
    }
}

impl Validation {
    fn read(validation: &Value) -> Option<Self> {
        const REASONS: [&str; 4] = ["Forbidden", "Invalid", "RequestEntityTooLarge", "Unauthorized"];
        let configured = text(validation, "/reason");
        Some(Self {
            rule: rule(validation, "expression")?,
            text: text(validation, "/expression").trim().to_owned(),
            message: text(validation, "/message").trim().to_owned(),
            message_expression: rule(validation, "messageExpression"),
            reason: REASONS.into_iter().find(|reason| *reason == configured).unwrap_or("Invalid"),
        })
    }
}
