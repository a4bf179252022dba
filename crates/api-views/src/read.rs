//! Reads one field of each shape. A null, or a value of another shape, counts as absent.

use api_json::{Map, Value};

use crate::Typed;

pub(crate) fn value_opt<'a>(parent: &'a Value, name: &str) -> Option<&'a Value> {
    parent.get(name).filter(|value| !value.is_null())
}

pub(crate) fn value<'a>(parent: &'a Value, name: &str) -> &'a Value {
    &parent[name]
}

pub(crate) fn string_opt<'a>(parent: &'a Value, name: &str) -> Option<&'a str> {
    parent[name].as_str()
}

pub(crate) fn string<'a>(parent: &'a Value, name: &str) -> &'a str {
    string_opt(parent, name).unwrap_or_default()
}

pub(crate) fn integer_opt(parent: &Value, name: &str) -> Option<i64> {
    parent[name].as_i64()
}

pub(crate) fn integer(parent: &Value, name: &str) -> i64 {
    integer_opt(parent, name).unwrap_or_default()
}

pub(crate) fn boolean_opt(parent: &Value, name: &str) -> Option<bool> {
    parent[name].as_bool()
}

pub(crate) fn boolean(parent: &Value, name: &str) -> bool {
    boolean_opt(parent, name).unwrap_or_default()
}

pub(crate) fn object_opt<'a, T>(parent: &'a Value, name: &str) -> Option<&'a Typed<T>> {
    parent.get(name).filter(|value| value.is_object()).map(Typed::of)
}

pub(crate) fn object<'a, T>(parent: &'a Value, name: &str) -> &'a Typed<T> {
    Typed::of(&parent[name])
}

pub(crate) fn list<'a>(parent: &'a Value, name: &str) -> &'a [Value] {
    parent[name].as_array().map_or(&[], Vec::as_slice)
}

pub(crate) fn objects<'a, T>(parent: &'a Value, name: &str) -> &'a [Typed<T>] {
    Typed::of_slice(list(parent, name))
}

pub(crate) fn map<'a>(parent: &'a Value, name: &str) -> &'a Map {
    static EMPTY: Map = Map::new();
    parent[name].as_object().unwrap_or(&EMPTY)
}
