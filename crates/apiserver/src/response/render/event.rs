//! Renders watch events as JSON lines or protobuf frames. Each event is encoded once for all watchers.

use api_json::{Value, json};
use bytes::Bytes;
use store::{Record, Revision};

use super::{Renderer, encode, partial, table};
use crate::http::accept::{Encoding, MetaVersion, Shape};
use crate::object;
use crate::request::Change;
use crate::response::cache::Form;

/// The annotation on the bookmark that ends the initial events of a streaming list.
const INITIAL_END: &str = "k8s.io/initial-events-end";

/// Renders the events of one watch.
#[derive(Debug)]
pub struct EventWriter {
    renderer: Renderer,
    sent_columns: bool,
}

impl EventWriter {
    /// Creates a writer. For Tables, only the first event includes the column definitions.
    #[must_use]
    pub fn new(renderer: Renderer) -> Self {
        Self { renderer, sent_columns: false }
    }

    /// Renders all changes into one chunk.
    #[must_use]
    pub fn write(&mut self, changes: &[Change]) -> Bytes {
        match changes {
            [one] => self.render_change(one),
            many => many.iter().map(|c| self.render_change(c)).collect::<Vec<_>>().concat().into(),
        }
    }

    fn render_change(&mut self, change: &Change) -> Bytes {
        match change {
            Change::Added(record) => self.record_event("ADDED", record, record.modified),
            Change::Modified(record) => self.record_event("MODIFIED", record, record.modified),
            Change::Deleted(record, revision) => self.record_event("DELETED", record, *revision),
            Change::Bookmark { revision, initial } => {
                let bookmark = self.bookmark(*revision, *initial);
                self.synthetic_event("BOOKMARK", &bookmark)
            }
            Change::Failed(error) => self.synthetic_event("ERROR", &error.to_json()),
        }
    }

    /// Renders an event whose object is not a store record.
    fn synthetic_event(&self, kind: &str, object: &Value) -> Bytes {
        match self.renderer.format.encoding {
            Encoding::Protobuf => api::protobuf::frame(kind, &[&encode(Encoding::Protobuf, object)]).into(),
            Encoding::Json | Encoding::Yaml => line(kind, object),
        }
    }

    /// Renders an event whose object is a store record. The result is shared through the cache, except for Tables.
    fn record_event(&mut self, kind: &'static str, record: &std::sync::Arc<Record>, revision: Revision) -> Bytes {
        if let Shape::Table(version) = self.renderer.format.shape {
            let mut value = object::decode_at(record, revision);
            self.renderer.kind.from_storage(&mut value);
            return line(kind, &self.table(version, &value));
        }

        let renderer = &self.renderer;
        renderer.cache.get(renderer.key(record, revision, Form::Event(kind)), || {
            if renderer.format.encoding == Encoding::Protobuf {
                return renderer.frame(kind, record, revision);
            }

            let mut out = Vec::with_capacity(record.body.rendered_bound() + 64);
            out.extend_from_slice(b"{\"type\":\"");
            out.extend_from_slice(kind.as_bytes());
            out.extend_from_slice(b"\",\"object\":");
            renderer.item_uncached(record, revision, &mut out);
            out.extend_from_slice(b"}\n");
            out.into()
        })
    }

    /// Renders an object as a Table with one row. Only the first Table of a watch has the column definitions.
    fn table(&mut self, version: MetaVersion, object: &Value) -> Value {
        self.renderer.now = clock::now();
        let mut table = table::of_one(&self.renderer, version, object);
        if std::mem::replace(&mut self.sent_columns, true) {
            table["columnDefinitions"] = Value::Null;
        }
        table
    }

    /// Returns an otherwise empty object with the revision. In a Table it is the only row.
    fn bookmark(&mut self, revision: Revision, initial: bool) -> Value {
        let mut metadata = json!({ "resourceVersion": revision.0.to_string(), "creationTimestamp": null });
        if initial {
            metadata["annotations"] = json!({ INITIAL_END: "true" });
        }

        let kind = &self.renderer.kind;
        let object = json!({ "kind": kind.kind(), "apiVersion": kind.api_version(), "metadata": metadata });
        match self.renderer.format.shape {
            Shape::Whole => object,
            Shape::Partial(version) => partial(version, &object),
            Shape::Table(version) => self.table(version, &object),
        }
    }
}

impl Renderer {
    fn item_uncached(&self, record: &Record, revision: Revision, out: &mut Vec<u8>) {
        match self.verbatim() {
            true => record.body.render_into(revision, out),
            false => out.extend_from_slice(&self.encode_item(record, revision)),
        }
    }
}

fn line(kind: &str, object: &Value) -> Bytes {
    let mut out = serde_json::to_vec(&json!({ "type": kind, "object": object })).expect("a Value is always JSON");
    out.push(b'\n');
    out.into()
}
