//! Validation of admission policies and bindings, with upstream's field paths and messages.

use std::collections::BTreeSet;

use api_cel::{Extension, Type};
use api_json::Value;

use super::super::read::{items, text};
use super::super::webhook_configuration::parts;
use super::variables::{Variables, declared_type};
use crate::expression;
use crate::field::{Errors, Path};
use crate::{meta, names, selector};

const SPEC: Path<'static> = Path::new("spec");

/// Maximum number of audit annotations.
const ANNOTATIONS_MAX: usize = 20;

const REASONS: &[&str] = &["Forbidden", "Invalid", "RequestEntityTooLarge", "Unauthorized"];

/// Validates a ValidatingAdmissionPolicy.
pub(super) fn validating(policy: &Value, errors: &mut Errors) {
    let scope = common(policy, errors);
    let rules = items(policy, "/spec/validations");
    let annotations = items(policy, "/spec/auditAnnotations");
    if rules.is_empty() && annotations.is_empty() {
        let why = "validations or auditAnnotations must contain at least one item";
        for field in ["validations", "auditAnnotations"] {
            errors.required(&SPEC.child(field), why);
        }
    }

    let path = SPEC.child("validations");
    for (index, entry) in rules.iter().enumerate() {
        validation(entry, &scope, &path.index(index), errors);
    }

    let path = SPEC.child("auditAnnotations");
    if annotations.len() > ANNOTATIONS_MAX {
        let why = format!("must not have more than {ANNOTATIONS_MAX} auditAnnotations");
        errors.invalid(&path, annotations.to_vec(), why);
    }

    let mut seen = BTreeSet::new();
    for (index, annotation) in annotations.iter().enumerate() {
        let path = path.index(index);
        let key = text(annotation, "/key");
        // The audit event has the key with the policy's name as its prefix, so that is what must be a qualified name.
        let qualified_key = format!("{}/{key}", meta::name(policy));
        for why in names::qualified_name(&qualified_key) {
            errors.invalid(&path.child("key"), qualified_key.as_str(), why);
        }

        if !seen.insert(key) {
            errors.duplicate(&path.child("key"), key);
        }
        scope.check(
            (annotation, "valueExpression"),
            Role::Annotation,
            "valueExpression is not specified",
            &path,
            errors,
        );
    }
}

fn validation(entry: &Value, scope: &Scope, path: &Path<'_>, errors: &mut Errors) {
    scope.check((entry, "expression"), Role::Validation, "expression is not specified", path, errors);

    if !text(entry, "/messageExpression").is_empty() {
        scope.check((entry, "messageExpression"), Role::Message, "must be non-empty if specified", path, errors);
    }

    if let Some(message) = entry.get("message").and_then(Value::as_str) {
        let at = path.child("message");
        if message.trim().is_empty() {
            errors.invalid(&at, message, "message must be non-empty if specified");
        } else if message.trim().contains(['\n', '\r']) {
            errors.invalid(&at, message, "message must not contain line breaks");
        }
    }

    if let Some(reason) = entry.get("reason").and_then(Value::as_str).filter(|reason| !REASONS.contains(reason)) {
        errors.not_supported(&path.child("reason"), reason, REASONS);
    }
}

/// Validates a MutatingAdmissionPolicy.
pub(super) fn mutating(policy: &Value, errors: &mut Errors) {
    let scope = common(policy, errors);
    check_mutating_operations(policy, "/spec/matchConstraints/resourceRules", "matchConstraints", errors);

    let path = SPEC.child("mutations");
    let all = items(policy, "/spec/mutations");
    if all.is_empty() {
        errors.required(&path, "mutations must contain at least one item");
    }
    for (index, entry) in all.iter().enumerate() {
        mutation(entry, &scope, &path.index(index), errors);
    }

    let reinvocation_policy = text(policy, "/spec/reinvocationPolicy");
    let allowed = ["IfNeeded", "Never"];
    if reinvocation_policy.is_empty() {
        errors.required(&SPEC.child("reinvocationPolicy"), "");
    } else if !allowed.contains(&reinvocation_policy) {
        errors.not_supported(&SPEC.child("reinvocationPolicy"), reinvocation_policy, &allowed);
    }
}

