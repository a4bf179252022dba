//! Parses the k8s-pb sources for protobuf field numbers and upstream's comment markers (`+listType=map`). Wire types
//! are skipped, because they follow from the JSON shape.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use super::openapi::between;
use super::{module_of, normalize, rust_files};

/// One protobuf message.
#[derive(Debug, Default)]
pub(crate) struct Message {
    /// Markers of the type.
    pub markers: Markers,
    /// Fields by normalised name.
    pub fields: BTreeMap<String, Field>,
}

/// One protobuf field.
#[derive(Debug)]
pub(crate) struct Field {
    /// The field number.
    pub number: u32,
    /// Markers of the field.
    pub markers: Markers,
    /// The path of the message type that it holds, also inside a list or map.
    pub message: Option<String>,
    /// Whether the field holds a single message, not a list or map.
    pub single: bool,
}

/// The `+key=value` lines of a comment, in order.
#[derive(Clone, Debug, Default)]
pub(crate) struct Markers(Vec<(String, String)>);

impl Markers {
    /// The value of the first marker `key`.
    pub(crate) fn get(&self, key: &str) -> Option<&str> {
        self.0.iter().find(|(name, _)| name == key).map(|(_, value)| value.as_str())
    }

    /// The values of all markers `key`.
    pub(crate) fn all<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a str> + 'a {
        self.0.iter().filter(move |(name, _)| name == key).map(|(_, value)| value.as_str())
    }

    /// Whether the struct or map is replaced atomically.
    pub(crate) fn atomic(&self) -> bool {
        ["structType", "mapType"].iter().any(|key| self.get(key) == Some("atomic"))
    }

    fn take_line(&mut self, comment: &str) {
        let Some(marker) = comment.trim_start_matches('/').trim().strip_prefix('+') else { return };
        let (key, value) = marker.split_once('=').unwrap_or((marker, ""));
        self.0.push((key.to_owned(), value.trim().to_owned()));
    }
}

/// Reads all messages under `root`, keyed by path (`api::core::v1::pod`).
///
/// # Errors
/// Fails if a field has no number.
pub(crate) fn read(root: &Path) -> Result<BTreeMap<String, Message>> {
    let mut messages = BTreeMap::new();

    for file in rust_files(root)? {
        let module = module_of(root, &file);
        let source = fs::read_to_string(&file)?;
        read_module(&module, &source, &mut messages).with_context(|| format!("in {}", file.display()))?;
    }

    Ok(messages)
}

fn read_module(module: &str, source: &str, messages: &mut BTreeMap<String, Message>) -> Result<()> {
    let joined = join_wrapped(source);

    // The markers and the attribute precede the item that they describe.
    let mut markers = Markers::default();
    let mut attribute = "";
    let mut type_path = String::new();

    for line in joined.lines() {
        let trimmed = line.trim();
        if trimmed.starts_with("///") {
            markers.take_line(trimmed);
        } else if trimmed.starts_with("#[prost(") {
            attribute = trimmed;
        } else if let Some(name) = between(line, "pub struct ", " {") {
            type_path = format!("{module}::{}", normalize(name));
            let markers = std::mem::take(&mut markers);
            messages.insert(type_path.clone(), Message { markers, ..Message::default() });
        } else if let Some((name, kind)) = line.strip_prefix("    pub ").and_then(|rest| rest.split_once(": ")) {
            let field = field(module, attribute, kind, std::mem::take(&mut markers))
                .with_context(|| format!("field {name} of {type_path}"))?;
            let message = messages.get_mut(&type_path).context("field outside of a message")?;
            message.fields.insert(normalize(name.trim_start_matches("r#")), field);
        } else if !trimmed.starts_with("#[") {
            markers = Markers::default();
        }
    }

    Ok(())
}

/// Joins the lines that rustfmt wrapped: long types, type arguments and attributes.
fn join_wrapped(source: &str) -> String {
    let mut joined = String::with_capacity(source.len());
    let mut is_wrapped = false;

    for line in source.lines() {
        joined.push_str(if is_wrapped { line.trim() } else { line });

        let is_comment = line.trim_start().starts_with("//");
        let opens = line.ends_with([':', '<', '(']);
        let closes = line.trim_end_matches([',', ']']).ends_with(['>', ')']);
        is_wrapped = !is_comment && (opens || (is_wrapped && !closes));

        if !is_wrapped {
            joined.push('\n');
        } else if line.ends_with(':') {
            joined.push(' ');
        }
    }

    joined
}

fn field(module: &str, attribute: &str, kind: &str, markers: Markers) -> Result<Field> {
    let number = between(attribute, "tag = \"", "\"").context("no field number")?.parse()?;
    let message = attribute.contains("message").then(|| message_path(module, kind));
    let single = attribute.starts_with("#[prost(message, optional");

    Ok(Field { number, markers, message, single })
}

/// Resolves a Rust type such as `Option<super::v2::Thing>` to a message path, relative to `module`.
fn message_path(module: &str, kind: &str) -> String {
    let inner = kind.trim_end_matches(',').trim_end_matches('>').rsplit(['<', ' ', ',']).next().unwrap_or_default();
    let mut parts: Vec<&str> = module.split("::").collect();
    let (dir, name) = inner.rsplit_once("::").unwrap_or(("", inner));

    for part in dir.split("::").filter(|part| !part.is_empty()) {
        match part {
            "super" => drop(parts.pop()),
            part => parts.push(part),
        }
    }

    format!("{}::{}", parts.join("::"), normalize(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_message_with_markers() {
        let source = "/// Text.\n/// +structType=atomic\n#[derive(Clone)]\npub struct Pod {\n    /// +listType=map\n    /// \
                      +listMapKey=name\n    #[prost(message, repeated, tag = \"2\")]\n    pub a_bs: \
                      ::prost::alloc::vec::Vec<super::v2::Thing>,\n}\n";
        let mut messages = BTreeMap::new();
        read_module("api::core::v1", source, &mut messages).expect("read");
        let pod = &messages["api::core::v1::pod"];
        let field = &pod.fields["abs"];
        assert!(pod.markers.atomic() && !field.single && field.number == 2);
        assert_eq!(field.message.as_deref(), Some("api::core::v2::thing"));
        assert_eq!((field.markers.get("listType"), field.markers.get("listMapKey")), (Some("map"), Some("name")));
    }
}
