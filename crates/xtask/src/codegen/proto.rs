//! Reads protobuf field numbers and comment markers (`+listType=map`) from upstream's `generated.proto` files, with
//! protoc. Wire types are skipped, because they follow from the JSON shape.

use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use prost::Message as _;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorProto, FileDescriptorSet};

use super::{files_under, normalize};

/// The directory of a Kubernetes checkout that protobuf imports are relative to.
const IMPORT_ROOT: &str = "staging/src";

/// The directories under [`IMPORT_ROOT`] that define the served types.
const MODULES: [&str; 4] = [
    "k8s.io/api",
    "k8s.io/apimachinery/pkg",
    "k8s.io/apiextensions-apiserver/pkg/apis",
    "k8s.io/kube-aggregator/pkg/apis",
];

/// The numbers of `message_type` in a file's descriptor, and of `field` in a message's. Comments are located by them.
const MESSAGE_TYPE: i32 = 4;
const FIELD: i32 = 2;

/// One protobuf message.
#[derive(Debug, Default)]
pub(crate) struct Message {
    /// Markers of the type.
    pub markers: Markers,
    /// Fields by normalized name.
    pub fields: BTreeMap<String, Field>,
}

/// One protobuf field.
#[derive(Debug)]
pub(crate) struct Field {
    /// The name in the definition, which is usually the JSON name.
    pub name: String,
    /// The field number.
    pub number: i32,
    /// Markers of the field.
    pub markers: Markers,
    /// The name of the message type that it holds, also inside a list or map.
    pub message: Option<String>,
    /// Whether the field holds a single message, not a list or map.
    pub single: bool,
}

/// The `+key=value` lines of a comment, in order.
#[derive(Clone, Debug, Default)]
pub(crate) struct Markers(Vec<(String, String)>);

impl Markers {
    fn of(comment: &str) -> Self {
        let markers = comment.lines().filter_map(|line| line.trim().strip_prefix('+'));
        let pairs = markers.map(|marker| marker.split_once('=').unwrap_or((marker, "")));
        Self(pairs.map(|(key, value)| (key.to_owned(), value.trim().to_owned())).collect())
    }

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
}

/// Reads the messages of a Kubernetes checkout, keyed by OpenAPI name (`io.k8s.api.core.v1.Pod`).
///
/// # Errors
/// Fails if a module is missing, or protoc fails.
pub(crate) fn read(checkout: &Path) -> Result<BTreeMap<String, Message>> {
    let root = checkout.join(IMPORT_ROOT);
    let mut definitions = Vec::new();
    for module in MODULES {
        let files = files_under(&root.join(module)).context("expected a checkout of kubernetes/kubernetes")?;
        definitions.extend(files.into_iter().filter(|file| file.ends_with("generated.proto")));
    }

    compile(&root, &definitions)
}

fn compile(root: &Path, definitions: &[impl AsRef<Path>]) -> Result<BTreeMap<String, Message>> {
    let descriptors = tempfile::NamedTempFile::new()?;
    let mut protoc = Command::new("protoc");
    protoc.arg("--include_source_info").arg("--proto_path").arg(root).arg("-o").arg(descriptors.path());
    protoc.args(definitions.iter().map(AsRef::as_ref));

    // On success, standard error has only warnings about unused imports.
    let output = protoc.output().context("cannot run protoc; install protobuf-compiler")?;
    ensure!(output.status.success(), "protoc failed: {}", String::from_utf8_lossy(&output.stderr));

    let set = FileDescriptorSet::decode(&*fs::read(descriptors.path())?)?;
    Ok(set.file.iter().flat_map(messages_of).collect())
}

fn messages_of(file: &FileDescriptorProto) -> BTreeMap<String, Message> {
    let locations = file.source_code_info.iter().flat_map(|info| &info.location);
    let comments: HashMap<&[i32], &str> =
        locations.map(|location| (&*location.path, location.leading_comments())).collect();
    let markers = |path: &[i32]| Markers::of(comments.get(path).copied().unwrap_or_default());

    let mut messages = BTreeMap::new();
    for (index, descriptor) in (0..).zip(&file.message_type) {
        let mut message = Message { markers: markers(&[MESSAGE_TYPE, index]), fields: BTreeMap::new() };

        for (position, field) in (0..).zip(&descriptor.field) {
            let read = Field {
                name: field.name().to_owned(),
                number: field.number(),
                markers: markers(&[MESSAGE_TYPE, index, FIELD, position]),
                message: held_message(descriptor, field),
                single: field.r#type() == Type::Message && field.label() != Label::Repeated,
            };
            message.fields.insert(normalize(field.name()), read);
        }

        messages.insert(openapi_name(&format!(".{}.{}", file.package(), descriptor.name())), message);
    }

    messages
}

fn held_message(owner: &DescriptorProto, field: &FieldDescriptorProto) -> Option<String> {
    // A map is a list of a nested message, whose second field is the value.
    let is_entry =
        |nested: &&DescriptorProto| field.type_name().ends_with(&format!(".{}.{}", owner.name(), nested.name()));
    let value = owner.nested_type.iter().find(is_entry).and_then(|entry| entry.field.get(1)).unwrap_or(field);

    (value.r#type() == Type::Message).then(|| openapi_name(value.type_name()))
}

/// Converts `.k8s.io.kube_aggregator.v1.Kind` to `io.k8s.kube-aggregator.v1.Kind`.
fn openapi_name(protobuf: &str) -> String {
    protobuf.replacen(".k8s.io.", "io.k8s.", 1).replace('_', "-")
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Compiles the messages of the package `k8s.io.api.toy_shop.v1`.
    pub(crate) fn messages(source: &str) -> BTreeMap<String, Message> {
        let root = tempfile::tempdir().unwrap();
        let file = root.path().join("generated.proto");
        fs::write(&file, format!("syntax = \"proto2\";\npackage k8s.io.api.toy_shop.v1;\n{source}")).unwrap();
        compile(root.path(), &[file]).unwrap()
    }

    #[test]
    fn reads_numbers_markers_and_held_messages() {
        let messages = messages(
            "message Part {}

            // A toy.
            // +structType=atomic
            message Toy {
              // +listType=map
              // +listMapKey=name
              repeated Part partIDs = 2;
              map<string, Part> spares = 7;
              map<string, string> labels = 3;
              optional Part head = 4;
            }",
        );

        let toy = &messages["io.k8s.api.toy-shop.v1.Toy"];
        let markers = &toy.fields["partids"].markers;
        assert!(toy.markers.atomic());
        assert_eq!((markers.get("listType"), markers.get("listMapKey")), (Some("map"), Some("name")));

        let part = Some("io.k8s.api.toy-shop.v1.Part");
        let rows = [
            ("partids", 2, part, false),
            ("spares", 7, part, false),
            ("labels", 3, None, false),
            ("head", 4, part, true),
        ];
        for (name, number, message, single) in rows {
            let field = &toy.fields[name];
            assert_eq!((field.number, field.message.as_deref(), field.single), (number, message, single), "{name}");
        }
    }
}
