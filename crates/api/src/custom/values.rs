//! Validates values against a CRD schema, with upstream's error messages.
//!
//! Implements the parts of <https://json-schema.org/draft/2020-12/json-schema-validation> that OpenAPI 3.0 includes.

use std::collections::{HashMap, HashSet};

use api_cel::Steps;
use api_json::Value;

use super::formats;
use super::schema::ListKeys;
use super::schema::{JsonType, Schema};
use crate::field::{Error, Errors, Path};
use crate::type_info::ListKind;
use crate::{bounds, gotext};

/// Cost units for checking one object against its schema. `allOf`, `anyOf`, `oneOf`, `enum` and `pattern` multiply the size of
/// the object by that of the schema.
const COST_MAX: i64 = 10_000_000;

/// Cost units for each error of an alternative, apart from its text.
const ERROR_COST: usize = 10;

const OVER_BUDGET: &str = "validation failed due to running out of cost budget: reduce the size of the object, or simplify the patterns, enums, allOf, anyOf and oneOf of its schema";

/// The budget for one object, or for all defaults of one definition.
pub(super) fn budget() -> Steps {
    Steps::new(COST_MAX)
}

/// Checks a value. `at` is `None` for the whole object. Parts that equal those of `old` are not checked, so an update is not
/// rejected for a field that it leaves unchanged.
pub(super) fn check(
    value: &Value,
    old: Option<&Value>,
    schema: &Schema,
    at: Option<&Path<'_>>,
    steps: &Steps,
    errors: &mut Errors,
) {
    walk(value, old, schema, at, steps, errors);

    let path = at.copied().unwrap_or(Path::new("<nil>"));
    if steps.is_exhausted() {
        errors.forbidden(&path, OVER_BUDGET);
    }
}

/// Cost units for checking a value without its parts.
fn cost(value: &Value, schema: &Schema) -> u64 {
    let own = match value {
        Value::String(text) => text.len() / 32,
        Value::Object(fields) => fields.keys().map(|name| 1 + name.len() / 64).sum(),
        Value::Array(items) => {
            let each = match &schema.list {
                ListKind::Map(keys) => 4 * keys.len(),
                _ => 1,
            };
            items.len().saturating_mul(each) + if schema.list == ListKind::Set { bounds::steps(value) } else { 0 }
        }
        _ => 0,
    };
    1 + own as u64 + schema.rules().cost
}

/// Checks a value and everything in it against a schema. Skips what equals `old`, and stops once the budget or the list
/// of errors is exhausted.
fn walk(
    value: &Value,
    old: Option<&Value>,
    schema: &Schema,
    at: Option<&Path<'_>>,
    steps: &Steps,
    errors: &mut Errors,
) {
    let is_skipped = (value.is_null() && schema.nullable) || errors.is_full() || steps.is_exhausted();
    if is_skipped || old == Some(value) || !steps.spend(cost(value, schema)) {
        return;
    }

    if !has_type(value, schema.json_type) {
        if let Some(at) = at {
            let found = name(value);
            let expected = schema.json_type.name();
            errors.type_invalid(
                at,
                found,
                format!("{at} in body must be of type {expected}: {}", gotext::quote(found)),
            );
        }
        return;
    }

    if let Some(at) = at {
        scalar(value, schema, at, steps, errors);
    }

    match value {
        Value::Object(fields) => {
            for name in schema.rules().required.iter().filter(|name| !fields.contains_key(name)) {
                errors.required(&below(at, name), "");
            }

            for (name, value) in fields {
                if let Some(schema) = schema.of(name) {
                    walk(value, old.and_then(|old| old.get(name)), schema, Some(&below(at, name)), steps, errors);
                }
            }
        }
        Value::Array(items) => {
            if let Some(at) = at {
                unique(items, &schema.list, at, errors);
            }

            let old = OldItems::new(old, &schema.list);
            for (index, item) in items.iter().enumerate() {
                if let (Some(of_items), Some(at)) = (&schema.items, at) {
                    walk(item, old.get(item), of_items, Some(&at.index(index)), steps, errors);
                }
            }
        }
        _ => {}
    }

    combined(value, schema, at, steps, errors);
}

/// The items of a stored list of type `map`, indexed by their keys. Empty for other lists, whose items cannot be matched.
pub(super) struct OldItems<'a> {
    keys: &'a [Box<str>],
    items: HashMap<Vec<Option<Value>>, &'a Value>,
}

