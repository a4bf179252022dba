//! Static checks of a CRD's CEL rules: syntax, types and estimated cost. The estimates and limits are upstream's.

use api_cel::{Extension, SchemaType, Type};
use api_json::Value;

use super::field_path;
use crate::expression;
use crate::field::{Errors, Kind, Path};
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

/// The estimated costs of the rules of one version.
#[derive(Default)]
struct Total {
    sum: u64,
    /// The four highest costs that are at least a hundredth of the limit, with their paths.
    highest: Vec<(u64, String)>,
}

impl Total {
    /// Adds the cost of the `rule` or the `messageExpression` of an entry.
    fn add(&mut self, cost: u64, entry: &Path<'_>, field: &str, errors: &mut Errors) {
        let path = entry.child(field);
        if cost > COST_MAX {
            errors.forbidden(&path, exceeds(&format!("estimated {field} cost"), cost, COST_MAX));
        }

        self.sum = self.sum.saturating_add(cost);
        // Remember the four most expensive expressions among those that take at least 1% of the total limit.
        if cost >= TOTAL_MAX / 100 {
            self.highest.push((cost, path.to_string()));
            self.highest.sort_by_key(|(cost, _)| std::cmp::Reverse(*cost));
            self.highest.truncate(4);
        }
    }
}

/// Checks all rules in the schema of one version.
pub(in crate::custom) fn check(schema: &Value, at: &Path<'_>, errors: &mut Errors) {
    let mut total = Total::default();
    level(schema, true, at, &Nesting { cardinality: Some(1), uncorrelatable: None }, &mut total, errors);

    if total.sum > TOTAL_MAX {
        for (_, path) in &total.highest {
            let why = "contributed to estimated rule cost total exceeding cost limit for entire OpenAPIv3 schema";
            errors.forbidden(&Path::new(path), why);
        }
        errors.forbidden(
            at,
            exceeds(
                "x-kubernetes-validations estimated rule cost total for entire OpenAPIv3 schema",
                total.sum,
                TOTAL_MAX,
            ),
        );
    }
}

/// Checks the CEL rules of a schema and of all schemas below it, and adds their estimated costs to `total`.
fn level(schema: &Value, is_root: bool, at: &Path<'_>, nesting: &Nesting<'_>, total: &mut Total, errors: &mut Errors) {
    let validations = items(schema, "/x-kubernetes-validations");
    if !validations.is_empty() {
        let parent = at.child("x-kubernetes-validations");
        let this = SchemaType::of(schema, is_root);
        for (index, entry) in validations.iter().enumerate() {
            check_messages(entry, schema, &parent.index(index), errors);
            if let Some(this) = &this {
                rule(entry, this, &parent.index(index), nesting, total, errors);
            }
        }

        if this.is_none() {
            let why = "internal error: failed to construct type information for x-kubernetes-validations rules: unable to convert structural schema to CEL declarations";
            errors.push(Kind::Internal, &parent, None, why);
        }
    }

    for (name, property) in schema.get("properties").and_then(Value::as_object).into_iter().flatten() {
        level(property, false, &at.child("properties").key(name), nesting, total, errors);
    }

    let cardinality_within = |size: &str| Some(nesting.cardinality?.saturating_mul(schema.get(size)?.as_u64()?));
    if let Some(items) = schema.get("items").filter(|items| items.is_object()) {
        let path = at.child("items");
        let is_correlatable = text(schema, "/x-kubernetes-list-type") == "map";
        let nesting = Nesting {
            cardinality: cardinality_within("maxItems"),
            uncorrelatable: nesting.uncorrelatable.or((!is_correlatable).then_some(at)),
        };
        level(items, false, &path, &nesting, total, errors);
    }

    if let Some(values) = schema.get("additionalProperties").filter(|values| values.is_object()) {
        let path = at.child("additionalProperties");
        let nesting =
            Nesting { cardinality: cardinality_within("maxProperties"), uncorrelatable: nesting.uncorrelatable };
        level(values, false, &path, &nesting, total, errors);
    }
}

