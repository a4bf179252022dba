//! Applies the defaults declared in the built-in schemas, and rounds resource quantities to milli-units.
//!
//! Defaults that depend on other fields are in each kind's `default` hook.

use serde_json::Value;

use crate::quantity::Quantity;
use crate::schema::{Kind, Node};
use crate::type_info::{Shape, Type};

/// Applies declared defaults throughout an object. Idempotent. The parser bounds the recursion depth.
pub fn apply(object: &mut Value, ty: &'static Type) {
    fill(object, Node::root(ty));
}

fn fill(value: &mut Value, node: Node) {
    if let (Some(ty), Value::Object(map)) = (node.ty(), &mut *value) {
        for field in &ty.fields {
            let absent = map.get(field.name).is_none_or(Value::is_null);
            if let Some(value) = field.value_when_absent().filter(|_| absent) {
                map.insert(field.name.to_owned(), value);
            }
        }
    }
    match value {
        Value::Object(map) if matches!(node.kind, Kind::Map(Shape::Quantity)) => map.values_mut().for_each(round),
        Value::Object(map) => map.iter_mut().for_each(|(name, value)| fill(value, node.child(name))),
        Value::Array(items) => items.iter_mut().for_each(|item| fill(item, node.item())),
        _ => {}
    }
}

/// A quantity finer than a milli-unit contains one of these characters. Most contain none and need no parsing.
const SUB_MILLI_CHARS: &[char] = &['u', 'n', '.', 'e', 'E'];

/// Rounds a quantity to milli-units. An invalid quantity is left for validation to reject.
fn round(amount: &mut Value) {
    let Some(text) = amount.as_str().filter(|text| text.contains(SUB_MILLI_CHARS)) else { return };
    if let Ok(quantity) = text.parse::<Quantity>() {
        let rounded = quantity.rounded_to_milli().to_string();
        if rounded != text {
            *amount = rounded.into();
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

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
