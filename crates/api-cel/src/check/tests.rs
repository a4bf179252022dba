//! Types, type errors and estimated costs.

use api_json::{Value, json};

use super::*;
use crate::SchemaType;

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
    check_with(&schema(), text, Extension::None)
}

fn check_with(schema: &Value, text: &str, extension: Extension) -> Result<(String, u64), String> {
    let this = SchemaType::of(schema, true).unwrap();
    let rule = Rule::read(text).unwrap();
    let found = rule.check(text, &[("self", this.ty()), ("oldSelf", this.ty())], extension)?;
    found.check_constants()?;
    Ok((found.ty.to_string(), found.cost(&|path| this.max_size(path))))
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
        ("self.spec.port + 1", "int"),
        ("self.spec.port + self.spec.port", "dyn"),
        ("[] + [[]] + [self.spec.names]", "list(list(string))"),
        ("self.spec.names.transformMap(i, n, [n].first())", "map(int, optional_type(string))"),
        ("self.spec.replicas > 1 ? self.spec.until : null", "timestamp"),
        ("url(self.kind).getQuery()", "map(string, list(string))"),
        ("'%s %d'.format([self.kind, 1])", "string"),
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
        ("self.spec.any.thing", "undefined field 'thing'"),
        ("self.spec == self.metadata", "found no matching overload for '_==_'"),
        ("self.spec.name.substring('1')", "'substring' applied to 'string.(string)'"),
        ("self.spec.replicas > 1 ? 1 : 'a'", "'_?_:_' applied to '(bool, int, string)'"),
        ("self.spec.names.all(n, n)", "1:24: expected type 'bool' but found 'string'"),
        ("self.spec.free.sortBy(list, list)", "found no matching overload for '@sortByAssociatedKeys'"),
        ("[1, 'a']", "1:5: expected type 'int' but found 'string'"),
        ("{'a': 1, 'b': self.spec.port}", "expected type 'int' but found 'dyn'"),
        ("[?1]", "expected type 'optional_type(int)' but found 'int'"),
        ("duration('1 day')", "invalid duration argument"),
        ("timestamp('today')", "invalid timestamp argument"),
        ("int('one')", "type conversion error from 'string' to 'int'"),
        ("self.kind.find('[')", "missing closing ]"),
        ("'%d'.format(['a'])", "decimal clause can only be used on integers, was given string"),
        ("'%s'.format([1, 2])", "too many arguments supplied to string.format (expected 1, got 2)"),
        ("math.abs(1)", "undeclared reference to 'math.abs'"),
        ("a + b", "'a' (in container '')\n | a + b\n | ^\nERROR: <input>:1:5: undeclared reference to 'b'"),
    ] {
        let message = check(text).unwrap_err();
        assert!(message.contains(why), "{text}: {message}");
    }
}

#[test]
fn extensions_are_available_only_where_upstream_has_them() {
    for (text, extension) in [
        ("cel.bind(a, 1, a)", Extension::Bind),
        ("Object.spec{a: 1}", Extension::Mutation),
        ("jsonpatch.escapeKey('a')", Extension::Mutation),
    ] {
        assert!(check_with(&schema(), text, extension).is_ok(), "{text}");
        assert!(check(text).unwrap_err().contains("undeclared reference"), "{text}");
    }
    let why = check_with(&schema(), "JSONPatch{op: 1}", Extension::Mutation).unwrap_err();
    assert!(why.contains("expected type of field 'op' is 'string' but provided type is 'int'"), "{why}");
}

#[test]
fn each_signature_has_an_implementation() {
    let is_operator = |name: &str| name.contains(['_', '@']);
    assert_eq!(OVERLOADS.keys().find(|name| !is_operator(name) && crate::library::find(name).is_none()), None);
}

/// The expected costs are those that cel-go estimates.
#[test]
fn estimates_of_functions_and_macros_match_upstream() {
    for (text, cost) in [
        ("self.spec.names.all(n, n != 'a')", 29),
        ("self.spec.replicas == 1 && self.spec.until == self.spec.until", 13),
        ("self.spec.name.matches('^[a-z]+$') && matches(self.spec.name, '^[a-z]+$')", 17),
        ("self.spec.names.map(n, n + n).exists(n, n.contains('a'))", 150),
        ("self.spec.names.filter(n, n != '').isSorted()", 9_223_372_036_854_776_409),
        ("self.spec.names.join(', ').lowerAscii() == self.spec.name", 52),
        ("self.spec.name.replace('a', 'bcd').split('c', 3).all(p, p.startsWith(p))", 51),
        ("self.spec.names.sortBy(n, n).size() == self.spec.names.distinct().size()", 222),
        ("self.spec.names.transformMap(i, n, i > 0, n).size() > 1", 66),
        ("self.spec.?name.optMap(n, n.size()).orValue(0) > 1", 23),
        ("self.spec.?name.orValue('').contains('a')", 1_844_674_407_370_955_268),
        ("(string(self.spec.replicas) + 'a').size() > 1", 1_844_674_407_370_955_270),
        ("self.spec.port + self.spec.port == self.spec.name", 629_159),
        ("self.spec.labels.exists_one(k, self.spec.labels[k] in self.spec.names)", 5_898_230),
        ("['a', 'bcdefghijklm'].all(x, x.contains(x))", 21),
        ("cidr(self.spec.name).containsCIDR(self.spec.name) && url(self.spec.name) == url(self.spec.name)", 39),
        ("format.uri().validate(self.spec.name).hasValue()", 133),
    ] {
        assert_eq!(check(text).map(|(_, cost)| cost), Ok(cost), "{text}");
    }
}

#[test]
fn paths_share_their_last_step_as_upstream() {
    let list = |most: u64, items| json!({ "type": "array", "maxItems": most, "items": items });
    let fields = json!({ "b": list(1000, json!({ "type": "integer" })), "c": { "type": "integer" } });
    let schema =
        json!({ "type": "object", "properties": { "a": list(1, json!({ "type": "object", "properties": fields })) } });
    let cost = |text| check_with(&schema, text, Extension::None).unwrap().1;

    assert_eq!(cost("self.a.all(x, x.b.all(y, y > 0))"), 5009);
    assert_eq!(cost("self.a.all(x, x.b.all(y, y > x.c))"), 9);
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
        assert_eq!(check_with(schema, text, Extension::None).unwrap().1, cost, "{text} on {schema}");
    }
}

#[test]
fn names_have_at_most_253_characters() {
    for (name, field, length) in [
        (json!({ "type": "string" }), "name", 253),
        (json!({ "type": "string" }), "generateName", 252),
        (json!({ "type": "string", "maxLength": 63 }), "name", 63),
        (json!({ "type": "string", "maxLength": 1000 }), "name", 253),
    ] {
        let metadata = json!({ "type": "object", "properties": { "name": name } });
        let schema = json!({ "type": "object", "properties": { "metadata": metadata } });
        let size = SchemaType::of(&schema, true).unwrap().max_size(&["self", "metadata", field]);
        assert_eq!(size, Some(4 * length), "{field} of {schema}");
    }
}

#[test]
fn a_repeated_required_field_is_counted_once() {
    let wrap = |inner| json!({ "type": "object", "required": ["a", "a", "a"], "properties": { "a": inner } });
    let schema = (0..50).fold(json!({ "type": "integer" }), |inner, _| wrap(inner));
    assert_eq!(SchemaType::of(&schema, false).unwrap().max_per_request(), (3 << 20) / (50 * 7 + 2));
}
