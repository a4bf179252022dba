//! Static checks of a CRD's CEL rules: syntax, types and estimated cost. The estimates and limits are upstream's.

use api_cel::types::{REQUEST_BYTES, min_size};
use api_cel::{CheckResult, Rule, Type};
use serde_json::Value;

use crate::expression::{self, ExpectedType};
use crate::field::{Errors, Path};
use crate::kinds::read::{is_true, items, text};

/// Maximum estimated cost of one rule. `TOTAL_MAX` is the maximum for all rules of a version.
const COST_MAX: u64 = 10_000_000;
const TOTAL_MAX: u64 = 100_000_000;

/// What a schema inherits from the schemas that enclose it.
struct Nesting<'a> {
    /// How many times the value can occur. `None` means that only the request size limits it.
    cardinality: Option<u64>,
    /// The outermost path below which a value cannot be correlated with its old value.
    uncorrelatable: Option<&'a Path<'a>>,
}

/// Checks all rules in the schema of one version.
pub(in crate::custom) fn check(schema: &Value, at: &Path<'_>, errors: &mut Errors) {
    let mut total = 0;
    level(schema, true, at, &Nesting { cardinality: Some(1), uncorrelatable: None }, &mut total, errors);
    if total > TOTAL_MAX {
        errors.forbidden(
            at,
            exceeds("x-kubernetes-validations estimated rule cost total for entire OpenAPIv3 schema", total, TOTAL_MAX),
        );
    }
}

fn level(schema: &Value, is_root: bool, at: &Path<'_>, nesting: &Nesting<'_>, total: &mut u64, errors: &mut Errors) {
    let all = items(schema, "/x-kubernetes-validations");
    if !all.is_empty() {
        let parent = at.child("x-kubernetes-validations");
        let this = if is_root { Type::of_resource(schema) } else { Type::of(schema) };
        let many = nesting.cardinality.unwrap_or_else(|| REQUEST_BYTES / (min_size(schema) + 1));
        for (index, one) in all.iter().enumerate() {
            check_messages(one, schema, &parent.index(index), errors);
            *total = total.saturating_add(rule(one, &this, &parent.index(index), (nesting, many), errors));
        }
    }
    for (name, one) in schema.get("properties").and_then(Value::as_object).into_iter().flatten() {
        level(one, false, &at.child("properties").key(name), nesting, total, errors);
    }
    let many = |size: &str| Some(nesting.cardinality?.saturating_mul(schema.get(size)?.as_u64()?));
    if let Some(items) = schema.get("items").filter(|items| items.is_object()) {
        let path = at.child("items");
        let is_correlatable = text(schema, "/x-kubernetes-list-type") == "map";
        let nesting = Nesting {
            cardinality: many("maxItems"),
            uncorrelatable: nesting.uncorrelatable.or((!is_correlatable).then_some(&path)),
        };
        level(items, false, &path, &nesting, total, errors);
    }
    if let Some(values) = schema.get("additionalProperties").filter(|values| values.is_object()) {
        let path = at.child("additionalProperties");
        let nesting = Nesting { cardinality: many("maxProperties"), uncorrelatable: nesting.uncorrelatable };
        level(values, false, &path, &nesting, total, errors);
    }
}

/// Checks a rule's `message`, `reason` and `fieldPath`.
fn check_messages(one: &Value, schema: &Value, path: &Path<'_>, errors: &mut Errors) {
    const REASONS: &[&str] = &["FieldValueDuplicate", "FieldValueForbidden", "FieldValueInvalid", "FieldValueRequired"];
    let string_field = |field: &str| one.get(field).and_then(Value::as_str);
    match string_field("message") {
        Some(message) if message.trim().is_empty() && !message.is_empty() => {
            errors.invalid(&path.child("message"), message, "message must be non-empty if specified");
        }
        Some(message) if message.trim().contains(['\n', '\r']) => {
            errors.invalid(&path.child("message"), message, "must not contain line breaks");
        }
        _ => {}
    }
    if let Some(reason) = string_field("reason").filter(|reason| !REASONS.contains(reason)) {
        errors.not_supported(&path.child("reason"), reason, REASONS);
    }
    if let Some(field_path) =
        string_field("fieldPath").filter(|field_path| !field_path.is_empty() && !is_valid_path(field_path, schema))
    {
        errors.invalid(&path.child("fieldPath"), field_path, "must be a valid path");
    }
}

/// Returns whether a path such as `.a['b'].c` refers to a field in the schema.
fn is_valid_path(path: &str, schema: &Value) -> bool {
    let step = match (path.strip_prefix("['"), path.strip_prefix('.')) {
        (Some(quoted), _) => quoted.split_once("']"),
        (None, Some(plain)) => Some(plain.split_at(plain.find(['.', '[']).unwrap_or(plain.len()))),
        _ => None,
    };
    let Some((name, rest)) = step else { return false };
    let found = schema.get("properties").and_then(|all| all.get(name)).or_else(|| schema.get("additionalProperties"));
    found.is_some_and(|below| rest.is_empty() || is_valid_path(rest, below))
}

