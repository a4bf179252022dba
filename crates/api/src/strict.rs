//! Decodes JSON into an object of a built-in type, as a Go API server would.
//!
//! Decoding rejects wrong types, and drops and reports unknown and duplicate fields. It also omits what a Go round trip
//! omits (see [`Field::omits`]), so a Go client that writes an object back changes nothing.
//!
//! Defaults are in [`crate::default`]. See
//! <https://kubernetes.io/docs/reference/using-api/api-concepts/#field-validation>.

use api_json::{Map, Value};

use crate::memo::{Pass, changed_items};
use crate::quantity::Quantity;
use crate::schema::{Kind, Node};
use crate::status::Status;
use crate::type_info::{Field, Shape, Type};
use crate::{gotext, meta};

mod read;

pub(crate) use read::unknown;
pub use read::{in_order, parse};

/// Maximum number of field warnings for one object, as upstream.
pub const FIELD_WARNINGS_MAX: usize = 100;

/// Go's zero time, which means that the time is not set.
const ZERO_TIME: &str = "0001-01-01T00:00:00Z";

/// How to handle unknown and duplicate fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// Reject the object.
    Strict,
    /// Drop the fields and warn. This is the default.
    #[default]
    Warn,
    /// Drop the fields silently.
    Ignore,
}

impl Mode {
    /// Parses the value of `?fieldValidation=`. Returns `None` if it is unknown.
    #[must_use]
    pub fn of(text: &str) -> Option<Self> {
        match text {
            "" | "Warn" => Some(Self::Warn),
            "Strict" => Some(Self::Strict),
            "Ignore" => Some(Self::Ignore),
            _ => None,
        }
    }
}

/// An error from decoding an object. Messages match upstream where clients could depend on them.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The input is not valid JSON.
    #[error("{0}")]
    Syntax(String),
    /// A value has the wrong type.
    #[error("{0}")]
    Type(String),
    /// Unknown or duplicate fields, in strict mode.
    #[error("strict decoding error: {}", .0.join(", "))]
    Strict(Vec<String>),
}

impl DecodeError {
    /// Builds the 400 status for a body that should have been this `kind` and `version`.
    #[must_use]
    pub fn status(&self, version: &str, kind: &str) -> Status {
        Status::bad_request(format!("{kind} in version {version:?} cannot be handled as a {kind}: {self}"))
    }
}

/// Decodes an object of type `ty`, or any JSON object for `None`. Returns it with the warnings for the client.
///
/// # Errors
/// Fails on invalid JSON, excessive nesting or a wrong type, and in strict mode on unknown or duplicate fields.
pub fn decode(bytes: &[u8], ty: Option<&'static Type>, mode: Mode) -> Result<(Value, Vec<String>), DecodeError> {
    let (mut value, duplicate) = parse(bytes)?;
    let unknown = conform(&mut value, ty)?;
    let warnings = in_order(bytes, duplicate, unknown);
    match mode {
        Mode::Strict if !warnings.is_empty() => Err(DecodeError::Strict(warnings)),
        Mode::Strict | Mode::Ignore => Ok((value, Vec::new())),
        Mode::Warn => Ok((value, warnings)),
    }
}

/// Normalizes a value as a Go round trip would. Returns an `unknown field "x"` warning for each dropped field.
///
/// # Errors
/// Fails if a value has the wrong type.
pub fn conform(value: &mut Value, ty: Option<&'static Type>) -> Result<Vec<String>, DecodeError> {
    conform_root(value, ty, false)
}

/// Like [`conform`], for a server-side apply configuration. Zeros, empty values and the null of a field that is
/// owned as a whole are kept, because applying one clears the field and takes ownership of it.
///
/// # Errors
/// Fails if a value has the wrong type.
pub fn conform_config(value: &mut Value, ty: Option<&'static Type>) -> Result<Vec<String>, DecodeError> {
    conform_root(value, ty, true)
}

fn conform_root(value: &mut Value, ty: Option<&'static Type>, keeps_zeros: bool) -> Result<Vec<String>, DecodeError> {
    let mut walk = Walk { base: &[], warnings: Vec::new(), keeps_zeros };
    match (ty, &mut *value) {
        (Some(ty), Value::Object(map)) => walk.root(map, ty)?,
        (None, Value::Object(_)) => {}
        (ty, other) => {
            let target = ty.map_or_else(|| "map[string]interface {}".to_owned(), go_name);
            let message = format!("json: cannot unmarshal {} into Go value of type {target}", json_kind(other));
            return Err(DecodeError::Type(message));
        }
    }

    Ok(walk.warnings)
}

