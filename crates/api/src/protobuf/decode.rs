//! Decodes protobuf request bodies into JSON values.

use api_json::{Map, Value, json};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;

use super::wire::{self, Reader};
use super::{MAGIC, SCHEMA};
use crate::meta;
use crate::type_info::{self, Field, Shape, Type};

/// Maximum nesting depth of messages. Built-in types reach 20, and only CRD schemas are recursive. JSON bodies have a
/// similar limit.
const DEPTH: usize = 100;

/// `DeleteOptions` exists in every group, so it is identified by its kind alone.
const DELETE_OPTIONS: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.DeleteOptions";

/// An error from decoding a body. All are client errors.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum DecodeError {
    /// The body lacks the protobuf prefix.
    #[error("provided data does not appear to be a protobuf message, expected prefix {:?}", MAGIC)]
    NotProtobuf,
    /// The body is truncated, or a field has the wrong wire type.
    #[error("the body is not a well-formed protobuf message")]
    Malformed,
    /// The nesting depth limit is exceeded.
    #[error("the body nests deeper than {DEPTH} messages")]
    TooDeep,
    /// The kind has no known protobuf schema.
    #[error("no kind \"{kind}\" is registered for version \"{api_version}\" in protobuf")]
    UnknownKind {
        /// The body's `apiVersion`.
        api_version: String,
        /// The body's `kind`.
        kind: String,
    },
}

/// Decodes a request body into the equivalent JSON value.
///
/// # Errors
/// Fails if the body is not a single encoded object of a built-in kind.
pub fn decode(body: &[u8]) -> Result<Value, DecodeError> {
    let envelope = body.strip_prefix(MAGIC).ok_or(DecodeError::NotProtobuf)?;

    let mut api_version = String::new();
    let mut kind = String::new();
    let mut raw = &[][..];
    for field in Reader::new(envelope) {
        match field? {
            // The envelope has `typeMeta` = 1 and `raw` = 2.
            (1, value) => (api_version, kind) = type_meta(value.bytes()?)?,
            (2, value) => raw = value.bytes()?,
            _ => {}
        }
    }

    let (group, version) = api_version.rsplit_once('/').unwrap_or(("", &api_version));
    let ty = match kind.as_str() {
        "DeleteOptions" => type_info::ty(DELETE_OPTIONS),
        kind => type_info::of_kind(group, version, kind),
    };
    let Some(ty) = ty else { return Err(DecodeError::UnknownKind { api_version, kind }) };

    let mut object = read(ty, raw, DEPTH)?;
    if (&*api_version, &*kind) == ("v1", "Secret") {
        keep_bytes(raw, &mut object)?;
    }

    object.insert("apiVersion", api_version.into());
    object.insert("kind", kind.into());
    Ok(object.into())
}

/// Moves non-UTF-8 values of a Secret's `stringData` directly to `data`, because a JSON string cannot hold them.
fn keep_bytes(secret: &[u8], object: &mut Map) -> Result<(), DecodeError> {
    const STRING_DATA: u32 = 4;
    for field in Reader::new(secret) {
        let (STRING_DATA, entry) = field? else { continue };
        // Field 2 of a map entry is its value.
        let bytes = part(&entry, 2)?.map_or(Ok(&[][..]), |value| value.bytes())?;
        if str::from_utf8(bytes).is_err() {
            let (key, value) = map_entry(Shape::Bytes, false, entry.bytes()?, DEPTH)?;
            object.get_mut("stringData").and_then(Value::as_object_mut).and_then(|plain| plain.remove(&key));
            object.entry("data").or_insert_with(|| json!({}))[key] = value;
        }
    }
    Ok(())
}

/// Decodes the envelope's type: `apiVersion` = 1, `kind` = 2.
fn type_meta(bytes: &[u8]) -> Result<(String, String), DecodeError> {
    let mut api_version = String::new();
    let mut kind = String::new();
    for field in Reader::new(bytes) {
        match field? {
            (1, value) => api_version = value.text()?,
            (2, value) => kind = value.text()?,
            _ => {}
        }
    }

    Ok((api_version, kind))
}

