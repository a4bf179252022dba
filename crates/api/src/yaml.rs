//! Parses YAML with the type of a built-in kind as its schema.

use api_json::Value;
use api_yaml::Schema;

use crate::type_info::{Shape, Type};

/// Like [`api_yaml::parse`], with `ty` as the expected type.
///
/// # Errors
/// Fails if that function does.
pub fn parse(bytes: &[u8], ty: Option<&'static Type>) -> Result<(Value, Vec<String>), String> {
    api_yaml::parse(bytes, Expected { ty, ..Expected::default() })
}

/// What the schema expects at a position.
#[derive(Clone, Copy, Default)]
struct Expected {
    /// An object of this type.
    ty: Option<&'static Type>,
    /// A list or map of these elements.
    element: Option<Shape>,
    /// A string.
    text: bool,
}

impl Expected {
    fn shaped(shape: Option<Shape>) -> Self {
        let Some(shape) = shape else { return Self::default() };
        Self { ty: shape.object(), element: shape.element(), text: shape == Shape::String }
    }
}

impl Schema for Expected {
    fn is_string(self) -> bool {
        self.text
    }

    fn element(self) -> Self {
        Self::shaped(self.element)
    }

    fn child(self, name: &str) -> Self {
        Self::shaped(self.ty.map_or(self.element, |ty| ty.field(name).map(|field| field.shape)))
    }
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
        assert_eq!(parse(text.as_bytes(), pod), Ok((expect, Vec::new())));
    }
}
