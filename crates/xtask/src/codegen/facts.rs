//! Joins both sources into the schema table. The `api` crate documents and parses the format.
//!
//! The table has the kinds of stable versions, the metadata types, and all types that those refer to. The two crates'
//! names are matched by module and normalized name. Fields that upstream embeds are flat in JSON but nested in
//! protobuf, so their number is a path (`2.5`).

use std::collections::BTreeMap;
use std::fmt::Write;

use anyhow::{Context, Result, bail};

use super::normalize;
use super::openapi::{Field as JsonField, Schema, Shape};
use super::proto::{Field as ProtoField, Markers, Message};

/// The table's header comment.
const HEADER: &str = "\
# Facts about the built-in types. Written by `cargo xtask codegen`; do not edit. Format: see facts.rs.
# Type [kind=group/version/Kind] [atomic], then its fields: name number shape [facts].
# Number: protobuf's; `2.5` is field 5 of the embedded message 2, `-` none, `?` newer than our source of numbers.
";

/// The common prefix of upstream type names, which references omit.
const NAME_PREFIX: &str = "io.k8s.";

/// Types that are a single JSON value, with the table's keyword for each.
const SCALARS: &[(&str, &str)] = &[
    ("apimachinery::pkg::api::resource::quantity", "quantity"),
    ("apimachinery::pkg::util::intstr::intorstring", "intorstring"),
    ("apimachinery::pkg::apis::meta::v1::time", "time"),
    ("apimachinery::pkg::apis::meta::v1::microtime", "microtime"),
    ("apimachinery::pkg::apis::meta::v1::fieldsv1", "fieldsv1"),
    ("apimachinery::pkg::apis::meta::v1::patch", "any"),
    ("apimachinery::pkg::runtime::rawextension", "rawextension"),
    ("apiextensions_apiserver::pkg::apis::apiextensions::v1::json", "json"),
    ("apiextensions_apiserver::pkg::apis::apiextensions::v1::jsonschemapropsorarray", "schemaorarray"),
    ("apiextensions_apiserver::pkg::apis::apiextensions::v1::jsonschemapropsorbool", "schemaorbool"),
    ("apiextensions_apiserver::pkg::apis::apiextensions::v1::jsonschemapropsorstringarray", "schemaorstrings"),
];

/// Defaults that upstream writes as the name of a Go constant.
const NAMED_DEFAULTS: &[(&str, &str)] =
    &[("AzureDataDiskCachingReadWrite", "\"ReadWrite\""), ("AzureSharedBlobDisk", "\"Shared\"")];

/// Field numbers that are newer than k8s-pb: type without [`NAME_PREFIX`], field and number. Taken from
/// `generated.proto` in <https://github.com/kubernetes/api> and <https://github.com/kubernetes/apimachinery>.
const NEWER_NUMBERS: &[(&str, &str, u32)] = &[
    ("api.core.v1.ImageVolumeStatus", "imageRef", 1),
    ("api.core.v1.NodeAllocatableResourceClaimStatus", "resourceClaimName", 1),
    ("api.core.v1.NodeAllocatableResourceClaimStatus", "containers", 2),
    ("api.core.v1.NodeAllocatableResourceClaimStatus", "resources", 3),
    ("api.core.v1.PodSchedulingGroup", "podGroupName", 1),
    ("api.core.v1.PodSpec", "schedulingGroup", 43),
    ("api.core.v1.PodStatus", "nodeAllocatableResourceClaimStatuses", 21),
    ("api.core.v1.ResourceHealth", "message", 6),
    ("api.core.v1.VolumeMountStatus", "volumeStatus", 5),
    ("api.core.v1.VolumeStatus", "image", 1),
    ("api.resource.v1.Device", "nodeAllocatableResourceMappings", 13),
    ("api.resource.v1.DeviceAttribute", "ints", 6),
    ("api.resource.v1.DeviceAttribute", "bools", 7),
    ("api.resource.v1.DeviceAttribute", "strings", 8),
    ("api.resource.v1.DeviceAttribute", "versions", 9),
    ("api.resource.v1.NodeAllocatableResourceMapping", "capacityKey", 1),
    ("api.resource.v1.NodeAllocatableResourceMapping", "allocationMultiplier", 2),
    ("api.storage.v1.CSIDriverSpec", "preventPodSchedulingIfMissing", 11),
    ("apimachinery.pkg.apis.meta.v1.ListMeta", "shardInfo", 5),
    ("apimachinery.pkg.apis.meta.v1.ShardInfo", "selector", 1),
    ("apimachinery.pkg.apis.meta.v1.WatchEvent", "type", 1),
    ("apimachinery.pkg.apis.meta.v1.WatchEvent", "object", 2),
];

