//! Renders lists by concatenating encoded items into chunks as the client reads them.

use api_json::json;
use bytes::Bytes;
use futures::{StreamExt, stream};

use super::{CHUNK_BYTES, Renderer, encode, list_metadata, table, type_meta};
use crate::http::accept::{Encoding, Shape};
use crate::http::body::ReplyBody;
use crate::request::Items;

/// Responses up to this size are sent in one piece, with a `Content-Length`.
const WHOLE_BYTES: usize = 128 << 10;

impl Renderer {
    /// Renders a list as a complete or a chunked body.
    #[must_use]
    pub fn list(self, items: Items) -> ReplyBody {
        match (self.format.shape, self.format.encoding) {
            (Shape::Table(version), encoding) => {
                ReplyBody::Full(encode(encoding, &table::of_list(&self, version, &items)))
            }
            (_, Encoding::Yaml) => ReplyBody::Full(self.yaml(items)),
            (_, Encoding::Json) => self.json_body(items),
            (_, Encoding::Protobuf) => super::protobuf::list(self, items),
        }
    }

    fn yaml(self, items: Items) -> Bytes {
        let mut json = self;
        json.format.encoding = Encoding::Json;
        let mut chunks = Chunks::new(json, items);

        let mut all = Vec::new();
        while let Some(chunk) = chunks.next() {
            all.extend_from_slice(&chunk);
        }

        let value = api::bounds::parse_stored(&all).unwrap_or_default();
        encode(Encoding::Yaml, &value)
    }

    /// Renders a JSON list: as a complete body if it fits in the first chunk, and otherwise as a stream.
    fn json_body(self, items: Items) -> ReplyBody {
        let mut chunks = Chunks::new(self, items);
        let first = chunks.next().unwrap_or_default();
        if chunks.done {
            return ReplyBody::Full(first);
        }

        let rest = stream::iter(std::iter::from_fn(move || chunks.next()));
        ReplyBody::Stream(stream::iter([first]).chain(rest).boxed())
    }

    /// Returns the list's kind and `apiVersion`.
    pub(super) fn list_kind(&self) -> (&str, String) {
        match self.format.shape {
            Shape::Partial(version) => ("PartialObjectMetadataList", version.api_version().to_owned()),
            _ => (self.kind.list_kind(), self.kind.api_version()),
        }
    }

    /// Returns whether list items have `apiVersion` and `kind`. As in Kubernetes, those of built-in kinds do not.
    fn items_have_kind(&self) -> bool {
        self.kind.custom().is_some() || matches!(self.format.shape, Shape::Partial(_))
    }

    /// Returns the JSON of the list up to the opening bracket of `items`.
    fn list_head(&self, items: &Items) -> Vec<u8> {
        let (kind, version) = self.list_kind();
        let head = json!({ "apiVersion": version, "kind": kind, "metadata": list_metadata(items) });
        let mut out = serde_json::to_vec(&head).expect("a Value is always JSON");
        // Reopen the object by removing its closing brace.
        out.pop();
        out.extend_from_slice(b",\"items\":[");
        out
    }
}

/// The state of a list that is being sent.
struct Chunks {
    renderer: Renderer,
    items: Items,
    at: usize,
    head: Option<Vec<u8>>,
    done: bool,
}

impl Chunks {
    fn new(renderer: Renderer, items: Items) -> Self {
        let head = Some(renderer.list_head(&items));
        Self { renderer, items, at: 0, head, done: false }
    }

    /// Renders the next chunk, or returns `None` after the one that closed the list.
    fn next(&mut self) -> Option<Bytes> {
        if self.done {
            return None;
        }

        let bytes = if self.at == 0 { WHOLE_BYTES } else { CHUNK_BYTES };
        let mut out = self.head.take().unwrap_or_default();
        out.reserve(self.size_bound(bytes) + 1024);

        while out.len() < bytes {
            let Some(record) = self.items.records.get(self.at) else {
                out.extend_from_slice(b"]}\n");
                self.done = true;
                break;
            };

            if self.at > 0 {
                out.push(b',');
            }
            let start = out.len();
            self.renderer.item(record, record.modified, &mut out);
            if !self.renderer.items_have_kind() {
                type_meta::remove(&mut out, start);
            }

            self.at += 1;
        }
        Some(out.into())
    }

    /// Returns an upper bound on the size of the next records, up to the one that reaches `bytes`.
    fn size_bound(&self, bytes: usize) -> usize {
        let mut total = 0;
        for record in &self.items.records[self.at..] {
            if total >= bytes {
                break;
            }
            total += record.body.rendered_bound() + 1;
        }
        total
    }
}
