//! Schemas and expressions whose cost is not linear are rejected or bounded.

use api_json::{Value, json};

use super::schema::Schema;
use super::{prune, structural, values};
use crate::field::{Errors, Path};
use crate::kinds::device_class::DEVICE_CLASS;

/// Defaults and validates `spec` against a schema that a definition may have. Returns the errors and the counted cost.
fn validate(schema: &Value, spec: Value) -> (String, u64) {
    let schema = json!({ "type": "object", "properties": { "spec": schema } });
    assert_eq!(schema_errors(&schema), "");
    let schema = Schema::read(&schema);

    let steps = values::budget();
    let mut errors = Errors::new();
    let mut object = json!({ "spec": spec });
    if let Err(error) = prune::default(&mut object, &schema) {
        return (error.to_string(), 0);
    }
    values::check(&object, None, &schema, None, &steps, &mut errors);
    (messages(&errors), values::budget().left() - steps.left())
}

fn schema_errors(schema: &Value) -> String {
    let mut errors = Errors::new();
    structural::check(schema, &Path::new("schema"), &values::budget(), &mut errors);
    messages(&errors)
}

fn messages(errors: &Errors) -> String {
    errors.0.iter().map(|error| error.detail.as_str()).collect::<Vec<_>>().join("; ")
}

fn list(items: Value) -> Value {
    json!({ "type": "array", "items": items })
}

#[test]
fn the_cost_of_an_ordinary_schema_is_linear() {
    let name = json!({ "type": "string", "pattern": r"^[\w-.]+$", "anyOf": [{ "minLength": 9 }, { "maxLength": 8 }] });
    let mut schema = list(json!({ "type": "object", "required": ["name"], "properties": { "name": name } }));
    schema["x-kubernetes-list-type"] = "map".into();
    schema["x-kubernetes-list-map-keys"] = json!(["name"]);

    let [small, large] = [500, 5000].map(|count| {
        let (errors, cost) = validate(&schema, (0..count).map(|n| json!({ "name": format!("{n:05}") })).collect());
        assert_eq!(errors, "");
        cost
    });
    assert!(large <= 10 * small && large < 500_000, "{small} {large}");
}

#[test]
fn products_of_schema_and_object_run_out_of_budget() {
    let long = || Value::from(vec!["a".repeat(100_000); 10]);
    for items in [
        json!({ "type": "string", "allOf": vec![json!({ "minLength": 1 }); 5000] }),
        json!({ "type": "string", "anyOf": vec![json!({ "maxLength": 1 }); 5000] }),
        json!({ "type": "string", "not": { "oneOf": vec![json!({ "enum": ["b"] }); 5000] } }),
        json!({ "type": "string", "pattern": "(a|b){1000}c".repeat(5) }),
    ] {
        let (errors, _) = validate(&list(items), long());
        assert!(errors.contains("running out of cost budget"), "{errors:.200}");
    }
    let allowed = json!({ "type": "integer", "enum": (0..100_000).collect::<Vec<_>>() });
    assert!(validate(&list(allowed), vec![0; 1000].into()).0.contains("running out of cost budget"));
}

#[test]
fn defaults_cannot_multiply_without_limit() {
    let text = json!({ "type": "string", "default": "a".repeat(100_000) });
    let schema = list(json!({ "type": "object", "properties": { "text": text } }));
    assert_eq!(validate(&schema, vec![json!({}); 15].into()).0, "");
    assert!(validate(&schema, vec![json!({}); 16].into()).0.contains("defaults of the schema add more than"));
    assert!(validate(&schema, vec![json!({}); 10_000].into()).0.contains("defaults of the schema add more than"));

    let tenfold = |inner: Value| {
        let mut all = list(inner);
        all["default"] = vec![json!({}); 10].into();
        json!({ "type": "object", "properties": { "a-name-that-takes-some-space-in-every-copy": all } })
    };
    let schema = (0..12).fold(json!({ "type": "object" }), |inner, _| tenfold(inner));
    assert!(schema_errors(&schema).contains("defaults of the schema add more than"));
}

#[test]
fn patterns_are_checked_in_alternatives_too() {
    let name = json!({ "type": "string", "anyOf": [{ "pattern": r"\pL{1000}" }] });
    let schema = json!({ "type": "object", "properties": { "name": name } });
    assert!(schema_errors(&schema).contains("expression too large"));
}

#[test]
fn a_costly_device_selector_is_rejected_unless_it_is_stored() {
    let class = |levels: usize| {
        let expression = format!("{}true{}", "device.attributes.all(a, ".repeat(levels), ")".repeat(levels));
        json!({ "spec": { "selectors": [{ "cel": { "expression": expression } }] } })
    };
    let errors = |new: &Value, old: Option<&Value>| {
        let mut errors = Errors::new();
        DEVICE_CLASS.validate(new, old, &mut errors);
        messages(&errors)
    };

    assert_eq!(errors(&class(3), None), "");
    assert_eq!(errors(&class(4), None), "too complex, exceeds cost limit");
    assert_eq!(errors(&class(4), Some(&class(3))), "too complex, exceeds cost limit");
    assert_eq!(errors(&class(4), Some(&class(4))), "");
}
