//! Lists the fields of an OpenAPI v3 schema.

use serde_json::Value;

use crate::json::{items, text};

/// A schema with its references resolved.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Schema<'a> {
    pub(crate) value: &'a Value,
    /// The last part of the referenced type's name, such as `PodSpec`. Empty for an inline schema.
    pub(crate) type_name: &'a str,
    /// The document's `components.schemas`.
    components: &'a Value,
}

/// One step from a value to a nested value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step<'a> {
    Field(&'a str),
    /// The first item of a list.
    Item,
    /// An entry of a map.
    Entry,
}

/// The steps from the root to a field, with the schema after each.
pub(crate) type FieldPath<'a> = Vec<(Step<'a>, Schema<'a>)>;

impl<'a> Schema<'a> {
    pub(crate) fn new(value: &'a Value, components: &'a Value) -> Self {
        let reference = value["$ref"].as_str().or_else(|| value["allOf"][0]["$ref"].as_str());
        match reference.and_then(|reference| reference.rsplit('/').next()) {
            Some(name) => {
                Self { value: &components[name], type_name: name.rsplit('.').next().unwrap_or(name), components }
            }
            None => Self { value, type_name: "", components },
        }
    }

    /// Finds the schema of a kind in an OpenAPI document.
    pub(crate) fn of_kind(document: &'a Value, api_version: &str, kind: &str) -> Option<Self> {
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        let components = &document["components"]["schemas"];
        let matches = |gvk: &Value| gvk["group"] == group && gvk["version"] == version && gvk["kind"] == kind;
        let mut all = components.as_object()?.values();
        all.find(|schema| items(&schema["x-kubernetes-group-version-kind"]).iter().any(matches))
            .map(|schema| Self::new(schema, components))
    }

    pub(crate) fn children(self) -> Vec<(Step<'a>, Self)> {
        let child = |value| Self::new(value, self.components);
        if let Some(properties) = self.value["properties"].as_object() {
            return properties.iter().map(|(name, value)| (Step::Field(name), child(value))).collect();
        }
        let nested = [(Step::Item, &self.value["items"]), (Step::Entry, &self.value["additionalProperties"])];
        nested.into_iter().filter(|(_, value)| value.is_object()).map(|(step, value)| (step, child(value))).collect()
    }

    pub(crate) fn requires(self, field: &str) -> bool {
        items(&self.value["required"]).iter().any(|name| text(name) == field)
    }

    /// Returns the paths of all nested fields. A recursive type is entered only once.
    pub(crate) fn paths(self) -> Vec<FieldPath<'a>> {
        let mut paths = Vec::new();
        self.collect(&mut Vec::new(), &mut paths);
        paths
    }

    fn collect(self, prefix: &mut FieldPath<'a>, paths: &mut Vec<FieldPath<'a>>) {
        for (step, child) in self.children() {
            let recurs =
                !child.type_name.is_empty() && prefix.iter().any(|(_, outer)| outer.type_name == child.type_name);
            prefix.push((step, child));
            paths.push(prefix.clone());
            if !recurs {
                child.collect(prefix, paths);
            }
            prefix.pop();
        }
    }
}

/// Formats a path, such as `.spec.containers[].image`.
pub(crate) fn describe(path: &FieldPath<'_>) -> String {
    let step = |(step, _): &(Step<'_>, Schema<'_>)| match step {
        Step::Field(name) => format!(".{name}"),
        Step::Item => "[]".to_owned(),
        Step::Entry => ".*".to_owned(),
    };
    path.iter().map(step).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn lists_the_fields_of_a_recursive_type() {
        let reference = json!({"allOf": [{"$ref": "#/components/schemas/v1.Tree"}]});
        let components = json!({"v1.Tree": {"properties": {"children": {"items": reference}}}});
        let root = json!({"properties": {"trees": {"additionalProperties": reference}}});
        let paths: Vec<String> = Schema::new(&root, &components).paths().iter().map(describe).collect();
        assert_eq!(paths, [".trees", ".trees.*", ".trees.*.children", ".trees.*.children[]"]);
    }
}