impl<'a> OldItems<'a> {
    /// Indexes the items of a stored list by their keys. The index is empty unless the list has the type `map`.
    pub(super) fn new(old: Option<&'a Value>, list: &'a ListKeys) -> Self {
        let (ListKind::Map(keys), Some(Value::Array(old))) = (list, old) else {
            return Self { keys: &[], items: HashMap::new() };
        };
        // Reversed, so that the first of two items with equal keys wins.
        Self { keys, items: old.iter().rev().map(|item| (Self::key(keys, item), item)).collect() }
    }

    /// The stored item that has the same keys as `item`.
    pub(super) fn get(&self, item: &Value) -> Option<&'a Value> {
        self.items.get(&Self::key(self.keys, item)).copied()
    }

    fn key(keys: &[Box<str>], item: &Value) -> Vec<Option<Value>> {
        keys.iter().map(|key| item.get(&**key).cloned()).collect()
    }
}

/// Rejects duplicate set items and duplicate list-map keys, which would make field ownership ambiguous.
fn unique(items: &[Value], list: &ListKeys, at: &Path<'_>, errors: &mut Errors) {
    let keys = |item: &Value| match list {
        ListKind::Set => Some(item.clone()),
        ListKind::Map(keys) => {
            let found = keys.iter().filter_map(|key| Some((key.to_string(), item.get(&**key)?.clone())));
            Some(Value::Object(found.collect()))
        }
        _ => None,
    };

    let mut seen = HashSet::new();
    for (index, item) in items.iter().enumerate() {
        if let Some(key) = keys(item).filter(|key| !seen.insert(key.to_string())) {
            errors.duplicate(&at.index(index), key);
        }
    }
}

fn below<'a>(at: Option<&'a Path<'a>>, name: &'a str) -> Path<'a> {
    at.map_or_else(|| Path::new(name), |at| at.child(name))
}

fn has_type(value: &Value, is: JsonType) -> bool {
    match is {
        JsonType::Anything => true,
        JsonType::Object => value.is_object(),
        JsonType::Array => value.is_array(),
        JsonType::String => value.is_string(),
        JsonType::Integer => is_integer(value),
        JsonType::Number => value.is_number(),
        JsonType::Boolean => value.is_boolean(),
        JsonType::IntOrString => value.is_string() || is_integer(value),
    }
}

/// Returns whether a number is an integer. `1.0` counts as one.
fn is_integer(value: &Value) -> bool {
    value.is_i64() || value.is_u64() || value.as_f64().is_some_and(|number| number.fract() == 0.0)
}

fn name(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) if is_integer(value) => "integer",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

/// Checks the constraints on the value itself, without descending into it.
fn scalar(value: &Value, schema: &Schema, at: &Path<'_>, steps: &Steps, errors: &mut Errors) {
    let rules = schema.rules();
    if !rules.allowed.is_empty() && !rules.allowed.iter().any(|allowed| same(allowed, value)) {
        let allowed: Vec<String> =
            rules.allowed.iter().map(|one| one.as_str().map_or_else(|| one.to_string(), str::to_owned)).collect();
        errors.not_supported(at, value.clone(), &allowed.iter().map(String::as_str).collect::<Vec<_>>());
    }

    match value {
        Value::Number(number) => {
            check_number(value, number.as_f64().unwrap_or_default(), schema, at, errors);
        }
        Value::String(text) => check_string(value, text, schema, at, steps, errors),
        Value::Array(items) => size(items.len(), "items", schema, at, value, errors),
        Value::Object(fields) => size(fields.len(), "properties", schema, at, value, errors),
        _ => {}
    }
}

/// Tolerates rounding errors, so that 0.3 is a multiple of 0.1.
fn is_multiple(number: f64, of: f64) -> bool {
    let quotient = number / of;
    let tolerance = if of.fract() == 0.0 { 0.0 } else { quotient.abs() * 1e-9 };
    (quotient - quotient.round()).abs() <= tolerance
}

/// Checks the bounds, `multipleOf` and format of `value`, which holds `number`.
fn check_number(value: &Value, number: f64, schema: &Schema, at: &Path<'_>, errors: &mut Errors) {
    let rules = schema.rules();
    let mut report = |detail: String| errors.invalid(at, value.clone(), format!("{at} in body {detail}"));

    // The flag of a bound is true if it is exclusive.
    match rules.maximum {
        Some((maximum, true)) if number >= maximum => report(format!("should be less than {maximum}")),
        Some((maximum, false)) if number > maximum => report(format!("should be less than or equal to {maximum}")),
        _ => {}
    }
    match rules.minimum {
        Some((minimum, true)) if number <= minimum => report(format!("should be greater than {minimum}")),
        Some((minimum, false)) if number < minimum => {
            report(format!("should be greater than or equal to {minimum}"));
        }
        _ => {}
    }

    if let Some(of) = rules.multiple_of.filter(|of| !is_multiple(number, *of)) {
        report(format!("should be a multiple of {of}"));
    }

    let fits = (f64::from(i32::MIN)..=f64::from(i32::MAX)).contains(&number);
    if !fits && schema.json_type == JsonType::Integer && rules.format == "int32" {
        let why = format!("Checked value must be of type integer with format int32 in {at}");
        errors.invalid(&Path::new("<nil>"), "", why);
    }
}

