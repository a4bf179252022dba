//! CEL admission policies. Mutating policies run first, and validating policies run on the final object. Evaluation is
//! a pure function of the request and the state that it reads.
//!
//! See <https://kubernetes.io/docs/reference/access-authn-authz/validating-admission-policy/> and
//! <https://kubernetes.io/docs/reference/access-authn-authz/mutating-admission-policy/>.

use api::{
    kinds::{Kind, namespace::NAMESPACE, read::text},
    meta, patch,
    selector::Labels,
    status::{Cause, Status},
};
use rules::{Datum, Rule, Steps};
use serde_json::Value;
use store::View;

use super::matching::{Asked, Change, conditions_hold};
use crate::{
    object,
    state::{
        ServerState,
        policies::{self, Binding, How, Policy},
    },
    status::{ApiError, resource},
};

/// Cost units that all expressions of a policy may use for one binding and parameter, as upstream.
const STEPS: i64 = 10_000_000;

/// Bytes of an audit annotation, as upstream. A longer one is truncated.
const NOTE_MAX: usize = 10 << 10;

/// The CEL variables and cost budget of one policy evaluation.
struct Scene {
    variables: Vec<(&'static str, Datum)>,
    steps: Steps,
}

impl Scene {
    fn of(asked: &Asked<'_>, view: &View, parameters: Option<&Value>) -> Self {
        let namespace = view.get(&object::key(&NAMESPACE, "", &asked.request.target.namespace));
        let namespace = namespace.map_or(Value::Null, |record| object::decode(record));
        Self {
            variables: vec![
                ("object", Datum::json(asked.change.new)),
                ("oldObject", Datum::json(asked.change.old)),
                ("request", Datum::json(&asked.info())),
                ("namespaceObject", Datum::json(&namespace)),
                ("authorizer", asked.authorizer()),
                ("params", parameters.map_or(Datum::NULL, Datum::json)),
            ],
            steps: Steps::new(STEPS),
        }
    }

    /// Evaluates the match conditions of a policy and, if they hold, its variables.
    fn enter(&mut self, policy: &Policy) -> Result<bool, String> {
        if !conditions_hold(&policy.conditions, &self.bindings())? {
            return Ok(false);
        }
        let (mut own, outer) = (Vec::new(), self.variables.len());
        for (name, rule) in &policy.variables {
            // An error counts only in the expressions that read the variable.
            let failed = |why| Datum::error(&format!("composited variable {name:?} fails to evaluate: {why}"));
            own.push((name.clone(), self.ask(rule).unwrap_or_else(failed)));
            self.variables.truncate(outer);
            self.variables.push(("variables", Datum::map(own.iter().cloned())));
        }
        Ok(true)
    }

    fn bindings(&self) -> Vec<(&str, &Datum)> {
        self.variables.iter().map(|(name, value)| (*name, value)).collect()
    }

