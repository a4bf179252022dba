//! The expression languages in CRDs and policies.

use api_cel::{Datum, Extension, Rule, Steps, Type};
use api_json::json;

use super::{text, texts};
use crate::Target;

/// CEL expressions. The result must have the type that the checker inferred.
pub(super) const EXPRESSION: Target = Target {
    name: "expressions",
    run: |bytes| {
        let text = text(bytes);
        let Ok(rule) = Rule::read(&text) else { return };

        let list = Type::list(Type::Text);
        let known = [("name", Type::Text), ("size", Type::Int), ("all", list), ("any", Type::Any)];
        let Ok(checked) = rule.check(&text, &known, Extension::Bind) else { return };
        _ = (checked.cost(&|_| Some(3)), checked.check_constants());

        let name = Datum::text("web");
        let size = Datum::int(3);
        let all = Datum::list(["a", "b"].map(Datum::text));
        let any = Datum::json(&json!({ "a": [1, null, { "b": "c" }] }));
        let value = rule.evaluate(&[("name", &name), ("size", &size), ("all", &all), ("any", &any)], &Steps::new(1000));

        match (checked.ty, value) {
            // The checker trusts that a `dyn` value has the type that its context needs.
            _ if ["any", "dyn", "flatten", "sum", "min", "max"].iter().any(|name| text.contains(name)) => {}
            (Type::Bool, Ok(value)) => assert!(value.as_bool().is_some(), "{text}: {value:?} is not a bool"),
            (Type::Text, Ok(value)) => assert!(value.as_text().is_some(), "{text}: {value:?} is not a string"),
            _ => {}
        }
    },
    seeds: || {
        texts(&[
            "name.startsWith('w') && size <= 3 || all.exists(a, a == name)",
            "'at most ' + string(size) + (any.a.size() > 1 ? '!' : '')",
            "any.?a[0].orValue(1) == 1 && !has(any.b) && all.map(a, a + '1').filter(b, b in ['a1']).size() == 1",
            "quantity('1Gi').compareTo(quantity('1Mi')) > 0 && name.matches('^[a-z]{1,3}$')",
        ])
    },
};

/// Regular expressions in Go's syntax: one that passes validation also compiles.
pub(super) const REGEXP: Target = Target {
    name: "regular expressions",
    run: |bytes| {
        let pattern = text(bytes);
        if api_cel::regexp::validate(&pattern).is_ok()
            && let Err(why) = Steps::new(20_000).is_match(&pattern, "web-1.ä")
        {
            assert_eq!(why, api_cel::COST_EXCEEDED, "{pattern}");
        }
    },
    seeds: || texts(&[r"^[\w-.]+(?i:a|b{1,3}?)\b\Q.*\E$", r"(?P<n>[^]a-c[:digit:]\x{e4}]*)\pN{,2}\012(?s-m).\z"]),
};

/// Strings in custom resources whose schema has a `format`.
pub(super) const STRING_FORMATS: Target = Target {
    name: "string formats",
    run: |bytes| api::custom::fuzz::formats(&text(bytes)),
    seeds: || texts(&["2001-02-03T04:05:06.7+01:00", "123e4567-e89b-42d3-a456-426614174000", "192.0.2.0/24", "1.5µs"]),
};

/// JSONPath expressions of printer columns.
pub(super) const JSON_PATH: Target = Target {
    name: "column paths",
    run: |bytes| api::custom::fuzz::json_path(&text(bytes)),
    seeds: || texts(&[".spec.size", ".status.conditions[?(@.type==\"Ready\")].status", ".a['b.c'][-1:].d[*]"]),
};
