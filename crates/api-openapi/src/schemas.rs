//! The schemas of the built-in types, with upstream's descriptions. `openapi::enrich` adds the Kubernetes extensions.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use api_json::{Map, Value};

/// Each type's schema as JSON text, by type name. A `$ref` holds only the name of a type.
///
/// A schema is parsed for each document that needs it, so that an idle node keeps none in memory.
static SCHEMAS: LazyLock<BTreeMap<&str, &str>> = LazyLock::new(|| {
    let lines = include_str!("schemas.txt").lines();
    lines.filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(' ')).collect()
});

/// The types that every document refers to.
const COMMON_TYPES: [&str; 5] = [
    "io.k8s.apimachinery.pkg.apis.meta.v1.DeleteOptions",
    "io.k8s.apimachinery.pkg.apis.meta.v1.ListMeta",
    "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta",
    "io.k8s.apimachinery.pkg.apis.meta.v1.Patch",
    "io.k8s.apimachinery.pkg.apis.meta.v1.Status",
];

/// Returns the type name of a built-in kind.
pub(crate) fn find(group: &str, version: &str, kind: &str) -> Option<&'static str> {
    api::type_info::of_kind(group, version, kind).map(|ty| ty.name)
}

/// Returns the schemas of these types, of the common ones, and of all types that they refer to. References start with
/// `ref_prefix`.
pub(crate) fn definitions(types: impl Iterator<Item = &'static str>, ref_prefix: &str) -> Map {
    let mut pending: Vec<String> = types.chain(COMMON_TYPES).map(str::to_owned).collect();
    let mut definitions = BTreeMap::new();

    while let Some(name) = pending.pop() {
        if definitions.contains_key(&name) {
            continue;
        }

        let text = SCHEMAS.get(name.as_str()).expect("codegen writes a schema for every built-in type");
        let mut schema = serde_json::from_str(text).expect("codegen writes JSON");
        qualify_references(&mut schema, ref_prefix, &mut pending);
        definitions.insert(name, Value::from(schema));
    }

    definitions.into_iter().collect()
}

/// Prepends `prefix` to each reference, and adds the name of its type to `referenced`.
fn qualify_references(schema: &mut serde_json::Value, prefix: &str, referenced: &mut Vec<String>) {
    match schema {
        serde_json::Value::Object(fields) => {
            // JSONSchemaProps has a property called `$ref`, whose value is a schema instead of a string.
            if let Some(serde_json::Value::String(target)) = fields.get_mut("$ref") {
                referenced.push(target.clone());
                target.insert_str(0, prefix);
            }

            for field in fields.values_mut() {
                qualify_references(field, prefix, referenced);
            }
        }
        serde_json::Value::Array(items) => {
            for item in items {
                qualify_references(item, prefix, referenced);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_built_in_type_has_a_schema() {
        let names = api::type_info::types().iter().map(|ty| ty.name);
        let definitions = definitions(names.clone(), "#/");

        for name in names {
            assert!(definitions[name].is_object(), "{name}");
        }
    }

    #[test]
    fn every_served_kind_has_a_schema() {
        for kind in api::kinds::KINDS {
            let found = find(kind.group(), kind.version(), kind.kind());
            assert!(found.is_some(), "{}/{} {}", kind.group(), kind.version(), kind.kind());
        }
    }
}