    fn ask(&self, rule: &Rule) -> Result<Datum, String> {
        rule.ask(&self.bindings(), &self.steps)
    }
}

/// Returns whether any bound policy exists.
pub(crate) fn are_due(shared: &ServerState, view: &View) -> bool {
    !shared.policies.of(view).is_empty()
}

/// Runs the mutating policies and returns the resulting object.
///
/// # Errors
/// 500 if a policy with `failurePolicy: Fail` fails.
pub(crate) fn mutate(shared: &ServerState, view: &View, asked: &Asked<'_>) -> Result<Value, ApiError> {
    let mut object = asked.change.new.clone();
    if object.is_null() {
        return Ok(object);
    }
    let all = shared.policies.of(view);
    let mut again = Vec::new();
    for policy in all.iter().filter(|policy| policy.mutates) {
        let changed = mutated(shared, view, asked, policy, &mut object)?;
        if changed {
            // Earlier policies with `reinvocationPolicy: IfNeeded` run once more.
            again.extend(all.iter().take_while(|one| !std::ptr::eq(*one, policy)).filter(|one| one.reinvoked));
        }
    }
    again.dedup_by_key(|policy| std::ptr::from_ref(*policy));
    for policy in again {
        mutated(shared, view, asked, policy, &mut object)?;
    }
    Ok(object)
}

/// Runs one mutating policy. Returns whether it changed the object.
fn mutated(
    shared: &ServerState,
    view: &View,
    asked: &Asked<'_>,
    policy: &Policy,
    object: &mut Value,
) -> Result<bool, ApiError> {
    let Some(version) = policy.matching.takes(asked, view) else { return Ok(false) };
    let (before, old) = (asked.in_version(version, object)?, asked.in_version(version, asked.change.old)?);
    let (told, object) = (object, &mut before.clone());
    for binding in &policy.bindings {
        let now = object.clone();
        let asked = Asked { change: Change { new: &now, old: &old }, version, ..*asked };
        let failed = |why: &str| {
            let whole = format!("policy {:?} with binding {:?} cannot be applied: {why}", policy.name, binding.name);
            if policy.may_fail { Ok(()) } else { Err(ApiError::internal(whole)) }
        };
        for parameters in parameters(shared, view, &asked, policy, binding)? {
            let mut scene = Scene::of(&asked, view, parameters.as_ref());
            match scene.enter(policy) {
                Ok(true) => {}
                Ok(false) => continue,
                Err(why) => {
                    failed(&why)?;
                    continue;
                }
            }
            for (how, rule) in &policy.mutations {
                let patch = scene.ask(rule).and_then(|patch| patch.to_json());
                let done = patch.and_then(|patch| change(version, *how, object, &patch));
                if let Err(why) = done {
                    failed(&why)?;
                }
            }
        }
    }
    let is_other = *object != before;
    *told = asked.back_from(version, std::mem::take(object))?;
    Ok(is_other)
}

fn change(kind: &Kind, how: How, object: &mut Value, said: &Value) -> Result<(), String> {
    let done = match (how, api::facts::ty(kind.type_name)) {
        (How::Patch, _) => patch::json(object, said.to_string().as_bytes()),
        (How::Merge, Some(of)) if kind.hooks.custom.is_none() => patch::strategic_parsed(object, said, of),
        (How::Merge, _) => {
            patch::merge_parsed(object, said);
            Ok(())
        }
    };
    done.map_err(|status| status.message)
}

/// Runs the validating policies and returns their warnings.
///
/// # Errors
/// The first denial.
pub(crate) fn check(shared: &ServerState, view: &View, asked: &Asked<'_>) -> Result<Vec<String>, ApiError> {
    let mut warnings = Vec::new();
    for policy in shared.policies.of(view).iter().filter(|policy| !policy.mutates) {
        let Some(version) = policy.matching.takes(asked, view) else { continue };
        let (new, old) = (asked.in_version(version, asked.change.new)?, asked.in_version(version, asked.change.old)?);
        let asked = &Asked { change: Change { new: &new, old: &old }, version, ..*asked };
        for binding in &policy.bindings {
            for parameters in parameters(shared, view, asked, policy, binding)? {
                let mut scene = Scene::of(asked, view, parameters.as_ref());
                let refusals = match scene.enter(policy) {
                    Ok(true) => {
                        note(policy, binding, &scene);
                        policy.validations.iter().filter_map(|one| one.refusal(&scene, policy.may_fail)).collect()
                    }
                    Ok(false) => Vec::new(),
                    Err(_) if policy.may_fail => Vec::new(),
                    Err(why) => vec![(why, "Invalid")],
                };
                for (why, reason) in refusals {
                    if binding.warns {
                        let told = format!(
                            "Validation failed for ValidatingAdmissionPolicy '{}' with binding '{}': {why}",
                            policy.name, binding.name
                        );
                        warnings.push(told);
                    }
                    if binding.audits {
                        tracing::info!(policy = policy.name, binding = binding.name, why, "admission policy audit: validation failed");
                    }
                    if binding.denies {
                        return Err(denied(asked, policy, binding, &why, reason));
                    }
                }
            }
        }
    }
    Ok(warnings)
}

/// Writes the policy's audit annotations to the server's log.
fn note(policy: &Policy, binding: &Binding, scene: &Scene) {
    for (key, rule) in &policy.notes {
        match scene.ask(rule) {
            Ok(told) => {
                if let Some(value) = told.as_text().filter(|text| !text.is_empty()) {
                    tracing::info!(
                        policy = policy.name,
                        binding = binding.name,
                        key,
                        value = &value[..value.floor_char_boundary(NOTE_MAX)],
                        "admission policy audit annotation"
                    );
                }
            }
            Err(why) => tracing::info!(policy = policy.name, key, why, "cannot evaluate an admission policy's audit annotation"),
        }
    }
}

impl policies::Validation {
    /// Returns the message and reason if the validation fails.
    fn refusal(&self, scene: &Scene, may_fail: bool) -> Option<(String, &'static str)> {
        let why = match scene.ask(&self.rule) {
            Ok(told) if told.as_bool() == Some(true) => return None,
            Ok(_) => self.told(scene),
            Err(_) if may_fail => return None,
            Err(why) => format!("expression '{}' resulted in error: {why}", self.text),
        };
        Some((why, self.reason))
    }

