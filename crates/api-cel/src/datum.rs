//! The values that callers pass to expressions and get back from them.

use std::sync::Arc;

use api_json::Value as Json;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::authorizer::{AccessCheck, AuthorizeFn, Authorizer};
use crate::library::{Quantity, Semver, Timestamp, parse_schema_duration};
use crate::value::{Identity, List, Lookup, Map, Value};
use crate::{Steps, compare, names};

/// The largest weight that is converted to JSON, where shared parts are copied. The largest stored object weighs less.
const JSON_WEIGHT_MAX: u64 = 8 << 20;

/// A CEL value. Cloning one takes constant time.
#[derive(Clone, Debug)]
pub struct Datum(pub(crate) Value);

/// CEL's `==`.
impl PartialEq for Datum {
    fn eq(&self, other: &Self) -> bool {
        Steps::new(i64::MAX).metered(u64::MAX, |meter| compare::equal(meter, &self.0, &other.0)) == Ok(true)
    }
}

impl Datum {
    /// `null`.
    pub const NULL: Self = Self(Value::Null);

    /// An `int`.
    #[must_use]
    pub fn int(number: i64) -> Self {
        Self(Value::Int(number))
    }

    /// A `double`.
    #[must_use]
    pub fn double(number: f64) -> Self {
        Self(Value::Double(number))
    }

    /// A `bool`.
    #[must_use]
    pub fn bool(is: bool) -> Self {
        Self(Value::Bool(is))
    }

    /// A `string`.
    #[must_use]
    pub fn text(text: &str) -> Self {
        Self(Value::text(text))
    }

    /// A timestamp from RFC 3339, or `None` if the text is invalid.
    #[must_use]
    pub fn time(text: &str) -> Option<Self> {
        Timestamp::parse(&text.to_ascii_uppercase()).map(|time| Self(Value::Timestamp(time)))
    }

    /// A duration such as `1h30m` or `2 days`, or `None` if the text is invalid.
    #[must_use]
    pub fn duration(text: &str) -> Option<Self> {
        parse_schema_duration(text).map(|nanos| Self(Value::Duration(nanos)))
    }

    /// A quantity such as `1Gi`, or `null` if the text is invalid.
    #[must_use]
    pub fn quantity(text: &str) -> Self {
        Quantity::parse(text).map_or(Self::NULL, |quantity| Self(Value::Quantity(quantity.into())))
    }

    /// A semantic version, or `null` if the text is invalid.
    #[must_use]
    pub fn version(text: &str) -> Self {
        Semver::parse(text, false).map_or(Self::NULL, |version| Self(Value::Semver(version.into())))
    }

    /// Bytes from base64, or `None` if the text is invalid.
    #[must_use]
    pub fn bytes(text: &str) -> Option<Self> {
        STANDARD.decode(text).ok().map(|bytes| Self(Value::Bytes(bytes.into())))
    }

    /// A list.
    #[must_use]
    pub fn list(items: impl IntoIterator<Item = Self>) -> Self {
        Self(Value::list(items.into_iter().map(|item| item.0).collect()))
    }

    /// A list whose `x-kubernetes-list-type` is `set`.
    #[must_use]
    pub fn set(items: impl IntoIterator<Item = Self>) -> Self {
        Self::keyed_list(items, Identity::Item)
    }

    /// A list of [objects](Self::object) whose `x-kubernetes-list-type` is `map`. The `keys` are not escaped.
    #[must_use]
    pub fn map_list(items: impl IntoIterator<Item = Self>, keys: &[impl AsRef<str>]) -> Self {
        Self::keyed_list(items, Identity::Fields(keys.iter().map(|key| names::escaped(key.as_ref())).collect()))
    }

    fn keyed_list(items: impl IntoIterator<Item = Self>, identity: Identity) -> Self {
        Self(Value::List(List::new(items.into_iter().map(|item| item.0).collect(), Some(identity.into()))))
    }

    /// A map.
    #[must_use]
    pub fn map(entries: impl IntoIterator<Item = (String, Self)>) -> Self {
        Self::with_lookup(entries, Lookup::Exact)
    }

    /// A map that returns `default` for any key that it does not contain.
    #[must_use]
    pub fn map_with_default(entries: impl IntoIterator<Item = (String, Self)>, default: Self) -> Self {
        Self::with_lookup(entries, Lookup::Default(default.0))
    }