/// The TypeMeta fields, which protobuf carries outside the message.
const TYPE_META: [&str; 2] = ["apiVersion", "kind"];

/// Maximum depth of embedded structs upstream. `NamedRuleWithOperations` has two levels.
const EMBEDDING_DEPTH: usize = 2;

/// Renders the table.
///
/// # Errors
/// Fails on a dangling reference or an unsupported marker value.
pub(crate) fn render(schemas: &BTreeMap<String, Schema>, messages: &BTreeMap<String, Message>) -> Result<String> {
    let mut chosen: Vec<&Schema> = reachable(schemas)?;
    chosen.sort_by(|left, right| left.name.cmp(&right.name));
    let mut table = HEADER.to_owned();
    for schema in chosen {
        let message = message(messages, &schema.type_path);
        table.push_str(&schema.name);
        if let Some(kind) = &schema.kind {
            write!(table, " kind={kind}")?;
        }
        if message.is_some_and(|message| message.markers.atomic()) {
            table.push_str(" atomic");
        }
        table.push('\n');
        for (name, field) in &schema.fields {
            let join = Join { schemas, messages, schema, message };
            join.line(&mut table, name, field).with_context(|| format!("{}.{name}", schema.name))?;
        }
    }
    Ok(table)
}

/// Returns the root types and all types that they refer to.
fn reachable(schemas: &BTreeMap<String, Schema>) -> Result<Vec<&Schema>> {
    let mut pending: Vec<&str> =
        schemas.values().filter(|schema| is_root(schema)).map(|one| one.type_path.as_str()).collect();
    let mut found = BTreeMap::new();
    while let Some(type_path) = pending.pop() {
        if scalar(type_path).is_some() || found.contains_key(type_path) {
            continue;
        }
        let schema = schemas.get(type_path).with_context(|| format!("no type at {type_path}"))?;
        found.insert(type_path, schema);
        pending.extend(schema.fields.values().filter_map(|field| target(&field.shape)));
    }
    Ok(found.into_values().collect())
}

/// Returns a type's protobuf message. Upstream keeps field numbers when a type graduates, so an older version's message
/// also works.
fn message<'a>(messages: &'a BTreeMap<String, Message>, type_path: &str) -> Option<&'a Message> {
    let older =
        ["v1beta2", "v1beta1", "v1alpha1"].map(|version| type_path.replace("::v1::", &format!("::{version}::")));
    messages.get(type_path).or_else(|| older.iter().find_map(|type_path| messages.get(type_path)))
}

fn is_root(schema: &Schema) -> bool {
    let version = schema.type_path.rsplit("::").nth(1).unwrap_or_default();
    let stable = version.strip_prefix('v').is_some_and(|rest| rest.chars().all(|letter| letter.is_ascii_digit()));
    (stable && schema.kind.is_some()) || schema.type_path.starts_with("apimachinery::")
}

fn scalar(type_path: &str) -> Option<&'static str> {
    SCALARS.iter().find(|(known, _)| *known == type_path).map(|(_, word)| *word)
}

fn target(shape: &Shape) -> Option<&str> {
    match shape {
        Shape::Plain(_) => None,
        Shape::Ref(type_path) => Some(type_path),
        Shape::List(inner) | Shape::Map(inner) => target(inner),
    }
}

fn short(name: &str) -> Result<&str> {
    name.strip_prefix(NAME_PREFIX).with_context(|| format!("type name {name} does not begin with {NAME_PREFIX}"))
}

/// The inputs for writing one type's fields.
struct Join<'a> {
    schemas: &'a BTreeMap<String, Schema>,
    messages: &'a BTreeMap<String, Message>,
    schema: &'a Schema,
    message: Option<&'a Message>,
}