/// Checks the length, pattern and format of `value`, which holds `text`.
fn check_string(value: &Value, text: &str, schema: &Schema, at: &Path<'_>, steps: &Steps, errors: &mut Errors) {
    let rules = schema.rules();
    let mut report = |detail: String| errors.invalid(at, value.clone(), format!("{at} in body {detail}"));

    let length = text.chars().count();
    if rules.min_size.is_some_and(|shortest| length < shortest) {
        report(format!("should be at least {} chars long", rules.min_size.unwrap_or_default()));
    }

    if let Some(pattern) = &rules.pattern {
        match steps.is_match(pattern, text) {
            Ok(false) => report(format!("should match '{pattern}'")),
            Err(why) if !steps.is_exhausted() => report(format!("should match '{pattern}', but {why}")),
            // `check` reports an exhausted budget.
            _ => {}
        }
    }

    if !formats::is_valid(text, &rules.format) {
        let why = format!("{at} in body must be of type {}: {}", rules.format, gotext::quote(text));
        errors.type_invalid(at, value.clone(), why);
    }
    if let Some(longest) = rules.max_size.filter(|longest| length > *longest) {
        errors.too_long(at, longest);
    }
}

/// Checks the number of items or properties against the schema's limits. `what` names them in the message.
fn size(count: usize, what: &str, schema: &Schema, at: &Path<'_>, value: &Value, errors: &mut Errors) {
    if let Some(longest) = schema.rules().max_size.filter(|longest| count > *longest) {
        errors.too_many(at, count, longest);
    }
    if let Some(shortest) = schema.rules().min_size.filter(|shortest| count < *shortest) {
        errors.invalid(at, value.clone(), format!("{at} in body should have at least {shortest} {what}"));
    }
}

/// Compares two values, treating `1` and `1.0` as equal.
fn same(a: &Value, b: &Value) -> bool {
    a == b || (a.is_number() && b.is_number() && a.as_f64() == b.as_f64())
}

/// Checks `allOf`, `anyOf`, `oneOf` and `not`.
fn combined(value: &Value, schema: &Schema, at: Option<&Path<'_>>, steps: &Steps, errors: &mut Errors) {
    let rules = schema.rules();
    if rules.any_of.is_empty() && rules.one_of.is_empty() && rules.all_of.is_empty() && rules.not.is_none() {
        return;
    }

    let errors_of = |schema: &Schema| {
        let mut branch_errors = Errors::new();
        walk(value, None, schema, at, steps, &mut branch_errors);
        // Each alternative has its own limit on errors, so building them is charged too.
        let size = |error: &Error| {
            ERROR_COST
                + (error.field.len() + error.detail.len()) / 8
                + 8 * error.value.as_ref().map_or(0, bounds::steps)
        };
        steps.spend(branch_errors.0.iter().map(size).sum::<usize>() as u64);
        branch_errors.0
    };
    let is_valid = |schema: &Schema| errors_of(schema).is_empty();

    let mut failures = Vec::new();
    if !rules.any_of.is_empty() && !rules.any_of.iter().any(is_valid) {
        failures.push("must validate at least one schema (anyOf)".to_owned());
    }

    match rules.one_of.iter().filter(|branch| is_valid(branch)).count() {
        0 if !rules.one_of.is_empty() => {
            failures.push("must validate one and only one schema (oneOf). Found none valid".to_owned());
        }
        0 | 1 => {}
        many => {
            failures.push(format!("must validate one and only one schema (oneOf). Found {many} valid alternatives"))
        }
    }

    if rules.not.as_deref().is_some_and(is_valid) {
        failures.push("must not validate the schema (not)".to_owned());
    }

    let all_of_errors: Vec<Error> = rules.all_of.iter().flat_map(errors_of).collect();
    if !all_of_errors.is_empty() {
        failures.push("must validate all the schemas (allOf)".to_owned());
    }

    // Without budget every alternative seems valid.
    if steps.is_exhausted() {
        return;
    }

    for why in failures {
        // Upstream names no field here.
        let named = gotext::quote(&at.map_or_else(String::new, ToString::to_string));
        errors.invalid(&Path::new("<nil>"), "", format!("{named} {why}"));
    }
    for error in all_of_errors {
        errors.push(error.kind, &Path::new(&error.field), error.value, error.detail);
    }
}
