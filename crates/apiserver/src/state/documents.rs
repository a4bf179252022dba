//! Cached OpenAPI and aggregated discovery documents.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, OnceLock};

use api::catalog::Catalog;
use api::kinds::Kind;
use api_json::Value;
use api_openapi::openapi::{self, Protobuf};
use bytes::Bytes;
use http::{Response, header};
use parking_lot::Mutex;

use crate::http::accept::{Encoding, ranges};
use crate::http::body::ReplyBody;
use crate::request::head::Head;
use crate::response::{compress, hash, render, tagged};
use crate::status::ApiError;
use crate::version::GIT_VERSION;

/// A document in JSON and protobuf, identified by the hash of the JSON. Both are stored compressed, because some
/// operators' documents are megabytes long, and nearly all clients accept gzip.
#[derive(Debug)]
pub(crate) struct Document {
    pub(crate) path: String,
    json: Bytes,
    pub(crate) hash: String,
    /// Encoded lazily, because few clients request it.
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
        Self { path, hash: hash(&json), json: compact(&json), protobuf: OnceLock::new() }
    }

    fn protobuf(&self, protobuf: Protobuf) -> &Bytes {
        self.protobuf.get_or_init(|| {
            let document = serde_json::from_slice(&compress::gunzip(&self.json)).unwrap_or_default();
            compact(&(protobuf.encode)(&document))
        })
    }

    /// Returns the response in the encoding that the client accepts.
    pub(crate) fn respond(&self, head: &Head, protobuf: Protobuf) -> Result<Response<ReplyBody>, ApiError> {
        let (media, compressed) = self.negotiate(head, protobuf)?;
        if compress::accepts_gzip(head) {
            return Ok(compress::with_gzip_headers(tagged(head, media, compressed.clone(), &self.hash)));
        }
        Ok(tagged(head, media, compress::gunzip(compressed), &self.hash))
    }

    /// Returns the `Content-Type` and the compressed bytes.
    fn negotiate(&self, head: &Head, protobuf: Protobuf) -> Result<(&'static str, &Bytes), ApiError> {
        let json = ("application/json", &self.json);
        let Some(accept) = head.text(header::ACCEPT).filter(|accept| !accept.is_empty()) else { return Ok(json) };
        let taken = ranges(accept).into_iter().find_map(|range| match range.encoding() {
            Some(Encoding::Json) => Some(json),
            _ => protobuf.accepted.contains(&range.media.as_str()).then(|| (protobuf.media, self.protobuf(protobuf))),
        });
        taken.ok_or_else(ApiError::not_acceptable)
    }
}

/// Compresses a document into a buffer without spare capacity.
fn compact(bytes: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&compress::gzip_bytes(bytes))
}

/// Caches the document of each group version until its kinds change.
#[derive(Debug, Default)]
pub(crate) struct V3Cache(Mutex<HashMap<String, V3Entry>>);

/// The document of a group version.
#[derive(Debug)]
struct V3Entry {
    /// The [`Kind::cache_key`] of each of its kinds.
    kinds: Vec<usize>,
    document: Arc<Document>,
}

impl V3Cache {
    /// Returns all documents, ordered by group and version.
    pub(crate) fn of(&self, catalog: &Catalog) -> Vec<Arc<Document>> {
        let mut group_versions: BTreeMap<_, Vec<&Kind>> = BTreeMap::new();
        for kind in catalog.kinds() {
            group_versions.entry((kind.group(), kind.version())).or_default().push(kind);
        }

        let mut cached = self.0.lock();
        let mut earlier = std::mem::take(&mut *cached);
        let mut documents = Vec::new();

        for ((group, version), kinds) in group_versions {
            let path = openapi::path(group, version);
            let keys: Vec<usize> = kinds.iter().map(|kind| kind.cache_key()).collect();

            let entry = earlier.remove(&path).filter(|entry| entry.kinds == keys).unwrap_or_else(|| {
                let served: Vec<_> = kinds.into_iter().map(openapi::Resource::from).collect();
                V3Entry {
                    kinds: keys,
                    document: Arc::new(Document::new(path.clone(), &openapi::v3(&served, GIT_VERSION))),
                }
            });
            documents.push(entry.document.clone());
            cached.insert(path, entry);
        }
        documents
    }
}

/// The aggregated documents for `/api` and `/apis` in both versions, each with its `ETag`.
#[derive(Debug)]
pub(crate) struct Aggregated(pub(crate) [(Bytes, String); 4]);