/// Checks a rule's `message`, `reason` and `fieldPath`.
fn check_messages(entry: &Value, schema: &Value, path: &Path<'_>, errors: &mut Errors) {
    const REASONS: &[&str] = &["FieldValueDuplicate", "FieldValueForbidden", "FieldValueInvalid", "FieldValueRequired"];
    let string_field = |field: &str| entry.get(field).and_then(Value::as_str);
    match string_field("message") {
        Some(message) if message.trim().is_empty() && !message.is_empty() => {
            errors.invalid(&path.child("message"), message, "must be non-empty if specified");
        }
        Some(message) if message.trim().contains(['\n', '\r']) => {
            errors.invalid(&path.child("message"), message, "must not contain line breaks");
        }
        None | Some("") if text(entry, "/rule").trim().contains(['\n', '\r']) => {
            errors.required(&path.child("message"), "message must be specified if rule contains line breaks");
        }
        _ => {}
    }

    if let Some(reason) = string_field("reason").filter(|reason| !REASONS.contains(reason)) {
        errors.not_supported(&path.child("reason"), reason, REASONS);
    }
    if let Some(written) = string_field("fieldPath").filter(|one| !one.is_empty() && field_path(one, schema).is_none())
    {
        errors.invalid(&path.child("fieldPath"), written, "must be a valid path");
    }
}

/// Checks one rule and its message expression, and adds their estimated costs to `total`.
fn rule(
    entry: &Value,
    this: &SchemaType,
    at: &Path<'_>,
    nesting: &Nesting<'_>,
    total: &mut Total,
    errors: &mut Errors,
) {
    let old = if is_true(entry, "/optionalOldSelf") { Type::optional(this.ty()) } else { this.ty() };
    let scope = [("self", this.ty()), ("oldSelf", old)];

    // Returns the cost, and whether the expression reads `oldSelf`.
    let compile = |source: &str, expected: Type<'static>, wrong_type: &str| {
        expression::compile(source, &scope, Extension::None, |rule, checked| {
            if checked.ty == expected {
                Ok((checked.cost(&|path| this.max_size(path)), rule.names("oldSelf")))
            } else {
                Err(wrong_type.to_owned())
            }
        })
    };

    let source = text(entry, "/rule");
    let path = at.child("rule");
    if source.trim().is_empty() {
        return errors.required(&path, "rule is not specified");
    }

    let (cost, uses_old) = match compile(source, Type::Bool, "cel expression must evaluate to a bool") {
        Ok(found) => found,
        Err(why) => return errors.invalid(&path, source, why),
    };
    total.add(cost.saturating_mul(nesting.cardinality.unwrap_or(this.max_per_request())), at, "rule", errors);

    if let Some(lost) = nesting.uncorrelatable.filter(|_| uses_old) {
        let why = format!("oldSelf cannot be used on the uncorrelatable portion of the schema within {lost}");
        errors.invalid(&path, source, why);
    }
    if let Some(is_optional) = entry["optionalOldSelf"].as_bool().filter(|_| !uses_old) {
        errors.invalid(&at.child("optionalOldSelf"), is_optional, "may not be set if oldSelf is not used in rule");
    }

    let path = at.child("messageExpression");
    match text(entry, "/messageExpression") {
        "" => {}
        source if source.trim().is_empty() => {
            errors.required(&path, "messageExpression must be non-empty if specified")
        }
        source => match compile(source, Type::Text, "must evaluate to a string") {
            // Upstream counts a message once, however many values there are.
            Ok((cost, _)) => total.add(cost, at, "messageExpression", errors),
            Err(why) => {
                errors.invalid(&path, source, format!("messageExpression {}", why.trim_start_matches("program ")))
            }
        },
    }
}

fn exceeds(what: &str, cost: u64, limit: u64) -> String {
    let factor = match cost as f64 / limit as f64 {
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
    use api_json::json;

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
                "uncorrelatable portion of the schema within schema.properties[all]",
            ),
            ("map", "self.length > 1", "compilation failed: ERROR: <input>:1:5: undefined field 'length'"),
            ("map", "self.size", "cel expression must evaluate to a bool"),
            ("map", "dyn(true)", "cel expression must evaluate to a bool"),
            ("map", "true &&\ntrue", "message must be specified if rule contains line breaks"),
            ("map", "int('a') == 1", "program instantiation failed: type conversion error"),
            ("map", "string(self.size) + 'a' != ''", "estimated rule cost exceeds budget by factor of more than 100x"),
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
        let text = json!({ "type": "string" });
        let short = json!({ "type": "string", "maxLength": 63 });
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
