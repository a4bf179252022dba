//! Encodes OpenAPI documents as gnostic protobuf messages.
//!
//! kubectl up to 1.28 requests only the protobuf form of v2; `apply`, `explain` and validation fail without it. The
//! message tables list only the fields that our documents use, and all others are omitted.

use api_json::{Map, Value};

mod v2;
mod v3;

/// A protobuf message for a JSON object.
struct Message {
    /// JSON name, field number, form.
    fields: &'static [(&'static str, u32, Form)],
    /// The field number for `x-` extensions, encoded as name-value pairs.
    extensions: Option<u32>,
    /// Whether the message is wrapped in a `oneof` of itself or a reference.
    or_reference: bool,
}

impl Message {
    const NONE: Self = Self { fields: &[], extensions: None, or_reference: false };
}

/// How a JSON value becomes a field.
enum Form {
    Text,
    Texts,
    Bool,
    /// Any JSON, as YAML text in a message of its own.
    Any,
    /// A message, nested in single-field wrapper messages with these field numbers.
    Message(&'static [u32], &'static Message),
    /// A string in a single-field wrapper message.
    TextWithin(u32),
    /// A map: name-value pairs in this field of a separate message, with each value wrapped as for `Message`.
    Named(u32, &'static [u32], &'static Message),
    /// A list of parameters, whose message type depends on their `in` value.
    Parameters,
    /// A list of messages, each wrapped as for `Message`.
    List(&'static [u32], &'static Message),
    /// A number, bool or string in a `oneof`. Other values are omitted.
    Scalar,
}

use Form::{Any, Bool, List, Named, Parameters, Scalar, Text, TextWithin, Texts};

/// Encodes a document made by [`super::v2`].
pub(super) fn v2(document: &Value) -> Vec<u8> {
    object(&v2::DOCUMENT, document)
}

/// Encodes a document made by [`super::v3`].
pub(super) fn v3(document: &Value) -> Vec<u8> {
    object(&v3::DOCUMENT, document)
}

/// Encodes a JSON object as the protobuf message that `table` describes.
fn message(table: &Message, object: &Map) -> Vec<u8> {
    let mut out = Vec::new();
    for (name, number, form) in table.fields {
        if let Some(value) = object.get(name) {
            field(&mut out, *number, form, value);
        }
    }

    if let Some(number) = table.extensions {
        for (name, value) in object.iter().filter(|(name, _)| name.starts_with("x-")) {
            bytes(&mut out, number, &pair(name, &any(value)));
        }
    }

    out
}

/// Appends a JSON value as the protobuf field `number`, in the given form.
fn field(out: &mut Vec<u8>, number: u32, form: &Form, value: &Value) {
    match form {
        Text => bytes(out, number, text(value)),
        Texts => value.as_array().into_iter().flatten().for_each(|item| bytes(out, number, text(item))),
        Bool => {
            varint(out, u64::from(number) << 3);
            out.push(u8::from(value.as_bool() == Some(true)));
        }
        Any => bytes(out, number, &any(value)),
        Form::Message(within, table) => bytes(out, number, &wrapped(within, object(table, value))),
        TextWithin(inner) => bytes(out, number, &wrapped(&[*inner], text(value).to_vec())),
        Named(inner, within, table) => {
            let mut pairs = Vec::new();
            for (name, value) in value.as_object().into_iter().flatten() {
                bytes(&mut pairs, *inner, &pair(name, &wrapped(within, object(table, value))));
            }
            bytes(out, number, &pairs);
        }
        List(within, table) => {
            let all = value.as_array().into_iter().flatten();
            all.for_each(|item| bytes(out, number, &wrapped(within, object(table, item))));
        }
        Scalar => _ = scalar(value).map(|value| bytes(out, number, &value)),
        Parameters => {
            for item in value.as_array().into_iter().flatten() {
                let known = v2::PARAMETERS.iter().find(|(location, ..)| item["in"] == *location);
                if let Some((_, within, table)) = known {
                    bytes(out, number, &wrapped(within, object(table, item)));
                }
            }
        }
    }
}