/// Like [`conform`], for the part of an object at `path`. A value that is not an object is left unchanged.
///
/// # Errors
/// Fails if a value has the wrong type.
pub(crate) fn conform_within(
    value: &mut Value,
    ty: Option<&'static Type>,
    path: &[String],
) -> Result<Vec<String>, DecodeError> {
    let mut walk = Walk { base: path, warnings: Vec::new(), keeps_zeros: false };
    if let (Some(ty), Value::Object(map)) = (ty, value) {
        walk.root(map, ty)?;
    }
    Ok(walk.warnings)
}

/// The state of the traversal. Its methods return the normalized value, or `None` if nothing changes.
struct Walk<'a> {
    /// The path at which the traversal starts.
    base: &'a [String],
    warnings: Vec<String>,
    keeps_zeros: bool,
}

/// A position in the traversal.
#[derive(Clone, Copy)]
struct Place<'a> {
    parent: Option<&'a Place<'a>>,
    step: Step<'a>,
    /// The enclosing struct.
    owner: &'static Type,
}

#[derive(Clone, Copy)]
enum Step<'a> {
    Name(&'a str),
    Index(usize),
}

impl<'a> Place<'a> {
    const fn child(&'a self, step: Step<'a>) -> Self {
        Self { parent: Some(self), step, owner: self.owner }
    }
}