fn read(ty: &'static Type, bytes: &[u8], depth: usize) -> Result<Map, DecodeError> {
    let mut object = Map::new();
    fill(ty, &[], bytes, depth, &mut object)?;
    Ok(object)
}

/// Decodes the fields of one message into `object`. `via` is the path of enclosing embedded messages, which JSON
/// inlines.
fn fill(ty: &'static Type, via: &[u32], bytes: &[u8], depth: usize, object: &mut Map) -> Result<(), DecodeError> {
    let depth = depth.checked_sub(1).ok_or(DecodeError::TooDeep)?;
    for part in Reader::new(bytes) {
        let (number, value) = part?;
        if let Some(field) = ty.fields.iter().find(|field| field.number == Some(number) && *field.via == *via) {
            decode_field(field, &value, depth, object)?;
            continue;
        }

        // An embedded message, or else an unknown field, which is skipped.
        let inner = [via, &[number]].concat();
        if ty.fields.iter().any(|field| field.via.starts_with(&inner)) {
            fill(ty, &inner, value.bytes()?, depth, object)?;
        }
    }

    Ok(())
}

/// Decodes one occurrence of a field into `object`. A repeated field adds to its list or map, and a value that Go would
/// omit is left out.
fn decode_field(field: &Field, value: &wire::Value<'_>, depth: usize, object: &mut Map) -> Result<(), DecodeError> {
    match field.shape {
        Shape::List(element) if field.wrapped => {
            object.insert(field.name, list_message(*element, value.bytes()?, depth)?);
        }
        Shape::List(element) => {
            let added = elements(*element, value, depth)?;
            if let Some(list) = object.entry(field.name).or_insert_with(|| json!([])).as_array_mut() {
                list.extend(added);
            }
        }
        Shape::Map(element) => {
            let (key, value) = map_entry(*element, field.wrapped, value.bytes()?, depth)?;
            object.entry(field.name).or_insert_with(|| json!({}))[key] = value;
        }
        shape => {
            let value = single(shape, value, depth)?;
            if !field.omits(&value) {
                object.insert(field.name, value);
            }
        }
    }

    Ok(())
}

/// Converts a number as Go prints it in JSON, where a whole one has no fraction.
fn double(number: f64) -> Value {
    number.to_string().parse::<i64>().map_or_else(|_| number.into(), Value::from)
}

/// Decodes one occurrence of a repeated field: a single element or several packed numbers.
fn elements(element: Shape, value: &wire::Value<'_>, depth: usize) -> Result<Vec<Value>, DecodeError> {
    match (element, value) {
        (Shape::Int32 | Shape::Int64 | Shape::Bool, wire::Value::Bytes(packed)) => wire::packed(packed)?
            .into_iter()
            .map(|number| single(element, &wire::Value::Number(number), depth))
            .collect(),
        _ => Ok(vec![single(element, value, depth)?]),
    }
}

/// Decodes a list that is wrapped in its own message.
fn list_message(element: Shape, bytes: &[u8], depth: usize) -> Result<Value, DecodeError> {
    let mut list = Vec::new();
    for part in Reader::new(bytes) {
        if let (1, value) = part? {
            list.extend(elements(element, &value, depth)?);
        }
    }
    Ok(list.into())
}

/// Decodes one entry of a map: `key` = 1, `value` = 2.
fn map_entry(element: Shape, wrapped: bool, bytes: &[u8], depth: usize) -> Result<(String, Value), DecodeError> {
    // An omitted key or value is empty.
    let mut key = String::new();
    let mut content = wire::Value::Bytes(&[]);
    for part in Reader::new(bytes) {
        match part? {
            (1, value) => key = value.text()?,
            (2, value) => content = value,
            _ => {}
        }
    }

    let value = match element {
        Shape::List(inner) if wrapped => list_message(*inner, content.bytes()?, depth)?,
        element => single(element, &content, depth)?,
    };
    Ok((key, value))
}