    /// An object whose field names are [escaped](crate::names::escaped). A reserved word also selects its field unescaped.
    #[must_use]
    pub fn object(fields: impl IntoIterator<Item = (String, Self)>) -> Self {
        Self::with_lookup(fields, Lookup::Escaped)
    }

    fn with_lookup(entries: impl IntoIterator<Item = (String, Self)>, lookup: Lookup) -> Self {
        let entries = entries.into_iter().map(|(key, value)| (Value::text(&key), value.0));
        Self(Value::Map(Map::new(entries.collect(), lookup)))
    }

    /// A map value that raises this error when an expression reads it.
    #[must_use]
    pub fn error(message: &str) -> Self {
        Self(Value::Error(message.into()))
    }

    /// JSON without a schema.
    #[must_use]
    pub fn json(value: &Json) -> Self {
        match value {
            Json::Null => Self::NULL,
            Json::Bool(is) => Self::bool(*is),
            Json::Number(number) => {
                number.as_i64().map_or_else(|| Self::double(number.as_f64().unwrap_or_default()), Self::int)
            }
            Json::String(text) => Self::text(text),
            Json::Array(items) => Self::list(items.iter().map(Self::json)),
            Json::Object(fields) => {
                let entries = fields.iter().map(|(name, value)| (Value::text(name), Self::json(value).0));
                Self(Value::Map(Map::new(entries.collect(), Lookup::Exact)))
            }
        }
    }

    /// The `authorizer` variable. `request` names the resource of `authorizer.requestResource`.
    #[must_use]
    pub fn authorizer(authorize: Arc<AuthorizeFn>, request: AccessCheck) -> Self {
        let new = |access, request_resource| {
            Value::Authorizer(Arc::new(Authorizer { access, authorize: authorize.clone(), request_resource }))
        };
        Self(new(AccessCheck::default(), Some(new(request, None))))
    }

    /// `optional.of(value)` or `optional.none()`.
    #[must_use]
    pub fn optional(value: Option<&Self>) -> Self {
        Self(Value::optional(value.map(|value| value.0.clone())))
    }

    /// Converts the value to JSON.
    ///
    /// # Errors
    /// The value is too large, or contains something that JSON cannot represent.
    pub fn to_json(&self) -> Result<Json, String> {
        if self.0.weight() > JSON_WEIGHT_MAX {
            return Err(format!("the result is larger than {JSON_WEIGHT_MAX} bytes"));
        }

        json(&self.0)
    }

    /// The value, if it is a `bool`.
    #[must_use]
    pub fn as_bool(&self) -> Option<bool> {
        if let Value::Bool(is) = self.0 { Some(is) } else { None }
    }

    /// The value, if it is a `string`.
    #[must_use]
    pub fn as_text(&self) -> Option<&str> {
        if let Value::String(text) = &self.0 { Some(text) } else { None }
    }

    /// The result of a `messageExpression`, if it is usable: a string of one line that is neither blank nor longer than 5 KiB.
    #[must_use]
    pub fn as_message(&self) -> Option<&str> {
        const MESSAGE_MAX: usize = 5 << 10;
        self.as_text().map(str::trim).filter(|text| (1..=MESSAGE_MAX).contains(&text.len()) && !text.contains('\n'))
    }
}

/// Converts a CEL value to JSON. Fails for a key that is not a string, and for a type that JSON lacks.
fn json(value: &Value) -> Result<Json, String> {
    Ok(match value {
        Value::Null => Json::Null,
        Value::Bool(is) => (*is).into(),
        Value::Int(number) => (*number).into(),
        Value::Uint(number) => (*number).into(),
        Value::Double(number) => (*number).into(),
        Value::String(text) => (**text).into(),
        Value::List(list) => list.items.iter().map(json).collect::<Result<_, _>>()?,
        Value::Map(map) => {
            let entry = |(key, value): &(Value, Value)| match key {
                Value::String(key) => Ok((key.to_string(), json(value)?)),
                _ => Err("JSON keys must be strings".to_owned()),
            };
            Json::Object(map.entries.iter().map(entry).collect::<Result<_, _>>()?)
        }
        other => return Err(format!("{} cannot be converted to JSON", other.type_name())),
    })
}
