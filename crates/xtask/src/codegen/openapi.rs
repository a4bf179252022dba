//! Parses the k8s-openapi sources for types, fields, JSON shapes and required fields.
//!
//! Each type has its own file with a `json_schema!({...})` literal. It becomes JSON once trailing commas are
//! dropped and calls for other types' schemas are turned into `$ref`. The generic list in `list.rs` is skipped.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, bail};
use serde_json::Value;

use super::{files_under, normalize};

/// One type of the API.
#[derive(Debug)]
pub(crate) struct Schema {
    /// Upstream's name: `io.k8s.api.core.v1.Pod`.
    pub name: String,
    /// The type's path in k8s-openapi, with the last part normalized: `api::core::v1::pod`.
    pub type_path: String,
    /// `group/version/Kind`, if the type is an object or an action body.
    pub kind: Option<String>,
    /// Fields by JSON name; empty for scalars.
    pub fields: BTreeMap<String, Field>,
    /// The complete JSON schema. Its references are Rust paths.
    pub definition: Value,
}

/// One field.
#[derive(Debug)]
pub(crate) struct Field {
    /// The field's JSON shape.
    pub shape: Shape,
    /// Whether the field is required.
    pub required: bool,
}

/// The JSON shape of a field.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Shape {
    /// A primitive JSON type, as the table's keyword.
    Plain(&'static str),
    /// Another type, by its path.
    Ref(String),
    /// A JSON array.
    List(Box<Shape>),
    /// A JSON object with arbitrary keys.
    Map(Box<Shape>),
}

/// Reads all types under `root`, keyed by path.
///
/// # Errors
/// Fails if a file does not have the form that k8s-openapi's generator writes.
pub(crate) fn read(root: &Path) -> Result<BTreeMap<String, Schema>> {
    let mut schemas = BTreeMap::new();

    for file in files_under(root)? {
        let source = fs::read_to_string(&file)?;
        if file.ends_with("list.rs") || !source.contains("json_schema!(") {
            continue;
        }

        let schema = schema(&module_of(root, &file), &source).with_context(|| format!("in {}", file.display()))?;
        schemas.insert(schema.type_path.clone(), schema);
    }

    Ok(schemas)
}

/// Returns the module path of a file's directory under `root`, such as `api::core::v1`.
fn module_of(root: &Path, file: &Path) -> String {
    let dir = file.strip_prefix(root).ok().and_then(Path::parent).unwrap_or(Path::new(""));
    dir.iter().map(|part| part.to_string_lossy()).collect::<Vec<_>>().join("::")
}