/// Decodes a value that is neither a list nor a map.
fn single(shape: Shape, value: &wire::Value<'_>, depth: usize) -> Result<Value, DecodeError> {
    Ok(match shape {
        Shape::String => value.text()?.into(),
        Shape::Int32 => (value.number()? as i32).into(),
        Shape::Int64 => (value.number()? as i64).into(),
        Shape::Bool => (value.number()? != 0).into(),
        Shape::Double => double(f64::from_bits(value.number()?)),
        Shape::Bytes => STANDARD.encode(value.bytes()?).into(),
        Shape::Time => time(value.bytes()?, false)?,
        Shape::MicroTime => time(value.bytes()?, true)?,
        Shape::Quantity => part(value, 1)?.map_or(Ok(Value::Null), |text| text.text().map(Value::from))?,
        Shape::IntOrString => int_or_string(value)?,
        Shape::RawExtension | Shape::FieldsV1 | Shape::Json | Shape::Any => raw_json(value)?,
        Shape::Ref(id) => read(id.get(), value.bytes()?, depth)?.into(),
        Shape::SchemaOrArray | Shape::SchemaOrBool | Shape::SchemaOrStrings => schema_or(shape, value, depth)?,
        Shape::List(_) | Shape::Map(_) => return Err(DecodeError::Malformed),
    })
}

/// Returns the last occurrence of a field in a message.
fn part<'a>(value: &wire::Value<'a>, field_number: u32) -> Result<Option<wire::Value<'a>>, DecodeError> {
    let mut found = None;
    for field in Reader::new(value.bytes()?) {
        let (number, value) = field?;
        if number == field_number {
            found = Some(value);
        }
    }

    Ok(found)
}

/// Decodes a timestamp: `seconds` = 1, `nanos` = 2. The zero time becomes null.
fn time(bytes: &[u8], micros: bool) -> Result<Value, DecodeError> {
    let value = wire::Value::Bytes(bytes);
    let number = |field| part(&value, field)?.map_or(Ok(0), |value| value.number());
    let seconds = number(1)? as i64;
    let nanos = number(2)? as i32;
    if (seconds, nanos) == (0, 0) {
        return Ok(Value::Null);
    }

    let time = Timestamp::new(seconds, if micros { nanos } else { 0 }).map_err(|_| DecodeError::Malformed)?;
    Ok(if micros { meta::micro_time(time).into() } else { meta::time(time).into() })
}

/// Decodes an IntOrString: `type` = 1 (0 for integer, 1 for string), `intVal` = 2, `strVal` = 3.
fn int_or_string(value: &wire::Value<'_>) -> Result<Value, DecodeError> {
    let kind = part(value, 1)?.map_or(Ok(0), |value| value.number())?;
    Ok(match kind {
        0 => (part(value, 2)?.map_or(Ok(0), |value| value.number())? as i32).into(),
        _ => part(value, 3)?.map_or(Ok(String::new()), |value| value.text())?.into(),
    })
}

/// Decodes a message whose field 1, `raw`, is JSON text.
fn raw_json(value: &wire::Value<'_>) -> Result<Value, DecodeError> {
    let Some(raw) = part(value, 1)? else { return Ok(Value::Null) };
    serde_json::from_slice(raw.bytes()?).map_err(|_| DecodeError::Malformed)
}

/// Decodes a schema-or-list union (`schema` = 1, list = 2) or a schema-or-bool union (`allows` = 1, `schema` = 2).
fn schema_or(shape: Shape, value: &wire::Value<'_>, depth: usize) -> Result<Value, DecodeError> {
    let schema_number = if shape == Shape::SchemaOrBool { 2 } else { 1 };
    let ty = type_info::ty(SCHEMA);
    if let Some((schema, ty)) = part(value, schema_number)?.zip(ty) {
        return Ok(read(ty, schema.bytes()?, depth)?.into());
    }

    if shape == Shape::SchemaOrBool {
        return Ok((part(value, 1)?.map_or(Ok(0), |value| value.number())? != 0).into());
    }

    let mut list: Vec<Value> = Vec::new();
    for field in Reader::new(value.bytes()?) {
        match (field?, ty) {
            ((2, item), _) if shape == Shape::SchemaOrStrings => list.push(item.text()?.into()),
            ((2, item), Some(ty)) => list.push(read(ty, item.bytes()?, depth)?.into()),
            _ => {}
        }
    }

    Ok(list.into())
}
