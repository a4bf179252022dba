//! Reads single settings. Each reader returns `None` if the setting is unset or invalid, and records an error if it is
//! invalid.

use std::time::Duration;

use api::quantity::Quantity;
use api_json::Value;
use jiff::SignedDuration;

use super::ConfigError;

/// Returns a setting's value. A null counts as unset.
pub(super) fn get<'a>(fields: &'a Value, name: &str) -> Option<&'a Value> {
    fields.get(name).filter(|value| !value.is_null())
}

/// Reads a setting with `parse`. `expected` describes a valid value for the error message.
pub(crate) fn read<'a, T>(
    fields: &'a Value,
    name: &str,
    expected: &'static str,
    parse: impl FnOnce(&'a Value) -> Option<T>,
    errors: &mut Vec<ConfigError>,
) -> Option<T> {
    let value = get(fields, name)?;

    let parsed = parse(value);
    if parsed.is_none() {
        errors.push(ConfigError::invalid(name, value, expected));
    }
    parsed
}

pub(super) fn boolean(fields: &Value, name: &str, errors: &mut Vec<ConfigError>) -> Option<bool> {
    read(fields, name, "a boolean", Value::as_bool, errors)
}

pub(super) fn percentage(fields: &Value, name: &str, errors: &mut Vec<ConfigError>) -> Option<u8> {
    let parse = |value: &Value| u8::try_from(value.as_u64()?).ok().filter(|percent| *percent <= 100);
    read(fields, name, "a percentage", parse, errors)
}

/// Reads a size in bytes.
pub(super) fn size(fields: &Value, name: &str, errors: &mut Vec<ConfigError>) -> Option<u64> {
    let parse = |value: &Value| u64::try_from(Quantity::from_json(value).ok()?.value()).ok();
    read(fields, name, "a size such as `512Mi`", parse, errors)
}

pub(crate) fn duration(fields: &Value, name: &str, errors: &mut Vec<ConfigError>) -> Option<Duration> {
    let parse = |value: &Value| value.as_str()?.parse::<SignedDuration>().ok()?.try_into().ok();
    read(fields, name, "a duration such as `2m0s`", parse, errors)
}
