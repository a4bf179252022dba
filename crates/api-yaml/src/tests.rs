//! Tests that results match upstream's YAML parser.

use api_json::json;
use proptest::prelude::*;

use super::*;

fn check(text: &str, expect: Result<Value, &str>) {
    assert_eq!(parse(text.as_bytes(), Untyped).map(|(value, _)| value), expect.map_err(ToOwned::to_owned), "{text}");
}

#[test]
fn plain_scalars_follow_yaml_1_1() {
    let word = |text: &str, expect: Value| check(&format!("[{text}]"), Ok(json!([expect])));
    for yes in ["y", "Yes", "on", "TRUE"] {
        word(yes, json!(true));
    }
    for no in ["N", "no", "OFF", "false"] {
        word(no, json!(false));
    }

    word("yEs", json!("yEs"));
    word("'yes'", json!("yes"));
    word("~", Value::Null);
    word("0400", json!(256));
    word("0o14", json!(12));
    word("-0x1F", json!(-31));
    word("0b101", json!(5));
    word("1_000", json!(1000));
    word("08", json!(8));
    word("+1", json!(1));
    word("18446744073709551615", json!(u64::MAX));
    word("+-1", json!("+-1"));
    word("1e3", json!(1000));
    word(".5", json!(0.5));
    word("1.", json!(1));
    word("1.10", json!(1.1));
    word("1.2.3", json!("1.2.3"));
    word("1e999", json!("1e999"));
    word("10:30", json!("10:30"));
    word("2026-01-02", json!("2026-01-02"));
    word("!!str 1", json!("1"));
    word("! 1", json!("1"));
    word("!!float 1", json!(1));
    word("!!int '7'", json!(7));
    word("!mine 1", json!("1"));
    word("!!binary aGk=", json!("hi"));

    check("!!int a", Err("yaml: cannot decode !!str `a` as a !!int"));
    check(".inf", Err("yaml: json: unsupported value: inf"));
}

#[test]
fn parses_documents_as_upstream_does() {
    check("", Ok(Value::Null));
    check("a: 1\n---\nb: [\n", Ok(json!({ "a": 1 })));
    check("{a: 1, 'b': [x, y z, ], }", Ok(json!({ "a": 1, "b": ["x", "y z"] })));
    check("{\"a\":1,\"b\":{\"c\":null}}", Ok(json!({ "a": 1, "b": { "c": null } })));
    check("1: a\ntrue: b\n1.5: c\ny: d", Ok(json!({ "1": "a", "true": "d", "1.5": "c" })));
    check("a: |\n  b\n  c\nd: >-\n  e\n  f\n", Ok(json!({ "a": "b\nc\n", "d": "e f" })));
    check("? [a]\n: b", Err("yaml: invalid map key: [\"a\"]"));
    assert!(parse(b"a: b: c", Untyped).is_err_and(|why| why.starts_with("yaml: line 1: ")));
}

#[test]
fn expands_aliases_and_merge_keys() {
    check("a: &x {b: 1}\nc: *x", Ok(json!({ "a": { "b": 1 }, "c": { "b": 1 } })));
    check("a: &x {b: 1, c: 1}\nd: {<<: *x, c: 2}", Ok(json!({ "a": { "b": 1, "c": 1 }, "d": { "b": 1, "c": 2 } })));
    check("a: {c: 2, <<: {c: 1}}", Ok(json!({ "a": { "c": 1 } })));
    check("{<<: [{a: 1}, {a: 2, b: 2}]}", Ok(json!({ "a": 1, "b": 2 })));
    check("'<<': {a: 1}", Ok(json!({ "<<": { "a": 1 } })));
    check("<<: 1", Err("yaml: map merge requires map or sequence of maps as the value"));
    check("a: &a [*a]", Err("yaml: anchor 'a' value contains itself"));
    check("a: *b", Err("yaml: unknown anchor 'b' referenced"));
}

#[test]
fn rejects_alias_bombs() {
    let lines = |count: usize, item: &dyn Fn(usize) -> String| (0..count).map(item).collect::<Vec<_>>().join("\n");
    let laughs = lines(20, &|n| {
        format!("a{n}: &a{n} [{}]", vec![format!("*a{}", n.max(1) - 1); if n == 0 { 0 } else { 9 }].join(","))
    });
    check(&laughs, Err("yaml: document contains excessive aliasing"));

    let wide = format!("a: &a {}\nb:\n{}", "x".repeat(1 << 20), lines(10, &|_| "- *a".to_owned()));
    check(&wide, Err("yaml: document contains excessive aliasing"));

    let deep =
        lines(200, &|n| format!("a{n}: &a{n} [{}]", if n == 0 { String::new() } else { format!("*a{}", n - 1) }));
    check(&deep, Err("yaml: exceeded max depth"));
    assert!(parse("[".repeat(1 << 20).as_bytes(), Untyped).is_err());
}

#[test]
fn reports_duplicate_keys_with_line_numbers() {
    let (value, warnings) = parse(b"a: 1\nb:\n  c: 1\n  c:\n    d: 2\na: 3\n", Untyped).unwrap();
    assert_eq!(value, json!({ "a": 3, "b": { "c": { "d": 2 } } }));
    assert_eq!(warnings, [r#"line 5: key "c" already set in map"#, r#"line 6: key "a" already set in map"#]);
}

fn value() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        "[ -~\n]{0,8}".prop_map(Value::from),
        "[yn0-9.e_xb:+-]{1,5}".prop_map(Value::from),
    ];
    leaf.prop_recursive(3, 24, 4, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
            prop::collection::btree_map("[ -~]{0,6}", inner, 0..4).prop_map(|map| json!(map)),
        ]
    })
}

proptest! {
    #[test]
    fn json_is_yaml(value in value()) {
        let text = value.to_string();
        prop_assert_eq!(parse(text.as_bytes(), Untyped).map(|(value, _)| value), Ok(value));
    }
}
