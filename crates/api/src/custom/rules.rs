//! Evaluates the CEL rules in `x-kubernetes-validations`.
//!
//! Rules run only if the object has no blocking schema errors. For an unchanged value, only transition rules run. See
//! <https://kubernetes.io/docs/tasks/extend-kubernetes/custom-resources/custom-resource-definitions/#validation-rules>.

use std::ops::ControlFlow;

use api_cel::names::escaped;
use api_cel::{Datum, FieldUsage, Steps};
use api_json::Value;

use super::schema::{JsonType, Schema};
use super::validation::{OVER_BUDGET, Subject, Validation};
use super::values::OldItems;
use crate::field::{Error, Errors, Kind, Path};
use crate::type_info::ListKind;

/// Cost units that all rules of one object may use together, as upstream.
const STEPS: i64 = 10_000_000;

/// The error reported when blocking errors prevent rule evaluation.
const NOT_CHECKED: &str = "some validation rules were not checked because the object was invalid; correct the existing errors to complete validation";

/// Error kinds that skip rule evaluation, because rules assume a value that matches the schema.
const BLOCKING: &[Kind] = &[Kind::NotSupported, Kind::Required, Kind::TooLong, Kind::TooMany, Kind::TypeInvalid];

/// Evaluates all rules for an object that is about to be stored. `old` is the stored object.
///
/// No rule runs if `errors` already has an error of a blocking kind. One error then says so.
pub(super) fn check(object: &Value, old: Option<&Value>, schema: &Schema, errors: &mut Errors) {
    if !schema.has_rules {
        return;
    }

    if errors.0.iter().any(|error| BLOCKING.contains(&error.kind)) {
        let kind = Kind::Invalid;
        let field = "<nil>".to_owned();
        let value = Some(Value::Null);
        errors.0.push(Error { kind, field, value, detail: NOT_CHECKED.to_owned() });
        return;
    }

    let steps = Steps::new(STEPS);
    let versions = Versions { new: object, old, is_unchanged: old == Some(object) };
    if walk(versions, schema, None, &steps, errors).is_continue() && steps.is_exhausted() {
        errors.invalid(&Path::new("<nil>"), schema.json_type.name(), OVER_BUDGET);
    }
}

/// A value and its stored version.
#[derive(Clone, Copy)]
struct Versions<'a> {
    new: &'a Value,
    old: Option<&'a Value>,
    /// Also true for the items of an unchanged list, even if they cannot be matched with stored ones.
    is_unchanged: bool,
}

impl<'a> Versions<'a> {
    fn part(self, new: &'a Value, old: Option<&'a Value>) -> Self {
        Self { new, old, is_unchanged: self.is_unchanged || old == Some(new) }
    }
}

/// Evaluates the rules of a value and of everything in it. `at` is `None` for the whole object. Breaks if a rule has
/// reported a cost limit.
fn walk(
    versions: Versions<'_>,
    schema: &Schema,
    at: Option<&Path<'_>>,
    steps: &Steps,
    errors: &mut Errors,
) -> ControlFlow<()> {
    let Versions { new: value, old, is_unchanged } = versions;
    if !schema.has_rules || value.is_null() || errors.is_full() || steps.is_exhausted() {
        return ControlFlow::Continue(());
    }

    if let Some(validations) = schema.validations.as_deref() {
        let old = old.filter(|old| !old.is_null());
        // A transition rule compares with `oldSelf`, so it needs an old value unless that is optional. Any other rule
        // runs only if the value has changed.
        let is_due = |validation: &&Validation| {
            if validation.is_transition() { old.is_some() || validation.is_optional() } else { !is_unchanged }
        };

        steps.spend(validations.all.len() as u64);
        let due: Vec<_> = validations.all.iter().filter(is_due).collect();
        if !due.is_empty() {
            let to_datum = |value| datum(value, schema, at.is_none(), &validations.usage, steps);
            let old = old.filter(|_| due.iter().any(|validation| validation.uses_old())).map(to_datum);
            let subject = Subject { value, this: to_datum(value), old, type_name: schema.json_type.name(), path: at };
            due.into_iter().try_for_each(|validation| validation.evaluate(&subject, steps, errors))?;
        }
    }

    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                if let Some(field_schema) = schema.of(name).filter(|field_schema| field_schema.has_rules) {
                    let path = match at {
                        Some(at) if schema.properties.is_empty() => at.key(name),
                        Some(at) => at.child(name),
                        None => Path::new(name),
                    };
                    walk(
                        versions.part(value, old.and_then(|old| old.get(name))),
                        field_schema,
                        Some(&path),
                        steps,
                        errors,
                    )?;
                }
            }
        }
        Value::Array(items) => {
            // Matching items with their stored versions reads each key of both lists.
            let keys = if let ListKind::Map(keys) = &schema.list { keys.len() } else { 0 };
            let old_count = old.and_then(Value::as_array).map_or(0, Vec::len);
            if !steps.spend((keys * (items.len() + old_count)) as u64) {
                return ControlFlow::Continue(());
            }

            let old = OldItems::new(old, &schema.list);
            for (index, item) in items.iter().enumerate() {
                if let (Some(item_schema), Some(at)) = (&schema.items, at) {
                    walk(versions.part(item, old.get(item)), item_schema, Some(&at.index(index)), steps, errors)?;
                }
            }
        }
        _ => {}
    }

    ControlFlow::Continue(())
}

