//! Applies the defaults declared in the built-in schemas, and rounds resource quantities to milli-units.
//!
//! Defaults that depend on other fields are in each kind's `default` hook.

use std::convert::Infallible;

use api_json::{Map, Value};

use crate::memo::{Pass, changed_items};
use crate::quantity::Quantity;
use crate::schema::{Kind, Node};
use crate::type_info::{Shape, Type};

/// Applies declared defaults throughout an object. Idempotent. The parser bounds the recursion depth.
pub fn apply(object: &mut Value, ty: &'static Type) {
    if let Some(filled) = fill(object, Node::root(ty)) {
        *object = filled;
    }
}

/// Returns the value with its defaults, or `None` if it has them already.
fn fill(value: &Value, node: Node) -> Option<Value> {
    match (value, node.kind) {
        (_, Kind::Leaf(None | Some(Shape::FieldsV1)) | Kind::Map(Shape::Json | Shape::String)) => None,
        (Value::Object(map), _) => fill_object(map, node).map(Value::Object),
        (Value::Array(items), _) => {
            let Ok(changed) = changed_items::<Infallible>(items, |_, item| Ok(fill(item, node.item())));
            changed
        }
        _ => None,
    }
}

/// Returns the object with its defaults and with rounded quantities, or `None` if that changes nothing.
fn fill_object(map: &Map, node: Node) -> Option<Map> {
    let ty = node.ty();
    if ty.is_some_and(|ty| Pass::Defaulted.is_done(map, ty)) {
        return None;
    }

    // A clone shares its contents until the first insert, so `is_same` below detects a change without comparing.
    let mut result = map.clone();
    for (name, value) in map.iter().filter(|(_, value)| !value.is_null()) {
        let changed = match node.kind {
            Kind::Map(Shape::Quantity) => round(value),
            _ if value.is_object() && is_exact_quantities(node, name) => None,
            _ if value.is_object() || value.is_array() => fill(value, node.child(name)),
            _ => None,
        };
        if let Some(changed) = changed {
            result.insert(name, changed);
        }
    }

    if let Some(ty) = ty {
        let defaulted =
            ty.fields.iter().filter(|field| field.default.is_some() || field.by_value || field.zero.is_some());
        for field in defaulted.filter(|field| map.get(field.name).is_none_or(Value::is_null)) {
            if let Some(value) = field.value_when_absent() {
                result.insert(field.name, fill(&value, node.child(field.name)).unwrap_or(value));
            }
        }

        Pass::Defaulted.record(&result, ty);
    }

    (!result.is_same(map)).then_some(result)
}

/// Returns whether a field is a map of quantities that keep their precision. Only the core group rounds them.
fn is_exact_quantities(owner: Node, field: &str) -> bool {
    owner.ty().is_some_and(|ty| !ty.name.starts_with("io.k8s.api.core."))
        && matches!(owner.child(field).kind, Kind::Map(Shape::Quantity))
}

/// A quantity finer than a milli-unit contains one of these characters. Most contain none and need no parsing.
const SUB_MILLI_CHARS: &[char] = &['u', 'n', '.', 'e', 'E'];

/// Rounds a quantity to milli-units, or returns `None` for no change. An invalid one is left for validation to reject.
fn round(amount: &Value) -> Option<Value> {
    let text = amount.as_str().filter(|text| text.contains(SUB_MILLI_CHARS))?;
    let rounded = text.parse::<Quantity>().ok()?.rounded_to_milli().to_string();
    (rounded != text).then(|| rounded.into())
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn defaults_only_absent_fields() {
        let pod = crate::type_info::of_kind("", "v1", "Pod").expect("built in");
        let mut object = json!({"spec": {"containers": [{"ports": [{"containerPort": 1}, {"containerPort": 2, "protocol": "UDP"}]}]}});
        apply(&mut object, pod);
        let ports = &object["spec"]["containers"][0]["ports"];
        assert_eq!(*ports, json!([{"containerPort": 1, "protocol": "TCP"}, {"containerPort": 2, "protocol": "UDP"}]));

        let once = object.clone();
        apply(&mut object, pod);
        assert_eq!(object, once);
    }

    #[test]
    fn rounds_quantities_to_milli() {
        let check = |written: &str, expected: &str| {
            let mut object = json!({ "spec": { "overhead": { "cpu": written } } });
            apply(&mut object, crate::type_info::of_kind("", "v1", "Pod").expect("built in"));
            assert_eq!(object["spec"]["overhead"]["cpu"], expected, "{written}");
        };
        let cases = [
            ("100u", "1m"),
            ("100500u", "101m"),
            ("1n", "1m"),
            ("-1n", "-1m"),
            ("1.0005", "1001m"),
            ("250m", "250m"),
            ("1Gi", "1Gi"),
        ];
        cases.into_iter().for_each(|(written, expected)| check(written, expected));
    }
}
