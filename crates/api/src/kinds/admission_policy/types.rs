//! Type-checks a policy's expressions against the kinds that it matches. Failures do not reject the policy; they appear
//! as warnings in its status.
//!
//! See <https://kubernetes.io/docs/reference/access-authn-authz/validating-admission-policy/#type-checking>.

use rules::types::{Fields, Object};
use rules::{Rule, Type};
use serde_json::{Value, json};

use super::super::{
    KINDS, Kind,
    read::{items, text},
};
use crate::{expression, facts};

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
    let kinds = named(policy);
    let mut all = Vec::new();
    for (index, one) in items(policy, "/spec/validations").iter().enumerate() {
        for field in ["expression", "messageExpression"] {
            let written = text(one, &format!("/{field}"));
            let told: Vec<String> = kinds.iter().filter_map(|kind| fault(policy, kind, written)).collect();
            if !told.is_empty() {
                let place = format!("spec.validations[{index}].{field}");
                all.push(json!({ "fieldRef": place, "warning": told.join("\n") }));
            }
        }
    }
    if all.is_empty() { json!({}) } else { json!({ "expressionWarnings": all }) }
}

/// Returns the built-in kinds that the policy's rules match without wildcards.
fn named(policy: &Value) -> Vec<&'static Kind> {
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
fn fault(policy: &Value, kind: &Kind, written: &str) -> Option<String> {
    let is = Type::Object(Object::Other(facts::ty(kind.type_name)?));
    let mut known = expression::of_admission();
    known
        .iter_mut()
        .filter(|(name, _)| name.ends_with("bject") && *name != "namespaceObject")
        .for_each(|(_, of)| *of = is.clone());
    known.push(("params", Type::Any));
    let mut variables = Variables(Vec::new());
    for one in items(policy, "/spec/variables") {
        let (name, written) = (text(one, "/name"), text(one, "/expression"));
        // A variable is visible to the variables after it. One that fails to type-check is treated as untyped.
        let found =
            Rule::read(written).and_then(|rule| rule.check(written, &known)).map_or(Type::Any, |found| found.is);
        variables.0.push((name, found));
    }
    known.push(("variables", Type::Object(Object::Other(&variables))));
    let why = Rule::read(written).ok()?.check(written, &known).err()?;
    Some(format!("{}, Kind={}: {why}", kind.api_version(), kind.kind))
}