    fn told(&self, scene: &Scene) -> String {
        let made = self.composed.as_ref().and_then(|rule| scene.ask(rule).ok());
        let made = made.as_ref().and_then(Datum::as_message);
        match (made, self.message.as_str()) {
            (Some(made), _) => made.to_owned(),
            (None, "") => format!("failed expression: {}", self.text),
            (None, message) => message.to_owned(),
        }
    }
}

/// Returns the parameters to evaluate a binding with, one entry per evaluation. Empty if the binding does not match the
/// request.
fn parameters(
    shared: &ServerState,
    view: &View,
    asked: &Asked<'_>,
    policy: &Policy,
    binding: &Binding,
) -> Result<Vec<Option<Value>>, ApiError> {
    if binding.matching.as_ref().is_some_and(|own| own.takes(asked, view).is_none()) {
        return Ok(Vec::new());
    }
    let (Some((version, kind)), Some(reference)) = (&policy.parameters, &binding.parameters) else {
        return Ok(vec![None]);
    };
    let (group, version) = version.split_once('/').unwrap_or(("", version));
    let missing = |why: &str| match policy.may_fail {
        true => Ok(Vec::new()),
        false => Err(denied(asked, policy, binding, &format!("failed to configure binding: {why}"), "Invalid")),
    };
    let Some(kind) = shared.catalogs.now().catalog.by_kind(group, version, kind) else {
        return missing(&format!("failed to find resource referenced by paramKind: '{group}/{version}, Kind={kind}'"));
    };
    let namespace = match (kind.namespaced, text(reference, "/namespace")) {
        (false, _) => "",
        (true, "") => &asked.request.target.namespace,
        (true, named) => named,
    };
    let found: Vec<Option<Value>> = match reference.get("selector") {
        None => {
            let record = view.get(&object::key(kind, namespace, text(reference, "/name")));
            record.map(|record| Some(object::served(kind, record))).into_iter().collect()
        }
        Some(selector) => {
            let labels = Labels::from_object(selector).unwrap_or_else(|_| Labels::nothing());
            let prefix = object::prefix(kind, namespace);
            let all = view.range(&prefix, None).filter(|record| labels.matches(&record.labels));
            all.map(|record| Some(object::served(kind, record))).collect()
        }
    };
    if found.is_empty() && text(reference, "/parameterNotFoundAction") == "Deny" {
        return missing("no params found for policy binding with `Deny` parameterNotFoundAction");
    }
    Ok(found)
}

fn denied(asked: &Asked<'_>, policy: &Policy, binding: &Binding, why: &str, reason: &str) -> ApiError {
    let message =
        format!("ValidatingAdmissionPolicy '{}' with binding '{}' denied request: {why}", policy.name, binding.name);
    let kind = asked.request.target.kind;
    let mut status = Status::forbidden(resource(kind), meta::name(asked.change.subject()), &message);
    status.code = match reason {
        "Unauthorized" => 401,
        "Forbidden" => 403,
        "RequestEntityTooLarge" => 413,
        _ => 422,
    };
    reason.clone_into(&mut status.reason);
    if let Some(details) = &mut status.details {
        details.causes.push(Cause { message, ..Cause::default() });
    }
    status.into()
}
