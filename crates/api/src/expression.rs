//! Validation of CEL expressions in API objects: syntax and result type.

use std::collections::BTreeSet;

use api_cel::types::Fields;
use api_cel::{Checked, Extension, Rule, Type, names};
use api_json::Value;

use crate::field::{Error, Errors, Path};
use crate::kinds::read::text;
use crate::type_info::{self, Shape};

pub(crate) mod variables;

/// Parses and type-checks an expression, and returns what `inspect` makes of the result.
///
/// # Errors
/// Fails if it does not compile, if `inspect` fails, or if one of its constants is invalid.
pub(crate) fn compile<'a, T>(
    text: &str,
    variables: &[(&str, Type<'a>)],
    extension: Extension,
    inspect: impl FnOnce(&Rule, &Checked<'_, 'a>) -> Result<T, String>,
) -> Result<T, String> {
    let failed = |why| format!("compilation failed: {why}");
    let rule = Rule::read(text).map_err(failed)?;
    let checked = rule.check(text, variables, extension).map_err(failed)?;

    let found = inspect(&rule, &checked)?;
    checked.check_constants().map_err(|why| format!("program instantiation failed: {why}"))?;
    Ok(found)
}

/// Compiles an admission expression and returns its type. That must be one of `expected`, if any are given; `dyn` is not enough.
///
/// # Errors
/// As [`compile`].
pub(crate) fn check<'a>(
    text: &str,
    variables: &[(&str, Type<'a>)],
    extension: Extension,
    expected: &[Type<'a>],
) -> Result<Type<'a>, String> {
    compile(text, variables, extension, |_, checked| {
        let names = expected.iter().map(Type::full_name).collect::<Vec<_>>();
        let found = checked.ty.full_name();
        match names.as_slice() {
            _ if expected.is_empty() || expected.contains(&checked.ty) => Ok(checked.ty.clone()),
            [name] => Err(format!("must evaluate to {name} but got {found}")),
            names => Err(format!("must evaluate to one of [{}] but got {found}", names.join(" "))),
        }
    })
}

/// Drops the errors about expressions and patterns that the stored object has too, as upstream does. An object that an earlier
/// release accepted must stay writable, or its status and finalizers could never change. Run-time limits still apply to it.
pub(crate) fn keep_stored_valid(errors: &mut Errors, validate_stored: impl FnOnce(&mut Errors)) {
    const STARTS: &[&str] = &["x-kubernetes-validations estimated ", "must be a valid regular expression"];
    let is_about_expression = |error: &Error| {
        error.field.contains(".x-kubernetes-validations")
            // Matches `expression`, `messageExpression` and `valueExpression`.
            || error.field.ends_with("xpression")
            || STARTS.iter().any(|start| error.detail.starts_with(start))
    };

    // A full list may have dropped other errors.
    if errors.0.iter().any(is_about_expression) && !errors.is_full() {
        let mut stored = Errors::new();
        validate_stored(&mut stored);
        errors.0.retain(|error| !is_about_expression(error) || !stored.0.contains(error));
    }
}

/// Checks `matchConditions`.
pub(crate) fn conditions(conditions: &[Value], known: &[(&str, Type<'_>)], path: &Path<'_>, errors: &mut Errors) {
    const CONDITIONS_MAX: usize = 64;
    if conditions.len() > CONDITIONS_MAX {
        errors.too_many(path, conditions.len(), CONDITIONS_MAX);
    }

    let mut seen = BTreeSet::new();
    for (index, condition) in conditions.iter().enumerate() {
        let path = path.index(index);
        let name = text(condition, "/name");
        let source = text(condition, "/expression");

        if source.trim().is_empty() {
            errors.required(&path.child("expression"), "");
        } else if let Err(why) = check(source, known, Extension::None, &[Type::Bool]) {
            errors.invalid(&path.child("expression"), source, why);
        }

        if name.is_empty() {
            errors.required(&path.child("name"), "");
        } else if !seen.insert(name) {
            errors.duplicate(&path.child("name"), name);
        } else {
            for why in crate::names::qualified_name(name) {
                errors.invalid(&path.child("name"), name, why);
            }
        }
    }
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
    match shape {
        Shape::String | Shape::Quantity => Type::Text,
        Shape::Int32 | Shape::Int64 => Type::Int,
        Shape::Bool => Type::Bool,
        Shape::Double => Type::Double,
        Shape::Bytes => Type::Bytes,
        Shape::Time | Shape::MicroTime => Type::Time,
        Shape::Ref(id) => Type::Object(id.get()),
        Shape::List(inner) => Type::list(of_shape(*inner)),
        Shape::Map(inner) => Type::map(Type::Text, of_shape(*inner)),
        _ => Type::Any,
    }
}