fn mutation(entry: &Value, scope: &Scope, path: &Path<'_>, errors: &mut Errors) {
    const PATCH_TYPES: &[(&str, &str)] = &[("ApplyConfiguration", "applyConfiguration"), ("JSONPatch", "jsonPatch")];
    let patch_type = text(entry, "/patchType");
    let Some((_, own_field)) = PATCH_TYPES.iter().find(|(known, _)| *known == patch_type) else {
        return match patch_type {
            "" => errors.required(&path.child("patchType"), ""),
            _ => errors.not_supported(&path.child("patchType"), patch_type, &["ApplyConfiguration", "JSONPatch"]),
        };
    };

    let role = if patch_type == "JSONPatch" { Role::JsonPatch } else { Role::ApplyConfiguration };
    match entry.get(*own_field) {
        Some(how) => _ = scope.check((how, "expression"), role, "", &path.child(own_field), errors),
        None => errors.required(&path.child(own_field), format!("must be specified when patchType is {patch_type}")),
    }

    for (_, other) in PATCH_TYPES.iter().filter(|(known, other)| *known != patch_type && entry.get(*other).is_some()) {
        let why = format!("must not be specified when patchType is {patch_type}");
        errors.invalid(&path.child(other), format!("{{{other}}}"), why);
    }
}

/// Checks that mutation rules do not match DELETE, which has no object to mutate.
fn check_mutating_operations(of: &Value, pointer: &str, parent: &str, errors: &mut Errors) {
    const ALLOWED: &[&str] = &["*", "CONNECT", "CREATE", "UPDATE"];
    let operations = items(of, pointer).iter().flat_map(|rule| items(rule, "/operations")).filter_map(Value::as_str);
    let parent = SPEC.child(parent);
    let rules = parent.child("resourceRules");
    for operation in operations.filter(|operation| !ALLOWED.contains(operation)) {
        errors.not_supported(&rules.child("operations"), operation, ALLOWED);
    }
}

/// Validates the fields that both policy kinds have. Returns the names that its other expressions can use.
fn common(policy: &Value, errors: &mut Errors) -> Scope {
    let failure = text(policy, "/spec/failurePolicy");
    let allowed = ["Fail", "Ignore"];
    if !allowed.contains(&failure) {
        errors.not_supported(&SPEC.child("failurePolicy"), failure, &allowed);
    }

    if let Some(kind) = policy.pointer("/spec/paramKind").filter(|kind| kind.is_object()) {
        let path = SPEC.child("paramKind");
        for field in ["apiVersion", "kind"] {
            if kind.get(field).and_then(Value::as_str).is_none_or(str::is_empty) {
                errors.required(&path.child(field), "");
            }
        }
    }

    let path = SPEC.child("matchConstraints");
    match policy.pointer("/spec/matchConstraints") {
        None => errors.required(&path, ""),
        Some(constraints) => {
            resources(constraints, &path, errors);
            if items(constraints, "/resourceRules").is_empty() {
                errors.required(&path.child("resourceRules"), "");
            }
        }
    }

    let mut scope = Scope {
        has_parameters: policy.pointer("/spec/paramKind").is_some_and(Value::is_object),
        variables: Variables::default(),
    };
    // Match conditions are evaluated first, so they cannot use `variables`.
    let known = scope.known();
    expression::conditions(items(policy, "/spec/matchConditions"), &known, &SPEC.child("matchConditions"), errors);

    let path = SPEC.child("variables");
    for (index, variable) in items(policy, "/spec/variables").iter().enumerate() {
        let path = path.index(index);
        let name = text(variable, "/name");
        if name.trim().is_empty() {
            errors.required(&path.child("name"), "name is not specified");
        } else if !is_identifier(name) {
            errors.invalid(&path.child("name"), name, "must be a valid CEL identifier");
        }

        let ty = scope.check((variable, "expression"), Role::Variable, "expression is not specified", &path, errors);
        scope.variables.declare(name, ty);
    }

    scope
}

fn is_identifier(name: &str) -> bool {
    let starts = name.starts_with(|letter: char| letter == '_' || letter.is_ascii_alphabetic());
    starts
        && name.chars().all(|letter| letter == '_' || letter.is_ascii_alphanumeric())
        && !api_cel::names::is_reserved(name)
}

/// What an expression is for. That decides its result type and the names that it can use.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Variable,
    Validation,
    Message,
    Annotation,
    JsonPatch,
    ApplyConfiguration,
}

/// The names visible to a policy's expressions. A variable is visible to the variables after it.
struct Scope {
    has_parameters: bool,
    variables: Variables,
}