fn schema(module: &str, source: &str) -> Result<Schema> {
    let rust_name = between(source, "JsonSchema for ", " {").context("no JsonSchema implementation")?;
    let literal = between(source, "json_schema!(", "\n        })").context("no schema literal")?;
    let json: Value = serde_json::from_str(&json(&format!("{literal}\n}}"))).context("schema literal is not JSON")?;

    let mut schema = Schema {
        name: between(source, "Cow<'static, str> {\n        \"", "\"").context("no schema name")?.to_owned(),
        type_path: format!("{module}::{}", normalize(rust_name)),
        kind: kind(source),
        fields: BTreeMap::new(),
        definition: json.clone(),
    };

    let required: Vec<&str> = json["required"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    for (name, property) in json["properties"].as_object().into_iter().flatten() {
        // k8s-openapi makes `metadata` required in every kind, but upstream does not.
        let is_forced = schema.kind.is_some() && name == "metadata";
        let required = required.contains(&name.as_str()) && !is_forced;
        let shape = shape(property).with_context(|| format!("field {name}"))?;
        schema.fields.insert(name.clone(), Field { shape, required });
    }

    Ok(schema)
}

fn kind(source: &str) -> Option<String> {
    let constant = |name: &str| between(source, &format!("const {name}: &'static str = \""), "\"");
    let group = constant("GROUP")?;
    let version = constant("VERSION")?;
    let kind = constant("KIND")?;

    Some(format!("{group}/{version}/{kind}"))
}

/// Converts the Rust path in a reference to a [`Schema::type_path`].
pub(super) fn type_path(reference: &str) -> Result<String> {
    let (module, name) = reference.rsplit_once("::").context("reference without a module")?;
    Ok(format!("{}::{}", module.trim_start_matches("crate::"), normalize(name)))
}

fn shape(property: &Value) -> Result<Shape> {
    if let Some(path) = property["$ref"].as_str() {
        return Ok(Shape::Ref(type_path(path)?));
    }

    let text = |key: &str| property[key].as_str().unwrap_or_default();
    Ok(match (text("type"), text("format")) {
        ("array", _) => Shape::List(Box::new(shape(&property["items"])?)),
        ("object", _) if property["additionalProperties"].is_object() => {
            Shape::Map(Box::new(shape(&property["additionalProperties"])?))
        }
        ("object", _) => Shape::Plain("any"),
        ("string", "byte") => Shape::Plain("bytes"),
        ("string", "date-time") => Shape::Plain("time"),
        ("string", "") => Shape::Plain("string"),
        ("integer", "int32") => Shape::Plain("int32"),
        ("integer", "int64") => Shape::Plain("int64"),
        ("number", "double") => Shape::Plain("double"),
        ("boolean", _) => Shape::Plain("bool"),
        (kind, format) => bail!("unknown schema type `{kind}` with format `{format}`"),
    })
}

/// Turns the text of a `json_schema!` argument into JSON.
fn json(literal: &str) -> String {
    let mut lines: Vec<String> = literal.lines().filter_map(json_line).collect();

    // JSON allows no comma before a closing bracket.
    for index in 1..lines.len() {
        if lines[index].trim_start().starts_with(['}', ']']) {
            let before = lines[index - 1].trim_end_matches(',').to_owned();
            lines[index - 1] = before;
        }
    }

    lines.join("\n")
}

fn json_line(line: &str) -> Option<String> {
    let trimmed = line.trim();

    // The descriptions use only the escape sequences that Rust and JSON share.
    if trimmed.starts_with("\"description\": \"") {
        return Some(trimmed.to_owned());
    }
    if let Some(rest) = trimmed.strip_prefix("schema_obj.ensure_object().insert(\"description\".into(), ") {
        return Some(format!("\"description\": {},", rest.trim_end_matches(".into());")));
    }
    if trimmed == "schema_obj" {
        return None;
    }

    if let Some(path) = between(trimmed, "subschema_for::<", ">()") {
        let key = trimmed.split_once("\": ").map(|(key, _)| format!("{key}\": ")).unwrap_or_default();
        return Some(match trimmed.starts_with("let ") {
            true => format!("\"$ref\": \"{path}\","),
            false => format!("{key}{{\"$ref\": \"{path}\"}},"),
        });
    }

    Some(trimmed.replace("({", "{").replace("})", "}"))
}

/// The text between the first `start` and the next `end`.
fn between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    let rest = &text[text.find(start)? + start.len()..];
    Some(&rest[..rest.find(end)?])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schema_literal_becomes_json() {
        let literal = "{\n \"description\": \"x\",\n \"properties\": {\n  \"a\": (__gen.subschema_for::<crate::b::C>()),\n  \
                       \"d\": ({\n   let mut schema_obj = __gen.subschema_for::<crate::b::E>();\n   \
                       schema_obj.ensure_object().insert(\"description\".into(), \"({y})\".into());\n   schema_obj\n  }),\n },\n}";
        let parsed: Value = serde_json::from_str(&json(literal)).expect("JSON");
        assert_eq!(parsed["description"], "x");
        assert_eq!(parsed["properties"]["d"]["description"], "({y})");
        assert_eq!(shape(&parsed["properties"]["a"]).expect("shape"), Shape::Ref("b::c".to_owned()));
        assert_eq!(shape(&parsed["properties"]["d"]).expect("shape"), Shape::Ref("b::e".to_owned()));
    }
}
