//! Converts between objects and store records: keys, the split body, and the data for selectors and indexes.

use std::sync::Arc;

use api::kinds::{Kind, read};
use bytes::Bytes;
use serde_json::{Map, Value};
use store::{Body, Key, Op, Pairs, Record, Revision};

/// Returns an object's key, in the layout of [`api::key`]. All versions of a kind share it.
///
/// # Panics
/// If the kind is not stored. Callers check [`Kind::storage`] first.
#[must_use]
pub fn key(kind: &Kind, namespace: &str, name: &str) -> Key {
    let prefix = kind.storage.as_ref().expect("only stored kinds have keys").prefix;
    let namespace = if kind.namespaced { namespace } else { "" };
    format!("{prefix}/{namespace}/{name}").into()
}

/// Returns the key prefix of a collection, ending in `/`.
///
/// # Panics
/// See [`key`].
#[must_use]
pub fn prefix(kind: &Kind, namespace: &str) -> Key {
    let prefix = kind.storage.as_ref().expect("only stored kinds have keys").prefix;
    match kind.namespaced && !namespace.is_empty() {
        true => format!("{prefix}/{namespace}/").into(),
        false => format!("{prefix}/").into(),
    }
}

/// Returns a random UUID. Unlike the library's constructor, this avoids a system call each time.
#[must_use]
pub fn uid() -> String {
    uuid::Builder::from_random_bytes(rand::random()).into_uuid().to_string()
}

/// Returns the object name in a key, which is its last segment.
#[must_use]
pub fn name_of(key: &str) -> &str {
    key.rsplit('/').next().unwrap_or(key)
}

/// Encodes an object as canonical JSON, split where the digits of the `resourceVersion` go.
#[must_use]
pub fn encode(object: &Value) -> Body {
    let mut out = Vec::with_capacity(1024);
    let mut split = None;
    out.push(b'{');
    for (name, value) in object.as_object().into_iter().flatten() {
        separate(&mut out);
        write_name(&mut out, name);
        match (name.as_str(), value) {
            ("metadata", Value::Object(metadata)) => split = Some(write_metadata(&mut out, metadata)),
            _ => write(&mut out, value),
        }
    }
    out.push(b'}');
    let all = Bytes::from(out);
    let split = split.unwrap_or(all.len());
    Body { head: all.slice(..split), tail: all.slice(split..) }
}

/// Writes metadata with an empty `resourceVersion`, and returns the offset for its digits.
fn write_metadata(out: &mut Vec<u8>, metadata: &Map<String, Value>) -> usize {
    const NAME: &str = "resourceVersion";
    let mut split = None;
    out.push(b'{');
    for (name, value) in metadata.iter().filter(|(name, _)| *name != NAME) {
        if split.is_none() && name.as_str() > NAME {
            split = Some(write_version(out));
        }
        separate(out);
        write_name(out, name);
        write(out, value);
    }
    let split = split.unwrap_or_else(|| write_version(out));
    out.push(b'}');
    split
}

fn write_version(out: &mut Vec<u8>) -> usize {
    separate(out);
    out.extend_from_slice(b"\"resourceVersion\":\"");
    let split = out.len();
    out.push(b'"');
    split
}

fn separate(out: &mut Vec<u8>) {
    if out.last() != Some(&b'{') {
        out.push(b',');
    }
}

fn write_name(out: &mut Vec<u8>, name: &str) {
    serde_json::to_writer(&mut *out, name).expect("a string is always JSON");
    out.push(b':');
}

fn write(out: &mut Vec<u8>, value: &Value) {
    serde_json::to_writer(out, value).expect("a Value is always JSON");
}

/// Decodes a record's stored object and sets its `resourceVersion`.
///
/// # Panics
/// If the record is not JSON, which would be a bug in this crate's writers.
#[must_use]
pub fn decode(record: &Record) -> Value {
    decode_at(record, record.modified)
}

/// Like [`decode`], but with another revision, such as that of a deletion.
///
/// # Panics
/// See [`decode`].
#[must_use]
pub fn decode_at(record: &Record, revision: Revision) -> Value {
    api::bounds::parse_stored(&record.body.render(revision)).expect("records are written as JSON")
}

/// Decodes a record's object and converts it to the served version `kind`.
#[must_use]
pub fn served(kind: &Kind, record: &Record) -> Value {
    let mut object = decode(record);
    kind.from_storage(&mut object);
    object
}

/// Returns the operation that stores an object, which must be in its stored form.
#[must_use]
pub fn put(kind: &'static Kind, key: Key, object: &Value) -> Op {
    let kind = kind.stored();
    Op::Put {
        key,
        body: encode(object),
        labels: labels(object),
        fields: fields(kind, object),
        indexes: indexes(kind, object),
    }
}

/// Returns the record that a [`put`] creates at a revision.
#[must_use]
pub fn record(op: Op, created: Option<Revision>, modified: Revision) -> Option<Arc<Record>> {
    let Op::Put { key, body, labels, fields, indexes } = op else { return None };
    Some(Arc::new(Record { key, body, labels, fields, indexes, created: created.unwrap_or(modified), modified }))
}

fn labels(object: &Value) -> Pairs {
    let pairs = read::entries(object, "/metadata/labels");
    pairs.filter_map(|(name, value)| Some((name.into(), value.as_str()?.into()))).collect()
}

/// Returns the fields that field selectors can match.
#[must_use]
pub fn fields(kind: &Kind, object: &Value) -> Pairs {
    let text = |pointer: &str| read::text(object, pointer);
    let mut pairs: Pairs = vec![("metadata.name".into(), text("/metadata/name").into())];
    if kind.namespaced {
        pairs.push(("metadata.namespace".into(), text("/metadata/namespace").into()));
    }
    pairs.extend(kind.fields.iter().map(|field| (field.stored.into(), field.value(object).into())));
    pairs.sort();
    pairs.dedup_by(|a, b| a.0 == b.0);
    pairs
}

fn indexes(kind: &'static Kind, object: &Value) -> Pairs {
    let values = |index: &'static api::kinds::Index| {
        (index.values)(object).into_iter().map(move |value| (Arc::from(index.name), value.into()))
    };
    let mut pairs: Pairs = kind.indexes.iter().flat_map(values).collect();
    pairs.sort();
    pairs.dedup();
    pairs
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn check(object: Value, expect: &str) {
        assert_eq!(encode(&object).render(Revision(7)), expect);
    }

    #[test]
    fn splits_body_at_resource_version() {
        check(
            json!({"metadata": {"name": "a", "uid": "u"}}),
            r#"{"metadata":{"name":"a","resourceVersion":"7","uid":"u"}}"#,
        );
        check(
            json!({"metadata": {"name": "a", "resourceVersion": "3"}}),
            r#"{"metadata":{"name":"a","resourceVersion":"7"}}"#,
        );
        check(json!({"metadata": {}}), r#"{"metadata":{"resourceVersion":"7"}}"#);
        check(
            json!({"data": {"resourceVersion": ""}, "metadata": {"labels": {"resourceVersion": "x"}}}),
            r#"{"data":{"resourceVersion":""},"metadata":{"labels":{"resourceVersion":"x"},"resourceVersion":"7"}}"#,
        );
    }
}