/// Checks one rule that applies to at most `many` values. Returns its estimated cost for all of them.
fn rule(
    one: &Value,
    this: &Type<'_>,
    path: &Path<'_>,
    (nesting, many): (&Nesting<'_>, u64),
    errors: &mut Errors,
) -> u64 {
    let old = match is_true(one, "/optionalOldSelf") {
        true => Type::Optional(this.clone().into()),
        false => this.clone(),
    };
    let scope = [("self", this.clone()), ("oldSelf", old)];
    let mut cost = 0_u64;
    for (field, missing) in [("rule", "rule is not specified"), ("messageExpression", "must be non-empty if specified")]
    {
        let Some(written) = one.get(field).and_then(Value::as_str) else { continue };
        let path = path.child(field);
        if written.trim().is_empty() {
            errors.required(&path, missing);
            continue;
        }
        let mut count = |estimate: u64, errors: &mut Errors| {
            if estimate > COST_MAX {
                errors.forbidden(&path, exceeds(&format!("estimated {field} cost"), estimate, COST_MAX));
            }
            cost = cost.saturating_add(estimate);
        };
        match expression::check(written, &scope, ExpectedType::Any) {
            Ok(CheckResult { ty: Type::Any | Type::Bool, cost }) if field == "rule" => {
                count(cost.saturating_mul(many), errors)
            }
            // Upstream counts a message once.
            Ok(CheckResult { ty: Type::Any | Type::Text(_), cost }) if field != "rule" => count(cost, errors),
            Ok(_) if field == "rule" => errors.invalid(&path, written, "cel expression must evaluate to a bool"),
            Ok(_) => errors.invalid(&path, written, "messageExpression must evaluate to a string"),
            Err(why) => errors.invalid(&path, written, why),
        }
        if let Some(lost) = nesting.uncorrelatable.filter(|_| written.contains("oldSelf") && !errors.is_full())
            && Rule::read(written).is_ok_and(|rule| rule.names("oldSelf"))
        {
            let why = format!("oldSelf cannot be used on the uncorrelatable portion of the schema within {lost}");
            errors.invalid(&path, written, why);
        }
    }
    cost
}

fn exceeds(what: &str, cost: u64, most: u64) -> String {
    let factor = match cost as f64 / most as f64 {
        factor if factor > 100.0 => "more than 100x".to_owned(),
        factor if factor < 1.5 => format!("{factor:.6}x"),
        factor => format!("{factor:.1}x"),
    };
    format!(
        "{what} exceeds budget by factor of {factor} (try simplifying the rule, or adding maxItems, maxProperties, and maxLength where arrays, maps, and strings are declared)"
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn check_messages(list: &str, rule: &str) -> Vec<String> {
        let one = json!({ "type": "object", "required": ["name"], "properties": { "name": { "type": "string" }, "size": { "type": "integer" } },
            "x-kubernetes-validations": [{ "rule": rule }] });
        let all = json!({ "type": "array", "items": one, "x-kubernetes-list-type": list });
        let schema = json!({ "type": "object", "properties": { "all": all } });
        let mut errors = Errors::new();
        check(&schema, &Path::new("schema"), &mut errors);
        errors.0.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn checks_rules_against_their_schema() {
        assert!(check_messages("map", "self.size >= oldSelf.size").is_empty());
        for (list, rule, why) in [
            (
                "atomic",
                "self.size >= oldSelf.size",
                "uncorrelatable portion of the schema within schema.properties[all].items",
            ),
            ("map", "self.length > 1", "compilation failed: ERROR: <input>:1:5: undefined field 'length'"),
            ("map", "self.size", "cel expression must evaluate to a bool"),
            (
                "map",
                "self.name.matches(self.name + self.name)",
                "estimated rule cost exceeds budget by factor of more than 100x",
            ),
        ] {
            let check_messages = check_messages(list, rule);
            assert!(
                check_messages.first().is_some_and(|check_messages| check_messages.contains(why)),
                "{rule}: {check_messages:?}"
            );
        }
    }

    #[test]
    fn estimates_accept_and_reject_as_upstream_does() {
        let (text, short) = (json!({ "type": "string" }), json!({ "type": "string", "maxLength": 63 }));
        let labels = json!({ "type": "object", "maxProperties": 4096, "additionalProperties": short });
        let list = |most: u64| json!({ "type": "array", "maxItems": most, "items": text });
        let object = json!({ "type": "object", "properties": { "namespace": text } });
        for (mut spec, rule, excess) in [
            (labels, "self.all(k, !k.contains('*'))", None),
            (list(100), "self.all(x, x in ['a', 'b'])", None),
            (object, "has(self.namespace)", None),
            (list(31), "self.all(x, x.contains('a'))", None),
            (list(32), "self.all(x, x.contains('a'))", Some("factor of 1.006647x")),
        ] {
            spec["x-kubernetes-validations"] = json!([{ "rule": rule }]);
            let mut errors = Errors::new();
            check(&json!({ "type": "object", "properties": { "spec": spec } }), &Path::new("schema"), &mut errors);
            match excess {
                None => assert!(errors.is_empty(), "{rule}: {errors:?}"),
                Some(excess) => assert!(errors.0[0].detail.contains(excess), "{rule}: {errors:?}"),
            }
        }
    }
}