/// Converts JSON to a CEL value according to its schema. Only the fields that the rules read are converted.
fn datum(value: &Value, schema: &Schema, is_resource: bool, usage: &FieldUsage, steps: &Steps) -> Datum {
    // A value is converted once for each enclosing schema that has rules.
    let cost = value.as_str().map_or(0, |text| text.len() / 64) + value.as_object().map_or(0, |fields| fields.len());
    if !steps.spend(1 + cost as u64) {
        return Datum::NULL;
    }

    match value {
        Value::Null => Datum::NULL,
        Value::Bool(is) => Datum::bool(*is),
        Value::Number(number) => match (schema.json_type, number.as_i64()) {
            (JsonType::Number, _) | (_, None) => Datum::double(number.as_f64().unwrap_or_default()),
            (_, Some(number)) => Datum::int(number),
        },
        Value::String(text) => {
            let special = match schema.rules().format.as_str() {
                "date-time" => Datum::time(text),
                "date" => Datum::time(&format!("{text}T00:00:00Z")),
                "duration" => Datum::duration(text),
                "byte" => Datum::bytes(text),
                _ => None,
            };
            special.unwrap_or_else(|| Datum::text(text))
        }
        Value::Array(items) => {
            let untyped = Schema::default();
            let item_schema = schema.items.as_deref().unwrap_or(&untyped);
            let items = items.iter().map(|item| datum(item, item_schema, false, usage, steps));
            match &schema.list {
                ListKind::Set => Datum::set(items),
                ListKind::Map(keys) => {
                    steps.spend(keys.iter().map(|key| 1 + key.len() as u64 / 64).sum());
                    Datum::map_list(items, keys)
                }
                ListKind::Atomic | ListKind::Unmarked => Datum::list(items),
            }
        }
        Value::Object(fields) => {
            let untyped = Schema::default();
            let is_map = schema.additional.is_some() && schema.properties.is_empty();
            // A null field counts as absent.
            let present = fields.iter().filter(|(_, value)| is_map || !value.is_null());
            let entries = present.filter_map(|(name, value)| {
                let name_in_rules = if is_map { name.clone() } else { escaped(name) };
                let usage = usage.below(&name_in_rules)?;
                let value = if is_resource && name == "metadata" {
                    metadata_names(value)
                } else {
                    datum(value, schema.of(name).unwrap_or(&untyped), false, usage, steps)
                };
                Some((name_in_rules, value))
            });
            if is_map { Datum::map(entries) } else { Datum::object(entries) }
        }
    }
}

