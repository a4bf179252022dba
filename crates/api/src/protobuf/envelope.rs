//! Framing around protobuf messages: object envelopes, lists and watch frames.
//!
//! An envelope is `k8s`, a zero byte, and a `runtime.Unknown` with `typeMeta` = 1, `raw` = 2, `contentEncoding` = 3 and
//! `contentType` = 4. See <https://kubernetes.io/docs/reference/using-api/api-concepts/#protobuf-encoding>.

use api_json::Value;
use wire::Writer;

use super::encode::message;
use super::{MAGIC, wire};
use crate::meta;
use crate::type_info::{self, Type};

/// The end of every envelope: an empty content encoding and content type, as Go writes them.
pub const TAIL: &[u8] = &[3 << 3 | 2, 0, 4 << 3 | 2, 0];

/// The field number of a list's items.
const ITEMS: u32 = 2;

/// The types of `metadata`, which is field 1 of both objects and lists.
const OBJECT_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";
const LIST_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ListMeta";

/// Encodes an object with its envelope. Returns `None` if its `apiVersion` and `kind` are not built in.
#[must_use]
pub fn encode(object: &Value) -> Option<Vec<u8>> {
    let api_version = meta::api_version(object);
    let kind = meta::kind(object);
    let raw = match (api_version, kind) {
        ("meta.k8s.io/v1", "PartialObjectMetadata") => partial(object),
        _ => message(ty(api_version, kind)?, object),
    };

    Some([&envelope(api_version, kind, raw.len()), &*raw, TAIL].concat())
}

/// Looks up the type of a kind. Legacy documents such as `APIVersions` have no `apiVersion`.
fn ty(api_version: &str, kind: &str) -> Option<&'static Type> {
    let (group, version) = api_version.rsplit_once('/').unwrap_or(("", api_version));
    type_info::of_kind(group, if version.is_empty() { "v1" } else { version }, kind)
}

/// Encodes an object as a `PartialObjectMetadata` message, which has only `metadata`.
#[must_use]
pub fn partial(object: &Value) -> Vec<u8> {
    metadata(OBJECT_META, &object["metadata"])
}

/// Encodes `value`, of the type `name`, as field 1.
fn metadata(name: &str, value: &Value) -> Vec<u8> {
    let mut out = Writer::default();
    if let Some(ty) = type_info::ty(name) {
        out.bytes(1, &message(ty, value));
    }
    out.into_bytes()
}

/// Encodes the start of an envelope. The caller appends the message of `length` bytes and then [`TAIL`].
#[must_use]
pub fn envelope(api_version: &str, kind: &str, length: usize) -> Vec<u8> {
    let mut out = Writer::appending(MAGIC.to_vec());

    // The envelope has `typeMeta` = 1 and `raw` = 2. `typeMeta` has `apiVersion` = 1 and `kind` = 2.
    let meta = out.open(1);
    out.bytes(1, api_version.as_bytes());
    out.bytes(2, kind.as_bytes());
    out.close(meta);

    out.head(2, length);
    out.into_bytes()
}

/// Encodes the start of a list, given the `lengths` of its item messages. The caller appends each item with
/// [`push_item`] and then [`TAIL`].
#[must_use]
pub fn list(api_version: &str, kind: &str, list_meta: &Value, lengths: impl Iterator<Item = usize>) -> Vec<u8> {
    let metadata = metadata(LIST_META, list_meta);
    // Each item has a tag of one byte, its length and its message.
    let items: usize = lengths.map(|length| 1 + wire::varint_len(length) + length).sum();
    [envelope(api_version, kind, metadata.len() + items), metadata].concat()
}

/// Appends an item's message to a list.
pub fn push_item(list: &mut Vec<u8>, item: &[u8]) {
    let mut out = Writer::appending(std::mem::take(list));
    out.bytes(ITEMS, item);
    *list = out.into_bytes();
}

/// Encodes a watch frame: a 4-byte big-endian length and a `WatchEvent` (`type` = 1, `object` = 2). Field 1 of `object`
/// holds the enveloped object, given in `parts`.
///
/// # Panics
/// Panics if the object reaches 4 GiB, a thousand times the size limit.
#[must_use]
pub fn frame(event: &str, parts: &[&[u8]]) -> Vec<u8> {
    let length: usize = parts.iter().map(|part| part.len()).sum();

    let mut out = Writer::appending(vec![0; FRAME_HEAD]);
    out.bytes(1, event.as_bytes());
    // `object` consists of a one-byte tag, the length and the content of its only field.
    out.head(2, 1 + wire::varint_len(length) + length);
    out.head(1, length);

    let mut bytes = out.into_bytes();
    bytes.reserve_exact(length);
    parts.iter().for_each(|part| bytes.extend_from_slice(part));

    let framed = u32::try_from(bytes.len() - FRAME_HEAD).expect("objects are bounded far below 4 GiB");
    bytes[..FRAME_HEAD].copy_from_slice(&framed.to_be_bytes());
    bytes
}

/// The size of a frame's length prefix.
const FRAME_HEAD: usize = 4;
