//! CEL admission policies. Mutating policies run first, and validating policies run on the final object. Evaluation is
//! a pure function of the request and the state that it reads.
//!
//! See <https://kubernetes.io/docs/reference/access-authn-authz/validating-admission-policy/> and
//! <https://kubernetes.io/docs/reference/access-authn-authz/mutating-admission-policy/>.

use std::borrow::Cow;

use api::kinds::Kind;
use api::kinds::admission_policy::{VALIDATING_ADMISSION_POLICY, check_types};
use api::kinds::custom_resource_definition::CUSTOM_RESOURCE_DEFINITION;
use api::kinds::namespace::NAMESPACE;
use api::selector::Labels;
use api::status::{Cause, Status};
use api::{meta, patch};
use api_cel::{Datum, Rule, Steps};
use api_json::Value;
use api_views::ParamRef;
use store::View;

use super::matching::{AdmissionRequest, Change, conditions_hold};
use crate::object;
use crate::request::Request;
use crate::state::ServerState;
use crate::state::policies::{self, Binding, MutationType, Policy};
use crate::status::{ApiError, resource};

/// Cost units that all expressions of a policy may use for one binding and parameter, as upstream.
const COST_BUDGET: i64 = 10_000_000;

/// Bytes of an audit annotation, as upstream. A longer one is truncated.
const MAX_ANNOTATION_BYTES: usize = 10 << 10;

/// The CEL variables and cost budget of one policy evaluation.
struct Activation {
    variables: Vec<(&'static str, Datum)>,
    steps: Steps,
}

impl Activation {
    fn of(input: &AdmissionRequest<'_>, view: &View, parameters: Option<&Value>) -> Self {
        let namespace = view.get(&object::key(&NAMESPACE, "", &input.request.target.namespace));
        let namespace = namespace.map_or(Value::Null, |record| object::decode(record));

        Self {
            variables: vec![
                ("object", Datum::json(input.change.new)),
                ("oldObject", Datum::json(input.change.old)),
                ("request", Datum::json(&input.info())),
                ("namespaceObject", Datum::json(&namespace)),
                ("authorizer", input.authorizer()),
                ("params", parameters.map_or(Datum::NULL, Datum::json)),
            ],
            steps: Steps::new(COST_BUDGET),
        }
    }

    /// Evaluates the match conditions of a policy and, if they hold, its variables. Returns whether the policy applies.
    fn enter(&mut self, policy: &Policy) -> Result<bool, String> {
        if !conditions_hold(&policy.conditions, &self.bindings())? {
            return Ok(false);
        }
        self.evaluate_variables(policy);
        Ok(true)
    }

    /// Replaces `object` with the result of a mutation.
    fn set_object(&mut self, policy: &Policy, object: &Value) {
        self.variables.retain(|(name, _)| !matches!(*name, "object" | "variables"));
        self.variables.push(("object", Datum::json(object)));
        self.evaluate_variables(policy);
    }

    fn evaluate_variables(&mut self, policy: &Policy) {
        let base_count = self.variables.len();
        let mut evaluated = Vec::new();
        for (name, rule) in &policy.variables {
            // An error counts only in the expressions that read the variable.
            let failed = |why| Datum::error(&format!("composited variable {name:?} fails to evaluate: {why}"));
            evaluated.push((name.clone(), self.evaluate(rule).unwrap_or_else(failed)));

            // Each variable can read those before it.
            self.variables.truncate(base_count);
            self.variables.push(("variables", Datum::map(evaluated.iter().cloned())));
        }
    }

    fn bindings(&self) -> Vec<(&str, &Datum)> {
        self.variables.iter().map(|(name, value)| (*name, value)).collect()
    }

