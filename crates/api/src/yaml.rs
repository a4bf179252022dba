//! Parses YAML with the schema of a kind.

use api_json::Value;

use crate::schema::{Cursor, Node};

/// Like [`api_yaml::parse`], with `root` as the expected schema.
///
/// # Errors
/// Fails if that function does.
pub fn parse(bytes: &[u8], root: Option<Cursor<'_>>) -> Result<(Value, Vec<String>), String> {
    api_yaml::parse(bytes, root.unwrap_or(Cursor::BuiltIn(Node::UNKNOWN)))
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;
    use crate::type_info;

    #[test]
    fn y_and_n_stay_strings_in_string_fields() {
        let pod = type_info::of_kind("", "v1", "Pod");
        let text = "metadata: {name: y, labels: &l {a: n}, annotations: *l}\nspec: {hostNetwork: y}";
        let expect = json!({ "metadata": { "name": "y", "labels": { "a": "n" }, "annotations": { "a": "n" } },
        "spec": { "hostNetwork": true } });
        assert_eq!(parse(text.as_bytes(), pod.map(Cursor::from)), Ok((expect, Vec::new())));
    }
}
