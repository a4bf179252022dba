//! Converts between objects and store records: keys, the split body, and the data for selectors and indexes.

use std::cell::Cell;
use std::sync::Arc;

use api::kinds::{Kind, read};
use api_json::{Map, Value};
use bytes::Bytes;
use store::{Body, Key, Op, Pairs, Record, Revision};

mod cache;

pub use cache::{expire_cache, note_deletion};

/// The largest buffer that a thread keeps for encoding, which fits most objects.
const ENCODE_BYTES: usize = 32 << 10;

thread_local! {
    static ENCODE_BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Returns an object's key, in the layout of [`api::key`]. All versions of a kind share it.
///
/// # Panics
/// If the kind is not stored. Callers check [`Kind::storage_prefix`] first.
#[must_use]
pub fn key(kind: &Kind, namespace: &str, name: &str) -> Key {
    let prefix = kind.storage_prefix().expect("only stored kinds have keys");
    let namespace = if kind.namespaced() { namespace } else { "" };
    format!("{prefix}/{namespace}/{name}").into()
}

/// Returns the key prefix of a collection, ending in `/`.
///
/// # Panics
/// See [`key`].
#[must_use]
pub fn prefix(kind: &Kind, namespace: &str) -> Key {
    let prefix = kind.storage_prefix().expect("only stored kinds have keys");
    if kind.namespaced() && !namespace.is_empty() {
        format!("{prefix}/{namespace}/").into()
    } else {
        format!("{prefix}/").into()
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
    let mut out = ENCODE_BUFFER.take();
    let mut split = None;

    out.push(b'{');
    for (name, value) in object.as_object().into_iter().flatten() {
        separate(&mut out);
        write_name(&mut out, name);
        match (name.as_str(), value) {
            ("metadata", Value::Object(metadata)) => split = Some(write_metadata(&mut out, metadata)),
            _ => value.write_json(&mut out),
        }
    }
    out.push(b'}');

    let encoded = Bytes::copy_from_slice(&out);
    if out.capacity() <= ENCODE_BYTES {
        out.clear();
        ENCODE_BUFFER.set(out);
    }

    let split = split.unwrap_or(encoded.len());
    Body { head: encoded.slice(..split), tail: encoded.slice(split..) }
}

/// Writes metadata with an empty `resourceVersion`, and returns the offset for its digits.
fn write_metadata(out: &mut Vec<u8>, metadata: &Map) -> usize {
    const NAME: &str = "resourceVersion";
    let mut split = None;

    out.push(b'{');
    for (name, value) in metadata.iter().filter(|(name, _)| *name != NAME) {
        // Canonical JSON has sorted keys, so the version goes before the first greater name.
        if split.is_none() && name.as_str() > NAME {
            split = Some(write_version(out));
        }
        separate(out);
        write_name(out, name);
        value.write_json(out);
    }

    let split = split.unwrap_or_else(|| write_version(out));
    out.push(b'}');
    split
}

/// Writes an empty `resourceVersion` field, and returns the offset between its quotes.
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
    api_json::write_string(out, name);
    out.push(b':');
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
    cache::get(&record.key, &record.body, revision).unwrap_or_else(|| parse(record, revision))
}

/// Like [`decode`], and caches the object because it will be read again. Scans use [`decode`], so that they do not
/// displace the objects in use.
///
/// # Panics
/// See [`decode`].
#[must_use]
pub fn decode_and_cache(record: &Record) -> Value {
    cached(record).unwrap_or_else(|| {
        let object = parse(record, record.modified);
        cache::put(&record.key, &record.body, &object, Some(record.modified));
        object
    })
}

/// Like [`decode`], but returns `None` if the record would have to be parsed.
#[must_use]
pub fn cached(record: &Record) -> Option<Value> {
    cache::get(&record.key, &record.body, record.modified)
}

fn parse(record: &Record, revision: Revision) -> Value {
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
pub fn put(kind: &Kind, key: Key, object: &Value) -> Op {
    let kind = kind.stored();
    let body = encode(object);
    // An object with a status has a controller, which reads each revision.
    if kind.subresource("status").is_some() || cache::contains(&key) {
        cache::put(&key, &body, object, None);
    }

    Op::Put { key, body, labels: labels(object), fields: fields(kind, object), indexes: indexes(kind, object) }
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
    if kind.namespaced() {
        pairs.push(("metadata.namespace".into(), text("/metadata/namespace").into()));
    }
    pairs.extend(kind.field_values(object).into_iter().map(|(name, value)| (name.into(), value.into())));

    pairs.sort();
    pairs.dedup_by(|a, b| a.0 == b.0);
    pairs
}

/// Returns the object's index entries as sorted pairs of index name and value.
fn indexes(kind: &Kind, object: &Value) -> Pairs {
    let values = |index: &'static api::kinds::Index| {
        (index.values)(object).into_iter().map(move |value| (Arc::from(index.name), value.into()))
    };
    let mut pairs: Pairs = kind.indexes().iter().flat_map(values).collect();
    pairs.sort();
    pairs.dedup();
    pairs
}

#[cfg(test)]
mod tests {
    use api::kinds::pod::POD;
    use api_json::json;

    use super::*;

    fn check(object: Value, expect: &str) {
        assert_eq!(encode(&object).render(Revision(7)), expect);
    }

    fn stored(object: &Value, revision: u64) -> Arc<Record> {
        let key = key(&POD, "ns", api::meta::name(object));
        record(put(&POD, key, object), None, Revision(revision)).unwrap()
    }

    fn shares_spec(a: &Value, b: &Value) -> bool {
        a["spec"].as_object().unwrap().is_same(b["spec"].as_object().unwrap())
    }

    #[test]
    fn written_object_is_read_without_parsing() {
        let pod = json!({"metadata": {"name": "shared", "resourceVersion": "1"}, "spec": {"nodeName": "a"}});
        let record = stored(&pod, 2);
        for revision in [Revision(2), Revision(9), Revision(2)] {
            let decoded = decode_at(&record, revision);
            assert_eq!(decoded, parse(&record, revision));
            assert!(shares_spec(&decoded, &pod));
        }
    }

    /// Rejected writes, dry runs and other stores in the process all leave entries with the same key and revision.
    #[test]
    fn cache_never_returns_another_write() {
        let pod = |node: u8| json!({"metadata": {"name": "raced"}, "spec": {"nodeName": node.to_string()}});
        let records: Vec<Arc<Record>> = (0..9).map(|node| stored(&pod(node), 5)).collect();
        for record in records.iter().chain(records.iter().rev()) {
            assert_eq!(decode(record), parse(record, Revision(5)));
            assert_eq!(decode_and_cache(record), parse(record, Revision(5)));
            assert!(shares_spec(&decode(record), &decode(record)));
        }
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