impl Walk<'_> {
    fn root(&mut self, map: &mut Map, ty: &'static Type) -> Result<(), DecodeError> {
        if let Some(changed) = self.object(map, ty, None)? {
            *map = changed;
        }
        Ok(())
    }

    /// Conforms an object to its type: drops unknown and omitted fields, and normalizes the others. Returns `None` if
    /// nothing changes.
    fn object(&mut self, map: &Map, ty: &'static Type, parent: Option<&Place<'_>>) -> Result<Option<Map>, DecodeError> {
        if Pass::Conformed.is_done(map, ty) {
            return Ok(None);
        }

        let mut result = map.clone();
        for (name, value) in map {
            let place = Place { parent, step: Step::Name(name), owner: ty };
            let Some(field) = ty.field(name) else {
                result.remove(name);
                self.warn_unknown(&place);
                continue;
            };

            let changed = if value.is_null() { None } else { self.value(value, field.shape, &place)? };
            if self.is_omitted(ty, field, changed.as_ref().unwrap_or(value)) {
                result.remove(name);
            } else if let Some(changed) = changed {
                result.insert(name, changed);
            }
        }

        // A configuration keeps its zeros, so a later `conform` may still change it.
        if !self.keeps_zeros {
            Pass::Conformed.record(&result, ty);
        }

        Ok((!result.is_same(map)).then_some(result))
    }

    /// Returns whether a field with this value is dropped. With `keeps_zeros`, most empty values stay, because they ask
    /// to clear the field.
    fn is_omitted(&self, ty: &'static Type, field: &Field, value: &Value) -> bool {
        // An empty name, UID or resource version is not a request to clear it.
        let can_clear =
            || self.keeps_zeros && (value.is_object() || value.is_array() || short_name(ty) != "ObjectMeta");
        match value {
            Value::Null => !(can_clear() && matches!(Node::root(ty).child(field.name).kind, Kind::Leaf(_))),
            Value::String(text) if field.shape == Shape::Time => text == ZERO_TIME,
            _ if can_clear() => false,
            other => field.omits(other),
        }
    }

    /// Checks a value against its shape and returns its normalized form, or `None` if it has that already.
    fn value(&mut self, value: &Value, shape: Shape, place: &Place<'_>) -> Result<Option<Value>, DecodeError> {
        let text = match (shape, value) {
            (Shape::Ref(id), Value::Object(map)) => {
                return Ok(self.object(map, id.get(), Some(place))?.map(Value::Object));
            }
            (Shape::Map(element), Value::Object(map)) => return self.map(map, *element, place),
            (Shape::List(element), Value::Array(items)) => {
                return changed_items(items, |at, item| self.element(item, *element, &place.child(Step::Index(at))));
            }
            (Shape::Time | Shape::MicroTime, Value::String(text)) => time(text, shape)?,
            (Shape::Quantity, Value::String(_) | Value::Number(_)) => {
                Quantity::from_json(value).map_err(|error| DecodeError::Type(error.to_string()))?.to_string()
            }
            (Shape::Bytes, Value::String(text)) => return Ok(normalize_base64(text)?.map(Value::String)),
            _ if fits(shape, value) => return Ok(None),
            _ => return Err(self.mismatch(value, shape, place)),
        };

        Ok((*value != text).then(|| text.into()))
    }

    /// Conforms each value of a map. Returns `None` if nothing changes.
    fn map(&mut self, map: &Map, element: Shape, place: &Place<'_>) -> Result<Option<Value>, DecodeError> {
        let mut result = map.clone();
        for (key, value) in map {
            if let Some(changed) = self.element(value, element, &place.child(Step::Name(key)))? {
                result.insert(key, changed);
            }
        }
        Ok((!result.is_same(map)).then_some(Value::Object(result)))
    }

    /// A null in a list or map is the zero value. Apply must see the null, because it has no merge key.
    fn element(&mut self, value: &Value, shape: Shape, place: &Place<'_>) -> Result<Option<Value>, DecodeError> {
        match value {
            Value::Null if self.keeps_zeros && matches!(shape, Shape::Ref(_)) => Ok(None),
            Value::Null => Ok(Some(zero(shape)).filter(|zero| !zero.is_null())),
            _ => self.value(value, shape, place),
        }
    }

    /// Returns the steps to a place, with list indexes as `[0]`.
    fn path(&self, place: &Place<'_>) -> Vec<String> {
        let steps = std::iter::successors(Some(place), |place| place.parent).map(|place| match place.step {
            Step::Name(name) => name.to_owned(),
            Step::Index(index) => format!("[{index}]"),
        });
        let base = self.base.iter().rev().map(|step| crate::bounds::abbreviate(step).into_owned());
        let mut path: Vec<String> = steps.chain(base).collect();
        path.reverse();
        path
    }

    fn warn_unknown(&mut self, place: &Place<'_>) {
        if self.warnings.len() < FIELD_WARNINGS_MAX {
            self.warnings.push(read::unknown(&self.path(place)));
        }
    }

    fn mismatch(&self, value: &Value, shape: Shape, place: &Place<'_>) -> DecodeError {
        let mut fields = self.path(place);
        fields.retain(|step| !step.starts_with('['));

        let found = match value {
            Value::Number(number) if matches!(shape, Shape::Int32 | Shape::Int64) => format!("number {number}"),
            other => json_kind(other).to_owned(),
        };

        let owner = short_name(place.owner);
        let fields = fields.join(".");
        let target = go_type(shape);
        DecodeError::Type(format!(
            "json: cannot unmarshal {found} into Go struct field {owner}.{fields} of type {target}"
        ))
    }
}

/// Returns whether a value has the JSON type of a shape. Always false for the shapes that `Walk::value` converts
/// itself.
fn fits(shape: Shape, value: &Value) -> bool {
    let int32 = |value: &Value| value.as_i64().is_some_and(|number| i32::try_from(number).is_ok());
    match shape {
        Shape::String => value.is_string(),
        Shape::Bool => value.is_boolean(),
        Shape::Int32 => int32(value),
        Shape::Int64 => value.as_i64().is_some(),
        Shape::Double => value.is_number(),
        Shape::IntOrString => value.is_string() || int32(value),
        Shape::Any | Shape::RawExtension | Shape::FieldsV1 => value.is_object(),
        Shape::Json => true,
        Shape::SchemaOrArray => value.is_object() || value.is_array(),
        Shape::SchemaOrBool => value.is_object() || value.is_boolean(),
        Shape::SchemaOrStrings => value.is_object() || value.is_array(),
        Shape::Bytes | Shape::Time | Shape::MicroTime | Shape::Quantity => false,
        Shape::Ref(_) | Shape::List(_) | Shape::Map(_) => false,
    }
}

