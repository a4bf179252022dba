//! Converts the values that views return to the types of the kubelet's steps.

use std::collections::BTreeMap;

use api_json::{Map, Value};

pub(crate) fn strings(list: &[Value]) -> Vec<String> {
    list.iter().filter_map(Value::as_str).map(str::to_owned).collect()
}

pub(crate) fn string_map(map: &Map) -> BTreeMap<String, String> {
    map.iter().filter_map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned()))).collect()
}

/// Narrows a port number. A number out of range, which the API rejects, becomes 0.
pub(crate) fn port_number(port: i64) -> u16 {
    u16::try_from(port).unwrap_or_default()
}
