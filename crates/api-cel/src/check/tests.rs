//! Types, type errors and estimated costs.

use serde_json::{Value, json};

use super::*;

fn schema() -> Value {
    let spec = json!({ "type": "object", "properties": {
        "replicas": { "type": "integer" }, "ratio": { "type": "number" }, "name": { "type": "string", "maxLength": 10 },
        "names": { "type": "array", "maxItems": 5, "items": { "type": "string", "maxLength": 10 } },
        "free": { "type": "array", "items": { "type": "array", "items": { "type": "string" } } },
        "labels": { "type": "object", "additionalProperties": { "type": "string" } },
        "port": { "x-kubernetes-int-or-string": true }, "until": { "type": "string", "format": "date-time" },
        "namespace": { "type": "string" }, "a-b": { "type": "boolean" }, "any": { "type": "object", "x-kubernetes-preserve-unknown-fields": true },
    } });
    json!({ "type": "object", "properties": { "spec": spec } })
}

fn check(text: &str) -> Result<(String, u64), String> {
    let schema = schema();
    let found = Rule::read(text).unwrap().check(text, &[("self", Type::of_resource(&schema))])?;
    Ok((found.ty.to_string(), found.cost))
}

#[test]
fn expressions_have_types() {
    for (text, is) in [
        ("self.spec.replicas + 1", "int"),
        ("self.metadata.name", "string"),
        ("self.spec.names.map(n, n.size())", "list(int)"),
        ("self.spec.names.filter(n, n != 'a')", "list(string)"),
        ("self.spec.names.all(n, n in ['a', self.kind])", "bool"),
        ("has(self.spec.labels) && self.spec.labels.all(k, self.spec.labels[k] != '')", "bool"),
        ("self.spec.until < timestamp('2027-01-01T00:00:00Z')", "bool"),
        ("self.spec.port == 80 || self.spec.port == 'http'", "bool"),
        ("self.spec.a__dash__b ? 1 : 2", "int"),
        ("self.spec.namespace + self.spec.__namespace__", "string"),
        ("self.spec.labels.transformList(k, v, k + v)", "list(string)"),
        ("self.spec.any.thing.x > 1", "bool"),
        ("math.greatest(1, 2) == 2", "bool"),
        ("self.spec.?name.orValue('')", "string"),
        ("self.spec.replicas >= self.spec.ratio", "bool"),
        ("self.spec.names.exists_one(n, n == 'a')", "bool"),
    ] {
        assert_eq!(check(text).map(|(found, _)| found).as_deref(), Ok(is), "{text}");
    }
}

#[test]
fn type_errors_have_a_position() {
    for (text, why) in [
        ("self.spec.size == 1", "ERROR: <input>:1:10: undefined field 'size'\n | self.spec.size == 1\n | .........^"),
        ("other > 1", "<input>:1:1: undeclared reference to 'other' (in container '')"),
        (
            "true &&\nself.spec.name == 1",
            "<input>:2:16: found no matching overload for '_==_' applied to '(string, int)'",
        ),
        ("self.spec.ratio == 1", "found no matching overload for '_==_' applied to '(double, int)'"),
        ("self.spec.replicas.startsWith('a')", "found no matching overload for 'startsWith' applied to 'int.(string)'"),
        ("self.metadata.labels.size() == 0", "undefined field 'labels'"),
        ("self.spec.name.x == 1", "type 'string' does not support field selection"),
        ("self.spec.names.foo()", "undeclared reference to 'foo'"),
        ("self.spec.name.matches('a(')", "error parsing regexp: missing closing ): `a(`"),
        ("has(self.spec.other)", "undefined field 'other'"),
    ] {
        let message = check(text).unwrap_err();
        assert!(message.contains(why), "{text}: {message}");
    }
}

#[test]
fn loop_cost_depends_on_max_list_size() {
    let cost = |text: &str| check(text).unwrap().1;
    assert!(cost("self.spec.names.all(n, n != 'a')") < 100);
    assert!(cost("self.spec.free.all(a, self.spec.free.all(b, a == b))") > 1_000_000_000);
}

/// The expected costs follow from upstream's formulas.
#[test]
fn estimates_match_upstream() {
    let string = json!({ "type": "string" });
    let short = json!({ "type": "string", "maxLength": 63 });
    let list = |items: &Value| json!({ "type": "array", "items": items });
    let numbers = list(&json!({ "type": "number" }));
    let labels = json!({ "type": "object", "maxProperties": 4096, "additionalProperties": short });
    let hundred = json!({ "type": "array", "maxItems": 100, "items": string });
    for (schema, text, cost) in [
        (&numbers, "self.all(x, true)", 4_718_591),
        (&list(&string), "self.all(x, true)", 3_145_727),
        (&list(&json!({ "type": "boolean" })), "self.all(x, true)", 1_887_437),
        (&list(&json!({ "type": "string", "format": "date-time" })), "self.all(x, true)", 428_963),
        (&json!({ "type": "object", "additionalProperties": string }), "self.all(x, true)", 1_179_647),
        (&string, "self.contains('test')", 314_574),
        (&string, "self.startsWith('test')", 2),
        (&string, "self == oldSelf", 314_575),
        (&short, "self == oldSelf", 28),
        (&short, "self.matches('^[a-z]+$')", 53),
        (&labels, "self.all(k, !k.contains('*'))", 20_482),
        (&hundred, "self.all(x, x in ['a', 'b'])", 1602),
        (&hundred, "size(self) > 1 ? self[0] == 'a' : true", 6),
    ] {
        let variables = [("self", Type::of(schema)), ("oldSelf", Type::of(schema))];
        assert_eq!(Rule::read(text).unwrap().check(text, &variables).unwrap().cost, cost, "{text} on {schema}");
    }
}

#[test]
fn a_repeated_required_field_is_counted_once() {
    let wrap = |inner| json!({ "type": "object", "required": ["a", "a", "a"], "properties": { "a": inner } });
    let schema = (0..50).fold(json!({ "type": "integer" }), |inner, _| wrap(inner));
    assert_eq!(crate::types::min_size(&schema), 50 * 7 + 1);
}