fn zero(shape: Shape) -> Value {
    match shape {
        Shape::String => "".into(),
        Shape::Bool => false.into(),
        Shape::Int32 | Shape::Int64 | Shape::Double | Shape::IntOrString => 0.into(),
        Shape::Quantity => "0".into(),
        Shape::Ref(_) => Value::Object(Map::new()),
        _ => Value::Null,
    }
}

/// Normalizes a timestamp to UTC, at the precision of its type. A `MicroTime` must have exactly six decimals.
fn time(text: &str, shape: Shape) -> Result<String, DecodeError> {
    const LAYOUT: &str = "2006-01-02T15:04:05Z07:00";
    const MICRO_LAYOUT: &str = "2006-01-02T15:04:05.000000Z07:00";
    let is_micro = shape == Shape::MicroTime;
    let error = |rest: &str, expected: &str| {
        let layout = if is_micro { MICRO_LAYOUT } else { LAYOUT };
        let [text, rest] = [text, rest].map(gotext::quote);
        DecodeError::Type(format!("parsing time {text} as \"{layout}\": cannot parse {rest} as \"{expected}\""))
    };

    let at = meta::parse_time(text).ok_or_else(|| error(text, "2006"))?;
    if !is_micro {
        return Ok(meta::time(at));
    }

    let after_seconds = text.get("2006-01-02T15:04:05".len()..).unwrap_or_default();
    let fraction = after_seconds.strip_prefix(['.', ',']).unwrap_or_default();
    match fraction.bytes().take_while(u8::is_ascii_digit).count() {
        6 => Ok(meta::micro_time(at)),
        _ => Err(error(after_seconds, ".000000")),
    }
}

/// Like Go, accepts line breaks and non-zero trailing bits, and removes them. Returns `None` if there are none.
fn normalize_base64(text: &str) -> Result<Option<String>, DecodeError> {
    use base64::engine::general_purpose::{GeneralPurpose, PAD, STANDARD};
    use base64::{DecodeError as Base64Error, Engine as _};
    const LENIENT: GeneralPurpose =
        GeneralPurpose::new(&base64::alphabet::STANDARD, PAD.with_decode_allow_trailing_bits(true));
    if STANDARD.decode(text).is_ok() {
        return Ok(None);
    }

    let at = match LENIENT.decode(text.replace(['\r', '\n'], "")) {
        Ok(bytes) => return Ok(Some(STANDARD.encode(bytes))),
        Err(Base64Error::InvalidByte(at, _) | Base64Error::InvalidLastSymbol { offset: at, .. }) => at,
        Err(Base64Error::InvalidLength(_) | Base64Error::InvalidPadding) => text.len() / 4 * 4,
    };
    Err(DecodeError::Type(format!("illegal base64 data at input byte {at}")))
}

const fn json_kind(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

fn short_name(ty: &Type) -> &'static str {
    ty.name.rsplit('.').next().unwrap_or(ty.name)
}

/// Returns a type's Go name, such as `v1.Pod`.
fn go_name(ty: &'static Type) -> String {
    let mut parts = ty.name.rsplit('.');
    let name = parts.next().unwrap_or_default();
    let package = parts.next().unwrap_or_default();
    format!("{package}.{name}")
}

fn go_type(shape: Shape) -> String {
    match shape {
        Shape::String => "string".to_owned(),
        Shape::Int32 | Shape::IntOrString => "int32".to_owned(),
        Shape::Int64 => "int64".to_owned(),
        Shape::Bool => "bool".to_owned(),
        Shape::Double => "float64".to_owned(),
        Shape::Bytes => "[]uint8".to_owned(),
        Shape::Time | Shape::MicroTime => "string".to_owned(),
        Shape::Quantity => "resource.Quantity".to_owned(),
        Shape::Any | Shape::RawExtension | Shape::FieldsV1 | Shape::Json => "map[string]interface {}".to_owned(),
        Shape::SchemaOrArray | Shape::SchemaOrBool | Shape::SchemaOrStrings => "v1.JSONSchemaProps".to_owned(),
        Shape::Ref(id) => go_name(id.get()),
        Shape::List(element) => format!("[]{}", go_type(*element)),
        Shape::Map(element) => format!("map[string]{}", go_type(*element)),
    }
}

#[cfg(test)]
mod tests;
