//! Validation of CEL expressions in API objects: syntax and result type.

use std::collections::BTreeSet;
use std::sync::Arc;

use api_cel::types::{Fields, Object};
use api_cel::{CheckResult, Rule, Type, names};
use serde_json::Value;

use crate::field::{Error, Errors, Path};
use crate::kinds::read::text;
use crate::type_info::{self, Shape};

/// The error for a device selector whose estimated cost is too high.
pub(crate) const TOO_COMPLEX: &str = "too complex, exceeds cost limit";

/// The result type that an expression must have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExpectedType {
    /// A boolean.
    Bool,
    /// A string.
    Text,
    /// A string or `null`.
    TextOrNull,
    /// Any type.
    Any,
}

/// Parses and type-checks an expression.
///
/// # Errors
/// Fails if it does not compile or has the wrong result type.
pub(crate) fn check<'a>(
    text: &str,
    variables: &[(&str, Type<'a>)],
    expected: ExpectedType,
) -> Result<CheckResult<'a>, String> {
    let found = Rule::read(text).and_then(|rule| rule.check(text, variables));
    let found = found.map_err(|why| format!("compilation failed: {why}"))?;
    match (&found.ty, expected) {
        (Type::Any, _)
        | (_, ExpectedType::Any)
        | (Type::Bool, ExpectedType::Bool)
        | (Type::Text(_), ExpectedType::Text | ExpectedType::TextOrNull) => Ok(found),
        (Type::Null, ExpectedType::TextOrNull) => Ok(found),
        (other, ExpectedType::Bool) => Err(format!("must evaluate to bool but got {other}")),
        (other, ExpectedType::Text) => Err(format!("must evaluate to string but got {other}")),
        (other, ExpectedType::TextOrNull) => Err(format!("must evaluate to one of [string null_type] but got {other}")),
    }
}

/// Drops the errors about expressions and patterns that the stored object has too, as upstream does. An object that an earlier
/// release accepted must stay writable, or its status and finalizers could never change. Run-time limits still apply to it.
pub(crate) fn keep_stored_valid(errors: &mut Errors, validate_stored: impl FnOnce(&mut Errors)) {
    const STARTS: &[&str] = &[
        "compilation failed",
        "estimated ",
        "x-kubernetes-validations estimated ",
        "must be a valid regular expression",
        TOO_COMPLEX,
    ];
    let is_about_expression = |error: &Error| STARTS.iter().any(|start| error.detail.starts_with(start));
    // A full list may have dropped other errors.
    if errors.0.iter().any(is_about_expression) && !errors.is_full() {
        let mut stored = Errors::new();
        validate_stored(&mut stored);
        errors.0.retain(|error| !is_about_expression(error) || !stored.0.contains(error));
    }
}

/// Checks `matchConditions`.
pub(crate) fn conditions(all: &[Value], known: &[(&str, Type<'_>)], path: &Path<'_>, errors: &mut Errors) {
    const MOST: usize = 64;
    if all.len() > MOST {
        errors.too_many(path, all.len(), MOST);
    }
    let mut seen = BTreeSet::new();
    for (index, one) in all.iter().enumerate() {
        let (path, name, written) = (path.index(index), text(one, "/name"), text(one, "/expression"));
        if written.trim().is_empty() {
            errors.required(&path.child("expression"), "");
        } else if let Err(why) = check(written, known, ExpectedType::Bool) {
            errors.invalid(&path.child("expression"), written, why);
        }
        if name.is_empty() {
            errors.required(&path.child("name"), "");
        } else if !seen.insert(name) {
            errors.duplicate(&path.child("name"), name);
        } else {
            crate::names::qualified_name(name)
                .into_iter()
                .for_each(|why| errors.invalid(&path.child("name"), name, why));
        }
    }
}

/// Returns the variables of admission expressions. They are untyped, because object types are known only at evaluation.
pub(crate) fn admission_variables<'a>() -> Vec<(&'static str, Type<'a>)> {
    ["object", "oldObject", "request", "namespaceObject", "authorizer"].map(|name| (name, Type::Any)).to_vec()
}

impl Fields for type_info::Type {
    fn name(&self) -> &str {
        self.name
    }

    fn field(&self, name: &str) -> Option<Type<'_>> {
        let found = self.fields.iter().find(|field| field.name == name || names::escaped(field.name) == name);
        found.map(|field| of_shape(field.shape))
    }
}

fn of_shape(shape: Shape) -> Type<'static> {
    let many = api_cel::types::REQUEST_BYTES;
    match shape {
        Shape::String | Shape::Quantity => Type::TEXT,
        Shape::Int32 | Shape::Int64 => Type::Int,
        Shape::Bool => Type::Bool,
        Shape::Double => Type::Double,
        Shape::Bytes => Type::Bytes(many),
        Shape::Time | Shape::MicroTime => Type::Time,
        Shape::Ref(id) => Type::Object(Object::Other(id.get())),
        Shape::List(inner) => Type::List(Arc::new(of_shape(*inner)), many),
        Shape::Map(inner) => Type::Map(Arc::new(of_shape(*inner)), many),
        _ => Type::Any,
    }
}
