//! Cached OpenAPI and aggregated discovery documents.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, OnceLock};

use api::catalog::Catalog;
use api::kinds::Kind;
use api_json::Value;
use api_openapi::openapi::{self, Protobuf};
use bytes::Bytes;
use http::header;
use parking_lot::Mutex;

use crate::http::accept::{Encoding, ranges};
use crate::request::head::Head;
use crate::response::{hash, render};
use crate::status::ApiError;
use crate::version::GIT_VERSION;

/// A document in JSON and protobuf, identified by the hash of the JSON.
#[derive(Debug)]
pub(crate) struct Document {
    pub(crate) path: String,
    pub(crate) json: Bytes,
    pub(crate) hash: String,
    /// Encoded lazily, because few clients request it and some operators' documents are megabytes long.
    protobuf: OnceLock<Bytes>,
}

impl PartialEq for Document {
    fn eq(&self, other: &Self) -> bool {
        (&self.path, &self.hash) == (&other.path, &other.hash)
    }
}

impl Document {
    pub(crate) fn new(path: String, document: &Value) -> Self {
        let json = render::encode(Encoding::Json, document);
        Self { path, hash: hash(&json), json, protobuf: OnceLock::new() }
    }

    fn protobuf(&self, protobuf: Protobuf) -> &Bytes {
        let encode = || (protobuf.encode)(&serde_json::from_slice(&self.json).unwrap_or_default()).into();
        self.protobuf.get_or_init(encode)
    }

    /// Returns the `Content-Type` and the bytes of the encoding that the client accepts.
    pub(crate) fn negotiate(&self, head: &Head, protobuf: Protobuf) -> Result<(&'static str, &Bytes), ApiError> {
        let json = ("application/json", &self.json);
        let Some(accept) = head.text(header::ACCEPT).filter(|accept| !accept.is_empty()) else { return Ok(json) };
        let taken = ranges(accept).into_iter().find_map(|range| match range.encoding() {
            Some(Encoding::Json) => Some(json),
            _ => protobuf.accepted.contains(&range.media.as_str()).then(|| (protobuf.media, self.protobuf(protobuf))),
        });
        taken.ok_or_else(ApiError::not_acceptable)
    }
}

/// Caches the document of each group version until its kinds change.
#[derive(Debug, Default)]
pub(crate) struct V3Cache(Mutex<HashMap<(&'static str, &'static str), V3Entry>>);

/// The kinds of a group version and their document.
type V3Entry = (Vec<&'static Kind>, Arc<Document>);

impl V3Cache {
    /// Returns all documents, ordered by group and version.
    pub(crate) fn of(&self, catalog: &Catalog) -> Vec<Arc<Document>> {
        let mut kinds: BTreeMap<_, Vec<&'static Kind>> = BTreeMap::new();
        catalog.kinds().for_each(|kind| kinds.entry((kind.group, kind.version)).or_default().push(kind));

        let mut cached = self.0.lock();
        cached.retain(|group_version, _| kinds.contains_key(group_version));

        let document = |(group_version, kinds): ((&'static str, &'static str), Vec<&'static Kind>)| {
            let is_current = |entry: &V3Entry| {
                entry.0.len() == kinds.len() && entry.0.iter().zip(&kinds).all(|(a, b)| std::ptr::eq(*a, *b))
            };
            if let Some((_, document)) = cached.get(&group_version).filter(|entry| is_current(entry)) {
                return document.clone();
            }

            let served: Vec<_> = kinds.iter().map(|kind| openapi::Resource::from(*kind)).collect();
            let path = openapi::path(group_version.0, group_version.1);
            let document = Arc::new(Document::new(path, &openapi::v3(&served, GIT_VERSION)));
            cached.insert(group_version, (kinds, document.clone()));
            document
        };

        kinds.into_iter().map(document).collect()
    }
}

/// The OpenAPI v2 document for all kinds, and its compressed encodings.
#[derive(Debug, Default)]
pub(crate) struct V2Cache {
    pub(crate) document: OnceLock<Document>,
    pub(crate) zipped: [OnceLock<Bytes>; 2],
}

/// The aggregated documents for `/api` and `/apis` in both versions, each with its `ETag`.
#[derive(Debug)]
pub(crate) struct Aggregated(pub(crate) [(Bytes, String); 4]);