impl Scope {
    /// Returns all top-level names except `variables`.
    fn known<'a>(&self) -> Vec<(&'static str, Type<'a>)> {
        let mut known = expression::variables::admission();
        known.extend(self.has_parameters.then_some(("params", Type::Any)));
        known
    }

    /// Checks a required expression, and returns the type that it has as a variable.
    fn check(
        &self,
        (of, field): (&Value, &str),
        role: Role,
        missing: &str,
        path: &Path<'_>,
        errors: &mut Errors,
    ) -> Type<'static> {
        let source = of.get(field).and_then(Value::as_str).unwrap_or_default();
        if source.trim().is_empty() {
            errors.required(&path.child(field), missing);
            return Type::Any;
        }

        let mut known = self.known();
        // As upstream, a message expression has no authorizer.
        known.retain(|(name, _)| role != Role::Message || *name != "authorizer");
        known.push(("variables", Type::Object(&self.variables)));

        let (expected, extension) = match role {
            Role::Variable => (vec![], Extension::None),
            Role::Validation => (vec![Type::Bool], Extension::None),
            Role::Message => (vec![Type::Text], Extension::None),
            Role::Annotation => (vec![Type::Text, Type::Null], Extension::None),
            Role::JsonPatch => (vec![Type::list(Type::named("JSONPatch"))], Extension::Mutation),
            Role::ApplyConfiguration => (vec![Type::named("Object")], Extension::Mutation),
        };

        let found = expression::check(source, &known, extension, &expected);
        declared_type(&found.unwrap_or_else(|why| {
            errors.invalid(&path.child(field), source, why);
            Type::Any
        }))
    }
}

/// Validates `matchConstraints` or `matchResources`.
fn resources(constraints: &Value, path: &Path<'_>, errors: &mut Errors) {
    let policy = text(constraints, "/matchPolicy");
    let allowed = ["Equivalent", "Exact"];
    if !allowed.contains(&policy) {
        errors.not_supported(&path.child("matchPolicy"), policy, &allowed);
    }

    for field in ["namespaceSelector", "objectSelector"] {
        if let Some(labels) = constraints.get(field) {
            selector::validate(labels, &path.child(field), errors);
        }
    }

    for field in ["resourceRules", "excludeResourceRules"] {
        let all = constraints.get(field).and_then(Value::as_array).into_iter().flatten();
        let path = path.child(field);
        for (index, rule) in all.enumerate() {
            parts::rule(rule, &path.index(index), errors);
        }
    }
}

/// Validates a binding. A binding of a validating policy must have `validationActions`.
pub(super) fn binding(binding: &Value, is_validating: bool, errors: &mut Errors) {
    let path = SPEC.child("policyName");
    match text(binding, "/spec/policyName") {
        "" => errors.required(&path, ""),
        name => names::dns1123_subdomain(name).into_iter().for_each(|why| errors.invalid(&path, name, why)),
    }

    if let Some(reference) = binding.pointer("/spec/paramRef").filter(|reference| reference.is_object()) {
        parameters(reference, &SPEC.child("paramRef"), errors);
    }
    if let Some(matched) = binding.pointer("/spec/matchResources").filter(|matched| matched.is_object()) {
        resources(matched, &SPEC.child("matchResources"), errors);
    }

    if is_validating {
        actions(items(binding, "/spec/validationActions"), errors)
    } else {
        check_mutating_operations(binding, "/spec/matchResources/resourceRules", "matchResources", errors)
    }
}

/// Validates a binding's `paramRef`.
fn parameters(reference: &Value, path: &Path<'_>, errors: &mut Errors) {
    let name = text(reference, "/name");
    let label_selector = reference.get("selector");
    match (name.is_empty(), label_selector) {
        (true, None) => errors.required(path, "one of name or selector must be specified"),
        (false, Some(_)) => {
            for field in ["name", "selector"] {
                errors.forbidden(&path.child(field), "name and selector are mutually exclusive");
            }
        }
        (true, Some(labels)) => selector::validate(labels, &path.child("selector"), errors),
        (false, None) => {
            for why in names::path_segment(name) {
                errors.invalid(&path.child("name"), name, why);
            }
        }
    }

    let action = text(reference, "/parameterNotFoundAction");
    let allowed = ["Deny", "Allow"];
    match action {
        "" => errors.required(&path.child("parameterNotFoundAction"), ""),
        _ if !allowed.contains(&action) => {
            errors.not_supported(&path.child("parameterNotFoundAction"), action, &allowed);
        }
        _ => {}
    }
}

fn actions(all: &[Value], errors: &mut Errors) {
    const ALLOWED: &[&str] = &["Audit", "Deny", "Warn"];
    let path = SPEC.child("validationActions");
    let mut seen = BTreeSet::new();
    for (index, action) in all.iter().filter_map(Value::as_str).enumerate() {
        if !ALLOWED.contains(&action) {
            errors.not_supported(&path.index(index), action, ALLOWED);
        }
        if !seen.insert(action) {
            errors.duplicate(&path.index(index), action);
        }
    }

    if seen.contains("Deny") && seen.contains("Warn") {
        let why = "must not contain both Deny and Warn (repeating the same validation failure information in the API response and headers serves no purpose)";
        errors.invalid(&path, all.to_vec(), why);
    }
    if all.is_empty() {
        errors.required(&path, "at least one validation action is required");
    }
}
