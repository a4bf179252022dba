//! Entry points for fuzz targets.

use api_json::json;

use super::path::JsonPath;

/// Parses a JSONPath and evaluates it against a sample object.
pub fn json_path(text: &str) {
    let object = json!({ "spec": { "size": 3 }, "status": { "conditions": [{ "type": "Ready", "status": "True" }] }, "a": { "b.c": [{ "d": [1] }] } });
    for shown in ["string", "integer", "date"] {
        _ = JsonPath::parse(text).cell(&object, shown, jiff::Timestamp::UNIX_EPOCH);
    }
}

/// Checks a string against every format.
pub fn formats(text: &str) {
    super::formats::STRINGS.iter().for_each(|(_, check)| _ = check(text));
}