    fn evaluate(&self, rule: &Rule) -> Result<Datum, String> {
        rule.evaluate(&self.bindings(), &self.steps)
    }
}

/// Returns whether any bound policy exists.
pub(crate) fn any_bound(shared: &ServerState, view: &View) -> bool {
    !shared.policies.of(view).is_empty()
}

/// If the request writes a ValidatingAdmissionPolicy, type-checks it against custom kinds too, which its own hooks do not know.
pub(crate) fn type_check(shared: &ServerState, view: &View, request: &Request, object: &mut Cow<'_, Value>) {
    if request.target.kind.is(&VALIDATING_ADMISSION_POLICY) && request.target.sub.is_none() {
        let served = shared.catalogs.current();
        let kinds: Vec<&Kind> = served.catalog.kinds().collect();
        check_types(object.to_mut(), &kinds, &|kind| {
            let name = format!("{}.{}", kind.plural(), kind.group());
            view.get(&object::key(&CUSTOM_RESOURCE_DEFINITION, "", &name)).map(|record| object::decode(record))
        });
    }
}

/// Runs the mutating policies and returns the resulting object.
///
/// # Errors
/// 500 if a policy with `failurePolicy: Fail` fails.
pub(crate) fn mutate(shared: &ServerState, view: &View, input: &AdmissionRequest<'_>) -> Result<Value, ApiError> {
    let mut object = input.change.new.clone();
    if object.is_null() {
        return Ok(object);
    }

    let policies = shared.policies.of(view);
    let mutating = || policies.iter().filter(|policy| policy.mutates).enumerate();

    let mut last_change = 0;
    for (position, policy) in mutating() {
        if run_mutating_policy(view, input, policy, &mut object)? {
            last_change = position;
        }
    }

    // A policy with `reinvocationPolicy: IfNeeded` runs once more if another has changed the object since its turn.
    let mut has_changed_again = false;
    for (position, policy) in mutating().filter(|(_, policy)| policy.reinvoked) {
        if position < last_change || has_changed_again {
            has_changed_again |= run_mutating_policy(view, input, policy, &mut object)?;
        }
    }

    Ok(object)
}

/// Runs one mutating policy. Returns whether it changed the object.
fn run_mutating_policy(
    view: &View,
    input: &AdmissionRequest<'_>,
    policy: &Policy,
    object: &mut Value,
) -> Result<bool, ApiError> {
    let Some(version) = policy.matching.matching_version(input, view) else { return Ok(false) };
    let original = input.in_version(&version, object)?;
    let old = input.in_version(&version, input.change.old)?;

    let mut mutated = original.clone();
    for binding in &policy.bindings {
        let input = AdmissionRequest { change: Change { new: &mutated, old: &old }, version: &version, ..*input };
        mutated = run_mutating_binding(view, &input, policy, binding)?;
    }

    let is_changed = mutated != original;
    *object = input.convert_back(&version, mutated)?;
    Ok(is_changed)
}

/// Applies a policy's mutations once for each parameter of a binding, and returns the resulting object.
fn run_mutating_binding(
    view: &View,
    input: &AdmissionRequest<'_>,
    policy: &Policy,
    binding: &Binding,
) -> Result<Value, ApiError> {
    let fail_unless_ignored = |why: &str| {
        let message = format!("policy {:?} with binding {:?} cannot be applied: {why}", policy.name, binding.name);
        if policy.ignore_failure { Ok(()) } else { Err(ApiError::internal(message)) }
    };

    let mut object = input.change.new.clone();
    for parameters in parameters(view, input, policy, binding)? {
        let mut activation = Activation::of(input, view, parameters.as_ref());
        match activation.enter(policy) {
            Ok(true) => {}
            Ok(false) => continue,
            Err(why) => {
                fail_unless_ignored(&why)?;
                continue;
            }
        }

        for (index, (mutation_type, rule)) in policy.mutations.iter().enumerate() {
            // Each mutation sees the results of the previous ones.
            if index > 0 || object != *input.change.new {
                activation.set_object(policy, &object);
            }

            let patch = activation.evaluate(rule).and_then(|patch| patch.to_json());
            let applied = patch.and_then(|patch| apply_mutation(input.version, *mutation_type, &mut object, &patch));
            if let Err(why) = applied {
                fail_unless_ignored(&why)?;
            }
        }
    }
    Ok(object)
}

fn apply_mutation(
    kind: &Kind,
    mutation_type: MutationType,
    object: &mut Value,
    mutation: &Value,
) -> Result<(), String> {
    let patched = match (mutation_type, api::type_info::ty(kind.type_name())) {
        (MutationType::Patch, _) => patch::json(object, mutation.to_string().as_bytes()),
        (MutationType::Merge, Some(schema)) if kind.custom().is_none() => {
            patch::strategic_parsed(object, mutation, schema)
        }
        (MutationType::Merge, _) => {
            patch::merge_parsed(object, mutation);
            Ok(())
        }
    };
    patched.map_err(|status| status.message)
}

/// Runs the validating policies and returns their warnings.
///
/// # Errors
/// The first denial.
pub(crate) fn check(shared: &ServerState, view: &View, input: &AdmissionRequest<'_>) -> Result<Vec<String>, ApiError> {
    let mut warnings = Vec::new();
    for policy in shared.policies.of(view).iter().filter(|policy| !policy.mutates) {
        let Some(version) = policy.matching.matching_version(input, view) else { continue };
        let new = input.in_version(&version, input.change.new)?;
        let old = input.in_version(&version, input.change.old)?;
        let input = &AdmissionRequest { change: Change { new: &new, old: &old }, version: &version, ..*input };

        for binding in &policy.bindings {
            for parameters in parameters(view, input, policy, binding)? {
                let activation = Activation::of(input, view, parameters.as_ref());
                validate(input, policy, binding, activation, &mut warnings)?;
            }
        }
    }
    Ok(warnings)
}

/// Why a request does not satisfy a policy.
struct Failure {
    message: String,
    /// The reason in the Status of a denial.
    reason: &'static str,
}

impl Failure {
    fn invalid(message: String) -> Self {
        Self { message, reason: "Invalid" }
    }
}

/// Evaluates a validating policy for one binding and parameter.
fn validate(
    input: &AdmissionRequest<'_>,
    policy: &Policy,
    binding: &Binding,
    mut activation: Activation,
    warnings: &mut Vec<String>,
) -> Result<(), ApiError> {
    match activation.enter(policy) {
        Ok(true) => {}
        Ok(false) => return Ok(()),
        Err(_) if policy.ignore_failure => return Ok(()),
        Err(why) => return take_actions(input, policy, binding, &Failure::invalid(why), warnings),
    }

    let validations = policy.validations.iter();
    let failures: Vec<Failure> =
        validations.filter_map(|validation| validation.failure(&activation, policy.ignore_failure)).collect();
    let annotation_error = audit_annotations(input.request, policy, binding, &activation);
    for failure in &failures {
        take_actions(input, policy, binding, failure, warnings)?;
    }

    // As upstream, this denies the request whatever the binding's actions are.
    if !policy.ignore_failure
        && let Some(why) = annotation_error
    {
        return Err(denied(input, policy, binding, &Failure::invalid(why)));
    }
    Ok(())
}

/// Takes the binding's `validationActions` for a failure.
fn take_actions(
    input: &AdmissionRequest<'_>,
    policy: &Policy,
    binding: &Binding,
    failure: &Failure,
    warnings: &mut Vec<String>,
) -> Result<(), ApiError> {
    let why = &failure.message;
    if binding.warns {
        warnings.push(format!(
            "Validation failed for ValidatingAdmissionPolicy '{}' with binding '{}': {why}",
            policy.name, binding.name
        ));
    }

    if binding.audits {
        let entry = || api_json::json!({ "message": why, "policy": policy.name, "binding": binding.name });
        input.request.audit.annotate_list("validation.policy.admission.k8s.io/validation_failure", entry);
        tracing::info!(policy = policy.name, binding = binding.name, why, "admission policy audit: validation failed");
    }

    if binding.denies {
        return Err(denied(input, policy, binding, failure));
    }
    Ok(())
}

/// Writes the policy's audit annotations to the audit log and the server's log. Returns the first evaluation error.
fn audit_annotations(request: &Request, policy: &Policy, binding: &Binding, activation: &Activation) -> Option<String> {
    let mut first_error = None;
    for (key, rule, source) in &policy.audit_annotations {
        match activation.evaluate(rule) {
            Ok(evaluated) => {
                if let Some(value) = evaluated.as_text().filter(|text| !text.is_empty()) {
                    let value = &value[..value.floor_char_boundary(MAX_ANNOTATION_BYTES)];
                    request.audit.annotate(&format!("{}/{key}", policy.name), || value.to_owned());
                    tracing::info!(
                        policy = policy.name,
                        binding = binding.name,
                        key,
                        value,
                        "admission policy audit annotation"
                    );
                }
            }
            Err(why) => {
                tracing::info!(
                    policy = policy.name,
                    key,
                    why,
                    "cannot evaluate an admission policy's audit annotation"
                );
                first_error.get_or_insert_with(|| format!("expression '{source}' resulted in error: {why}"));
            }
        }
    }
    first_error
}

impl policies::Validation {
    /// Returns the message and reason if the validation fails.
    fn failure(&self, activation: &Activation, ignore_errors: bool) -> Option<Failure> {
        match activation.evaluate(&self.rule) {
            Ok(evaluated) if evaluated.as_bool() == Some(true) => None,
            Ok(_) => Some(Failure { message: self.failure_message(activation), reason: self.reason }),
            Err(_) if ignore_errors => None,
            Err(why) => Some(Failure::invalid(format!("expression '{}' resulted in error: {why}", self.text))),
        }
    }

