//! Renders objects, lists and watch frames as protobuf. A record's message is encoded once and shared by all lists and
//! watches.

use std::sync::Arc;

use api::protobuf;
use bytes::Bytes;
use futures::{StreamExt, stream};
use store::{Record, Revision};

use super::{CHUNK_BYTES, Renderer, list_metadata};
use crate::http::accept::Shape;
use crate::http::body::ReplyBody;
use crate::object;
use crate::request::Items;
use crate::response::cache::Form;

/// Bytes to encode before yielding to other tasks. A smaller list is sent with a `Content-Length`.
const YIELD_BYTES: usize = 256 << 10;

impl Renderer {
    /// Renders one stored object. It is not cached, because a dry-run result has the same key and revision as the
    /// stored object.
    pub(super) fn envelope(&self, record: &Record) -> Bytes {
        let message = self.make_message(record, record.modified);
        [&*self.envelope_head(message.len()), &message, protobuf::TAIL].concat().into()
    }

    /// Renders a watch frame with one event.
    pub(super) fn frame(&self, event: &str, record: &Record, revision: Revision) -> Bytes {
        let message = self.make_message(record, revision);
        protobuf::frame(event, &[&self.envelope_head(message.len()), &message, protobuf::TAIL]).into()
    }

    fn envelope_head(&self, length: usize) -> Vec<u8> {
        match self.format.shape {
            Shape::Partial(version) => protobuf::envelope(version.api_version(), "PartialObjectMetadata", length),
            _ => protobuf::envelope(&self.kind.api_version(), self.kind.kind(), length),
        }
    }

    /// Returns the cached message of a record, for use as a list item.
    fn message(&self, record: &Arc<Record>) -> Bytes {
        let make = || self.make_message(record, record.modified).into();
        self.cache.get(self.key(record, record.modified, Form::Object), make)
    }

    fn make_message(&self, record: &Record, revision: Revision) -> Vec<u8> {
        let mut value = object::decode_at(record, revision);
        self.kind.from_storage(&mut value);
        match (self.format.shape, self.kind.ty()) {
            (Shape::Partial(_), _) => protobuf::partial(&value),
            (_, Some(ty)) => protobuf::message(ty, &value),
            // Unreachable: a test checks that every kind has a schema.
            (_, None) => Vec::new(),
        }
    }
}

/// Renders a list as a complete or a chunked body. The length comes first, so all messages are encoded before anything
/// is sent.
pub(super) fn list(renderer: Renderer, items: Items) -> ReplyBody {
    let mut list = List { messages: Vec::with_capacity(items.records.len()), renderer, items };
    if list.encode_batch() {
        return list.chunks().collect::<Vec<_>>().concat().into();
    }

    let chunks = async move {
        while !list.encode_batch() {
            tokio::task::yield_now().await;
        }
        stream::iter(list.chunks())
    };
    ReplyBody::Stream(stream::once(chunks).flatten().boxed())
}

/// The state of a list that is being sent.
struct List {
    renderer: Renderer,
    items: Items,
    messages: Vec<Bytes>,
}

impl List {
    /// Encodes the next batch of items. Returns `true` when all are encoded.
    fn encode_batch(&mut self) -> bool {
        let mut encoded_bytes = 0;
        while let Some(record) = self.items.records.get(self.messages.len()) {
            if encoded_bytes >= YIELD_BYTES {
                return false;
            }

            let message = self.renderer.message(record);
            encoded_bytes += message.len();
            self.messages.push(message);
        }
        true
    }

    /// Returns the encoded list in chunks. All items must have been encoded.
    fn chunks(self) -> impl Iterator<Item = Bytes> + Send {
        let (kind, version) = self.renderer.list_kind();
        let lengths = self.messages.iter().map(Bytes::len);
        let mut head = Some(protobuf::list(&version, kind, &list_metadata(&self.items), lengths));

        let mut messages = self.messages.into_iter();
        std::iter::from_fn(move || {
            if messages.as_slice().is_empty() && head.is_none() {
                return None;
            }

            let mut out = head.take().unwrap_or_default();
            out.reserve(CHUNK_BYTES);
            while out.len() < CHUNK_BYTES {
                let Some(message) = messages.next() else { break };
                protobuf::push_item(&mut out, &message);
            }

            if messages.as_slice().is_empty() {
                out.extend_from_slice(protobuf::TAIL);
            }
            Some(out.into())
        })
    }
}
