//! Renders responses in the negotiated format. A stored object's JSON is copied without parsing. Other encodings of
//! listed or watched objects are cached and shared.

use std::sync::Arc;

use api::kinds::Kind;
use api_json::{Value, json};
use bytes::Bytes;
use jiff::Timestamp;
use store::{Record, Revision};

use super::cache::{Cache, CacheKey, Form};
use crate::http::accept::{Encoding, Format, MetaVersion, Shape};
use crate::http::query::Query;
use crate::object;
use crate::request::{Items, Object};
use crate::status::ApiError;

pub mod event;
pub mod list;
mod protobuf;
pub mod table;
mod type_meta;

/// Chunk size for large responses. The HTTP library buffers up to 16 chunks for a slow client, so this bounds the
/// memory of a list in progress.
const CHUNK_BYTES: usize = 8 << 10;

/// The per-request settings for rendering objects.
#[derive(Clone, Debug)]
pub struct Renderer {
    /// The shared encoding cache.
    pub cache: Arc<Cache>,
    /// The kind of the objects in the response.
    pub kind: Kind,
    /// The negotiated format.
    pub format: Format,
    /// What Table rows include in addition to their cells.
    pub include: table::Include,
    /// The reference time for ages in Tables: the time of the request or of the watch event.
    pub now: Timestamp,
}

impl Renderer {
    /// Creates the renderer for a request.
    ///
    /// # Errors
    /// 400 for an invalid `includeObject`.
    pub fn new(
        cache: &Arc<Cache>,
        kind: &Kind,
        format: Format,
        query: &Query,
        now: Timestamp,
    ) -> Result<Self, ApiError> {
        let include = table::Include::parse(query.get("includeObject"))?;
        Ok(Self { cache: Arc::clone(cache), kind: kind.clone(), format, include, now })
    }

    /// Returns whether the stored bytes can be sent unchanged.
    fn verbatim(&self) -> bool {
        let stored = self.kind.is_storage_version();
        let has_changed = self.kind.custom().is_some_and(|custom| custom.has_changed);
        stored && !has_changed && self.format == Format::default()
    }

    /// Renders one object.
    #[must_use]
    pub fn object(&self, object: &Object) -> Bytes {
        match object {
            Object::Stored(record) if self.verbatim() => record.render(),
            Object::Stored(record) if self.format.encoding == Encoding::Protobuf => self.envelope(record),
            Object::Stored(record) => self.value(&object::served(&self.kind, record)),
            Object::Served(value) => self.value(value),
        }
    }

    /// Renders a served object in the negotiated shape and encoding.
    fn value(&self, object: &Value) -> Bytes {
        match self.format.shape {
            Shape::Table(version) if is_kind(&self.kind, object) => {
                encode(self.format.encoding, &table::of_one(self, version, object))
            }
            Shape::Partial(version) if is_kind(&self.kind, object) => {
                encode(self.format.encoding, &partial(version, object))
            }
            _ => encode(self.format.encoding, object),
        }
    }

    /// Appends a record at `revision` as JSON.
    fn item(&self, record: &Arc<Record>, revision: Revision, out: &mut Vec<u8>) {
        if self.verbatim() {
            return record.body.render_into(revision, out);
        }
        let make = || self.encode_item(record, revision);
        out.extend_from_slice(&self.cache.get(self.key(record, revision, Form::Object), make));
    }

    /// Encodes a record at `revision` as JSON, without the cache.
    fn encode_item(&self, record: &Record, revision: Revision) -> Bytes {
        let mut value = object::decode_at(record, revision);
        self.kind.from_storage(&mut value);
        match self.format.shape {
            Shape::Partial(version) => encode(Encoding::Json, &partial(version, &value)),
            Shape::Whole | Shape::Table(_) => encode(Encoding::Json, &value),
        }
    }

    fn key(&self, record: &Record, revision: Revision, form: Form) -> CacheKey {
        let kind = self.kind.cache_key();
        CacheKey { key: Arc::clone(&record.key), revision, kind, form, format: self.format }
    }
}

/// Returns whether `object` is of the requested kind. Other objects, such as a Status, are rendered as they are.
fn is_kind(kind: &Kind, object: &Value) -> bool {
    object["kind"] == kind.kind()
}

/// Returns the `PartialObjectMetadata` of an object.
#[must_use]
pub fn partial(version: MetaVersion, object: &Value) -> Value {
    json!({ "kind": "PartialObjectMetadata", "apiVersion": version.api_version(), "metadata": object["metadata"] })
}

/// Encodes a value.
///
/// # Panics
/// If a value that is not of a built-in kind is encoded as protobuf. Negotiation rules that out.
#[must_use]
pub fn encode(encoding: Encoding, value: &Value) -> Bytes {
    match encoding {
        Encoding::Json => serde_json::to_vec(value).expect("a Value is always JSON").into(),
        Encoding::Yaml => serde_saphyr::to_string(value).expect("a Value is always YAML").into(),
        Encoding::Protobuf => api::protobuf::encode(value).expect("only built-in kinds are served as protobuf").into(),
    }
}

/// Returns the `metadata` of a list.
fn list_metadata(items: &Items) -> Value {
    let mut metadata = json!({ "resourceVersion": items.revision.0.to_string() });
    if !items.continue_token.is_empty() {
        metadata["continue"] = items.continue_token.as_str().into();
    }
    if let Some(remaining) = items.remaining.filter(|n| *n > 0) {
        metadata["remainingItemCount"] = remaining.into();
    }
    metadata
}
