//! Type-checks a policy's expressions against the kinds that it matches. Failures do not reject the policy; they appear
//! as warnings in its status.
//!
//! See <https://kubernetes.io/docs/reference/access-authn-authz/validating-admission-policy/#type-checking>.

use api_cel::types::{Fields, Object};
use api_cel::{Rule, Type};
use serde_json::{Value, json};

use super::super::read::{items, text};
use super::super::{KINDS, Kind};
use crate::{expression, type_info};

/// Maximum number of kinds that a policy is checked against.
const KINDS_MAX: usize = 10;

/// The names and types of a policy's variables.
#[derive(Debug)]
struct Variables<'a>(Vec<(&'a str, Type<'a>)>);

impl Fields for Variables<'_> {
    fn name(&self) -> &'static str {
        "variables"
    }

    fn field(&self, name: &str) -> Option<Type<'_>> {
        self.0.iter().find(|(known, _)| *known == name).map(|(_, is)| is.clone())
    }
}

/// Returns the value of `status.typeChecking`.
pub(super) fn warnings(policy: &Value) -> Value {
    let kinds = matched_kinds(policy);
    let mut all = Vec::new();
    for (index, one) in items(policy, "/spec/validations").iter().enumerate() {
        for field in ["expression", "messageExpression"] {
            let source = text(one, &format!("/{field}"));
            let messages: Vec<String> = kinds.iter().filter_map(|kind| type_error(policy, kind, source)).collect();
            if !messages.is_empty() {
                let field_ref = format!("spec.validations[{index}].{field}");
                all.push(json!({ "fieldRef": field_ref, "warning": messages.join("\n") }));
            }
        }
    }
    if all.is_empty() { json!({}) } else { json!({ "expressionWarnings": all }) }
}

/// Returns the built-in kinds that the policy's rules match without wildcards.
fn matched_kinds(policy: &Value) -> Vec<&'static Kind> {
    let rules = items(policy, "/spec/matchConstraints/resourceRules");
    let has = |rule: &Value, field: &str, name: &str| items(rule, field).iter().any(|one| one == name);
    let names = |kind: &Kind| {
        rules.iter().any(|rule| {
            has(rule, "/apiGroups", kind.group)
                && has(rule, "/apiVersions", kind.version)
                && has(rule, "/resources", kind.plural)
        })
    };
    KINDS.iter().copied().filter(|kind| names(kind)).take(KINDS_MAX).collect()
}

/// Returns the type error of an expression for one kind, if any.
fn type_error(policy: &Value, kind: &Kind, source: &str) -> Option<String> {
    let is = Type::Object(Object::Other(type_info::ty(kind.type_name)?));
    let mut known = expression::admission_variables();
    known
        .iter_mut()
        .filter(|(name, _)| name.ends_with("bject") && *name != "namespaceObject")
        .for_each(|(_, of)| *of = is.clone());
    known.push(("params", Type::Any));
    let mut variables = Variables(Vec::new());
    for one in items(policy, "/spec/variables") {
        let (name, source) = (text(one, "/name"), text(one, "/expression"));
        // A variable is visible to the variables after it. One that fails to type-check is treated as untyped.
        let found = Rule::read(source).and_then(|rule| rule.check(source, &known)).map_or(Type::Any, |found| found.ty);
        variables.0.push((name, found));
    }
    known.push(("variables", Type::Object(Object::Other(&variables))));
    let why = Rule::read(source).ok()?.check(source, &known).err()?;
    Some(format!("{}, Kind={}: {why}", kind.api_version(), kind.kind))
}