impl Join<'_> {
    fn line(&self, table: &mut String, name: &str, field: &JsonField) -> Result<()> {
        let found = self.proto(name);
        let number = match &found {
            Some((path, _)) => path.iter().map(u32::to_string).collect::<Vec<_>>().join("."),
            None if TYPE_META.contains(&name) => "-".to_owned(),
            None => self.newer(name)?.map_or("?".to_owned(), |number| number.to_string()),
        };
        write!(table, " {name} {number} {}", self.shape(&field.shape)?)?;
        // k8s-openapi also marks as required a field that has a default and decodes to it when absent.
        let optional = found.as_ref().is_some_and(|(_, proto)| {
            proto.markers.get("optional").is_some() && proto.markers.get("default").is_some()
        });
        if field.required && !optional {
            table.push_str(" required");
        }
        if let Some((_, proto)) = found {
            table.push_str(&markers(&proto.markers)?);
            if self.wrapped(&field.shape, proto) {
                table.push_str(" wrapped");
            }
        }
        table.push('\n');
        Ok(())
    }

    /// Returns the number of a field that k8s-pb does not have yet.
    fn newer(&self, name: &str) -> Result<Option<u32>> {
        let ty = short(&self.schema.name)?;
        let row = NEWER_NUMBERS.iter().find(|(owner, field, _)| (*owner, *field) == (ty, name));
        Ok(row.map(|(_, _, number)| *number))
    }

    /// Returns the protobuf field for a JSON field, with its path of field numbers from the outermost message.
    fn proto(&self, name: &str) -> Option<(Vec<u32>, &ProtoField)> {
        let known: Vec<String> = self.schema.fields.keys().map(|name| normalize(name)).collect();
        self.proto_in(self.message?, &normalize(name), &known, EMBEDDING_DEPTH)
    }

    /// Searches `message` and its embedded messages, which are singular message fields that are not JSON fields.
    fn proto_in<'a>(
        &'a self,
        message: &'a Message,
        name: &str,
        known: &[String],
        depth: usize,
    ) -> Option<(Vec<u32>, &'a ProtoField)> {
        if let Some(field) = message.fields.get(name) {
            return Some((vec![field.number], field));
        }
        let embedded = message.fields.iter().filter(|(name, field)| depth > 0 && field.single && !known.contains(name));
        embedded.map(|(_, outer)| outer).find_map(|outer| {
            let inner = self.messages.get(outer.message.as_deref()?)?;
            let (mut path, field) = self.proto_in(inner, name, known, depth - 1)?;
            path.insert(0, outer.number);
            Some((path, field))
        })
    }

    fn shape(&self, shape: &Shape) -> Result<String> {
        Ok(match shape {
            Shape::Plain(word) => (*word).to_owned(),
            Shape::List(inner) => format!("[]{}", self.shape(inner)?),
            Shape::Map(inner) => format!("{{}}{}", self.shape(inner)?),
            Shape::Ref(type_path) => match scalar(type_path) {
                Some(word) => word.to_owned(),
                None => format!("@{}", short(&self.schemas.get(type_path).context("dangling reference")?.name)?),
            },
        })
    }

    /// Whether protobuf wraps the lists in this field in a message of their own (Go: a named slice type as map value).
    fn wrapped(&self, shape: &Shape, proto: &ProtoField) -> bool {
        let lists_in_map = matches!(shape, Shape::Map(inner) if matches!(**inner, Shape::List(_)));
        let single_list = matches!(shape, Shape::List(_)) && proto.single;
        (lists_in_map || single_list) && proto.message.is_some()
    }
}

fn markers(markers: &Markers) -> Result<String> {
    let mut text = String::new();
    let keys: Vec<&str> = markers.all("listMapKey").collect();
    match (markers.get("listType"), keys.is_empty()) {
        (Some("map"), false) => write!(text, " list=map({})", keys.join(","))?,
        (Some(kind @ ("atomic" | "set")), true) => write!(text, " list={kind}")?,
        (None, true) => {}
        (kind, _) => bail!("list type {kind:?} with keys {keys:?}"),
    }
    if let Some(strategy) = markers.get("patchStrategy") {
        write!(text, " patch={strategy}")?;
    }
    if let Some(key) = markers.get("patchMergeKey") {
        write!(text, " key={key}")?;
    }
    if markers.atomic() {
        text.push_str(" atomic");
    }
    if let Some(default) = markers.get("default") {
        write!(text, " default={}", default_literal(default)?)?;
    }
    Ok(text)
}

/// Returns a default as JSON. It must not contain spaces, which separate the table's columns.
fn default_literal(marker: &str) -> Result<&str> {
    let named = marker.strip_prefix("ref(").and_then(|rest| rest.strip_suffix(')'));
    let literal = match named {
        Some(name) => NAMED_DEFAULTS.iter().find(|(known, _)| *known == name).context("unknown constant as default")?.1,
        None => marker,
    };
    let value: serde_json::Value = serde_json::from_str(literal).context("default is not JSON")?;
    let compact = value.to_string();
    match compact == literal && !literal.contains(' ') {
        true => Ok(literal),
        false => bail!("default `{literal}` does not fit the table"),
    }
}