/// Converts `metadata`, of which rules can see only `name` and `generateName`.
fn metadata_names(metadata: &Value) -> Datum {
    let known = ["name", "generateName"].into_iter().filter_map(|field| {
        let name = metadata.get(field).and_then(Value::as_str)?;
        Some((field.to_owned(), Datum::text(name)))
    });
    Datum::map(known)
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    fn error_messages(schema: &Value, object: &Value, old: Option<&Value>) -> Vec<String> {
        let mut errors = Errors::new();
        check(object, old, &Schema::read(schema), &mut errors);
        errors.0.iter().map(|error| format!("{}: {}", error.field, error.body())).collect()
    }

    #[test]
    fn evaluates_value_and_transition_rules() {
        let schema = json!({ "type": "object", "properties": { "spec": {
            "type": "object",
            "x-kubernetes-validations": [
                { "rule": "self.replicas <= self.max", "message": "too many" },
                { "rule": "self.max >= oldSelf.max", "messageExpression": "'not below ' + string(oldSelf.max)" },
                { "rule": "self.a__dash__b != 'x'", "fieldPath": ".a-b", "reason": "FieldValueForbidden" },
            ],
            "properties": {
                "replicas": { "type": "integer" }, "max": { "type": "integer" }, "a-b": { "type": "string" },
                "from": { "type": "string", "format": "date-time",
                    "x-kubernetes-validations": [{ "rule": "self < timestamp('2027-01-01T00:00:00Z')" }] },
            },
        } } });

        let object =
            |replicas: i64, max: i64, word: &str| json!({ "spec": { "replicas": replicas, "max": max, "a-b": word } });
        assert!(error_messages(&schema, &object(1, 2, "y"), None).is_empty());
        assert_eq!(error_messages(&schema, &object(3, 2, "y"), None), ["spec: Invalid value: too many"]);

        let smaller = error_messages(&schema, &object(1, 2, "y"), Some(&object(1, 3, "y")));
        assert_eq!(smaller, ["spec: Invalid value: not below 3"]);
        assert_eq!(
            error_messages(&schema, &object(1, 2, "x"), None),
            ["spec.a-b: Forbidden: failed rule: self.a__dash__b != 'x'"]
        );

        let mut late = object(1, 2, "y");
        late["spec"]["from"] = "2027-01-01T00:00:00Z".into();
        assert_eq!(error_messages(&schema, &late, None).len(), 1);
        assert!(error_messages(&schema, &late, Some(&late)).is_empty(), "an unchanged value is not revalidated");
    }

    #[test]
    fn converts_objects_as_upstream_does() {
        let set = json!({ "type": "array", "x-kubernetes-list-type": "set", "items": { "type": "integer" } });
        let text = json!({ "type": "string", "nullable": true });
        let rules = [
            "self.?a.orValue('none') == 'none'",
            "size(self.namespace) == 3 && has(self.__namespace__)",
            "!has(self.nothing)",
            "self.set == oldSelf.set",
        ];
        let schema = json!({ "type": "object", "x-kubernetes-validations": rules.map(|rule| json!({ "rule": rule })),
            "properties": { "a": text, "namespace": text, "nothing": text, "set": set } });

        let object = json!({ "namespace": "äöü", "nothing": null, "set": [1, 2] });
        assert_eq!(error_messages(&schema, &object, Some(&json!({ "set": [2, 1] }))), [""; 0]);
        assert_eq!(error_messages(&schema, &object, Some(&json!({ "set": [2, 3] }))).len(), 1);
    }

    #[test]
    fn a_stored_rule_that_cannot_be_parsed_rejects_the_object() {
        let schema = json!({ "type": "object", "x-kubernetes-validations": [{ "rule": "a b" }] });
        assert!(error_messages(&schema, &json!({}), None)[0].contains("compilation failed"));
    }

    #[test]
    fn rules_of_an_object_share_a_budget() {
        let item =
            json!({ "type": "string", "x-kubernetes-validations": [{ "rule": "self.replace('a', self) != ''" }] });
        let schema = json!({ "type": "object", "properties": { "all": { "type": "array", "items": item } } });
        let object = |count| json!({ "all": vec!["a".repeat(2000); count] });

        assert_eq!(error_messages(&schema, &object(20), None), [""; 0]);
        let errors = error_messages(&schema, &object(100), None);
        assert!(matches!(&errors[..], [only] if only.starts_with("all[") && only.ends_with(OVER_BUDGET)), "{errors:?}");
    }

    #[test]
    fn a_rule_that_exceeds_its_cost_limit_stops_validation() {
        let rules = json!([{ "rule": "lists.range(2000000).size() > 0", "message": "long" }, { "rule": "false" }]);
        let errors = error_messages(&json!({ "type": "object", "x-kubernetes-validations": rules }), &json!({}), None);
        assert!(
            matches!(&errors[..], [only] if only.ends_with("call cost exceeds limit for rule: long")),
            "{errors:?}"
        );
    }

    #[test]
    fn errors_name_map_keys_and_show_scalar_values() {
        let value =
            json!({ "type": "integer", "x-kubernetes-validations": [{ "rule": "self > 0", "message": "low" }] });
        let rule = json!({ "rule": "false", "message": "no", "fieldPath": ".sizes['a.b']" });
        let sizes = json!({ "type": "object", "additionalProperties": value });
        let schema = json!({ "type": "object", "x-kubernetes-validations": [rule], "properties": { "sizes": sizes } });

        assert_eq!(
            error_messages(&schema, &json!({ "sizes": { "x": 0 } }), None),
            ["sizes[a.b]: Invalid value: no", "sizes[x]: Invalid value: 0: low"]
        );
    }

    #[test]
    fn the_items_of_an_unchanged_atomic_list_are_not_revalidated() {
        let item = json!({ "type": "integer", "x-kubernetes-validations": [{ "rule": "self > 0" }] });
        let schema = json!({ "type": "object", "properties": { "all": { "type": "array", "items": item } } });

        let old = json!({ "all": [0], "other": 1 });
        assert_eq!(error_messages(&schema, &json!({ "all": [0] }), Some(&old)), [""; 0]);
        assert_eq!(error_messages(&schema, &json!({ "all": [0, 1] }), Some(&old)).len(), 1);
    }
}