    fn failure_message(&self, activation: &Activation) -> String {
        let computed = self.message_expression.as_ref().and_then(|rule| activation.evaluate(rule).ok());
        let computed = computed.as_ref().and_then(Datum::as_message);
        match (computed, self.message.as_str()) {
            (Some(computed), _) => computed.to_owned(),
            (None, "") => format!("failed expression: {}", self.text),
            (None, message) => message.to_owned(),
        }
    }
}

/// Returns the parameters to evaluate a binding with, one entry per evaluation. Empty if the binding does not match the
/// request.
fn parameters(
    view: &View,
    input: &AdmissionRequest<'_>,
    policy: &Policy,
    binding: &Binding,
) -> Result<Vec<Option<Value>>, ApiError> {
    if binding.matching.as_ref().is_some_and(|criteria| criteria.matching_version(input, view).is_none()) {
        return Ok(Vec::new());
    }

    let Some((api_version, kind)) = &policy.parameters else { return Ok(vec![None]) };
    let Some(reference) = binding.parameters.as_ref().map(ParamRef::of) else { return Ok(vec![None]) };
    let missing = |why: &str| {
        if policy.ignore_failure {
            return Ok(Vec::new());
        }
        Err(denied(input, policy, binding, &Failure::invalid(format!("failed to configure binding: {why}"))))
    };

    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let served = input.shared.catalogs.current();
    let Some(kind) = served.catalog.by_kind(group, version, kind) else {
        return missing(&format!("failed to find resource referenced by paramKind: '{group}/{version}, Kind={kind}'"));
    };

    let objects = referenced_objects(view, kind, reference, &input.request.target.namespace);
    if objects.is_empty() && reference.parameter_not_found_action() == "Deny" {
        return missing("no params found for policy binding with `Deny` parameterNotFoundAction");
    }
    Ok(objects.into_iter().map(Some).collect())
}

/// Returns the objects that a `paramRef` names or selects.
fn referenced_objects(view: &View, kind: &Kind, reference: &ParamRef, request_namespace: &str) -> Vec<Value> {
    let namespace = match reference.namespace() {
        _ if !kind.namespaced() => "",
        "" => request_namespace,
        named => named,
    };

    let Some(selector) = reference.selector_opt() else {
        let record = view.get(&object::key(kind, namespace, reference.name()));
        return Vec::from_iter(record.map(|record| object::served(kind, record)));
    };

    let labels = Labels::from_object(selector.as_value()).unwrap_or_else(|_| Labels::nothing());
    let prefix = object::prefix(kind, namespace);
    let selected = view.range(&prefix, None).filter(|record| labels.matches(&record.labels));
    selected.map(|record| object::served(kind, record)).collect()
}

fn denied(input: &AdmissionRequest<'_>, policy: &Policy, binding: &Binding, failure: &Failure) -> ApiError {
    let why = &failure.message;
    let message =
        format!("ValidatingAdmissionPolicy '{}' with binding '{}' denied request: {why}", policy.name, binding.name);
    let kind = &input.request.target.kind;
    let mut status = Status::forbidden(resource(kind), meta::name(input.change.subject()), &message);

    status.code = match failure.reason {
        "Unauthorized" => 401,
        "Forbidden" => 403,
        "RequestEntityTooLarge" => 413,
        _ => 422,
    };
    failure.reason.clone_into(&mut status.reason);
    if let Some(details) = &mut status.details {
        details.causes.push(Cause { message, ..Cause::default() });
    }
    status.into()
}