/// Encodes a value as a message. If it may be a reference instead, the result is a `oneof`: the message is field 1, and
/// a reference is field 2, with its target in field 1.
fn object(table: &Message, value: &Value) -> Vec<u8> {
    let message = || value.as_object().map(|object| message(table, object)).unwrap_or_default();
    match value.get("$ref").filter(|_| table.or_reference) {
        Some(reference) => wrapped(&[2, 1], text(reference).to_vec()),
        None if table.or_reference => wrapped(&[1], message()),
        None => message(),
    }
}

/// Encodes a `oneof` of a number, a bool and a string.
fn scalar(value: &Value) -> Option<Vec<u8>> {
    match value {
        Value::Number(number) => {
            // A tag is `field << 3 | wire type`. The number is field 1, of type 1 (64 bits).
            let mut out = vec![1 << 3 | 1];
            out.extend(number.as_f64()?.to_le_bytes());
            Some(out)
        }
        Value::Bool(value) => Some(vec![2 << 3, u8::from(*value)]),
        Value::String(value) => Some(wrapped(&[3], value.as_bytes().to_vec())),
        _ => None,
    }
}

/// Nests a message in wrapper messages. The last field number is the innermost.
fn wrapped(within: &[u32], inner: Vec<u8>) -> Vec<u8> {
    within.iter().rev().fold(inner, |inner, number| {
        let mut outer = Vec::with_capacity(inner.len() + 8);
        bytes(&mut outer, *number, &inner);
        outer
    })
}

/// Encodes a named value: `name` = 1, `value` = 2.
fn pair(name: &str, value: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(name.len() + value.len() + 8);
    bytes(&mut out, 1, name.as_bytes());
    bytes(&mut out, 2, value);
    out
}

/// Encodes gnostic's `Any`, which holds YAML. JSON is valid YAML.
fn any(value: &Value) -> Vec<u8> {
    let mut out = Vec::new();
    bytes(&mut out, 2, value.to_string().as_bytes());
    out
}

fn text(value: &Value) -> &[u8] {
    value.as_str().unwrap_or_default().as_bytes()
}

fn bytes(out: &mut Vec<u8>, number: u32, content: &[u8]) {
    varint(out, u64::from(number) << 3 | 2);
    varint(out, content.len() as u64);
    out.extend_from_slice(content);
}

fn varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    fn check(document: Value, expect: &[&[u8]]) {
        assert_eq!(v2(&document), expect.concat(), "{document}");
    }

    #[test]
    fn documents_become_gnostic_messages() {
        check(json!({ "swagger": "2.0", "unknown": 1 }), &[b"\x0a\x032.0"]);

        let a = |schema: Value| json!({ "definitions": { "A": schema } });
        check(a(json!({ "type": "string" })), &[b"\x4a\x12\x0a\x10\x0a\x01A\x12\x0b\xb2\x01\x08\x0a\x06string"]);
        check(
            a(json!({ "x-b": true })),
            &[b"\x4a\x17\x0a\x15\x0a\x01A\x12\x10\xfa\x01\x0d\x0a\x03x-b\x12\x06\x12\x04true"],
        );

        let parameters = json!([{ "in": "query", "name": "q", "uniqueItems": true }]);
        check(
            json!({ "paths": { "/a": { "parameters": parameters } } }),
            &[b"\x42\x1d\x12\x1b\x0a\x02/a\x12\x15\x4a\x13\x0a\x11\x12\x0f\x1a\x0d\x12\x05query\x22\x01q\xa0\x01\x01"],
        );
    }

    #[test]
    fn v3_schemas_are_wrapped_with_references() {
        let check = |schema: Value, expect: &[u8]| {
            let document = json!({ "components": { "schemas": { "A": schema } } });
            let named = [b"\x0a\x01A\x12", &[expect.len() as u8][..], expect].concat();
            let whole = wrapped(&[5, 1, 1], named);
            assert_eq!(v3(&document), whole, "{document}");
        };

        check(json!({ "$ref": "#/b" }), b"\x12\x05\x0a\x03#/b");
        check(json!({ "type": "string" }), b"\x0a\x09\xca\x01\x06string");
        check(json!({ "items": { "$ref": "b" } }), b"\x0a\x0a\xf2\x01\x07\x0a\x05\x12\x03\x0a\x01b");
        check(json!({ "default": "a" }), b"\x0a\x06\x8a\x02\x03\x1a\x01a");
        check(json!({ "default": {} }), b"\x0a\x00");
    }
}
