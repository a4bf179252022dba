//! Small checks used throughout pod validation, with upstream's messages. Each reports errors at the given path.

use api_json::Value;

use crate::field::{Errors, Path};
use crate::kinds::port::port_name;
use crate::names;

/// Maximum user or group ID.
const ID_MAX: i64 = i32::MAX as i64;

/// Reports one `Invalid` error per message.
pub(super) fn all(messages: Vec<String>, value: &str, path: &Path<'_>, errors: &mut Errors) {
    for message in messages {
        errors.invalid(path, value, message);
    }
}

/// Validates an RFC 1123 label.
pub(in super::super) fn label(value: &str, path: &Path<'_>, errors: &mut Errors) {
    all(names::dns1123_label(value), value, path, errors);
}

/// Validates an RFC 1123 subdomain.
pub(in super::super) fn subdomain(value: &str, path: &Path<'_>, errors: &mut Errors) {
    all(names::dns1123_subdomain(value), value, path, errors);
}

/// Validates a qualified name, such as a label key.
pub(in crate::kinds) fn qualified(value: &str, path: &Path<'_>, errors: &mut Errors) {
    all(names::qualified_name(value), value, path, errors);
}

/// Validates an IP address.
pub(in super::super) fn address(value: &str, path: &Path<'_>, errors: &mut Errors) {
    if let Err(why) = crate::address::ip(value) {
        errors.invalid(path, value, why);
    }
}

/// Checks that a string is not empty.
pub(super) fn present(value: &str, path: &Path<'_>, errors: &mut Errors) {
    if value.is_empty() {
        errors.required(path, "");
    }
}

/// Checks that a required value is one of `allowed`.
pub(super) fn choice(value: &str, allowed: &[&str], path: &Path<'_>, errors: &mut Errors) {
    match value {
        "" => errors.required(path, ""),
        known if allowed.contains(&known) => {}
        other => errors.not_supported(path, other, allowed),
    }
}

/// Checks that an optional value is one of `allowed`.
pub(super) fn optional(value: Option<&Value>, allowed: &[&str], path: &Path<'_>, errors: &mut Errors) {
    if let Some(given) = value.and_then(Value::as_str).filter(|given| !allowed.contains(given)) {
        errors.not_supported(path, given, allowed);
    }
}

/// Checks that a number is within an inclusive range.
pub(in super::super) fn within(value: i64, (low, high): (i64, i64), path: &Path<'_>, errors: &mut Errors) {
    if !(low..=high).contains(&value) {
        errors.invalid(path, value, format!("must be between {low} and {high}, inclusive"));
    }
}

/// Validates a user or group ID.
pub(in super::super) fn id(value: Option<&Value>, path: &Path<'_>, errors: &mut Errors) {
    if let Some(number) = value.and_then(Value::as_i64) {
        within(number, (0, ID_MAX), path, errors);
    }
}

/// Checks that a number is not negative.
pub(super) fn not_negative(value: i64, path: &Path<'_>, errors: &mut Errors) {
    if value < 0 {
        errors.invalid(path, value, "must be greater than or equal to 0");
    }
}

/// Validates a file mode.
pub(super) fn mode(value: Option<&Value>, path: &Path<'_>, errors: &mut Errors) {
    if let Some(mode) = value.and_then(Value::as_i64).filter(|mode| !(0..=0o777).contains(mode)) {
        errors.invalid(path, mode, "must be a number between 0 and 0777 (octal), both inclusive");
    }
}

/// Validates a port number.
pub(super) fn port_number(number: i64, path: &Path<'_>, errors: &mut Errors) {
    within(number, (1, 65535), path, errors);
}

/// Validates a port number or name.
pub(super) fn port(value: Option<&Value>, path: &Path<'_>, errors: &mut Errors) {
    match value {
        Some(Value::String(name)) => all(port_name(name), name, path, errors),
        other => port_number(other.and_then(Value::as_i64).unwrap_or_default(), path, errors),
    }
}

/// Checks that a path is relative and does not contain `..`.
pub(super) fn descending(target: &str, path: &Path<'_>, errors: &mut Errors) {
    if target.starts_with('/') {
        errors.invalid(path, target, "must be a relative path");
    }
    no_backsteps(target, path, errors);
}

/// Checks that a path has no `..` segment.
pub(super) fn no_backsteps(target: &str, path: &Path<'_>, errors: &mut Errors) {
    if target.split('/').any(|step| step == "..") {
        errors.invalid(path, target, "must not contain '..'");
    }
}

/// Validates a file path in a volume. Names that start with `..` are reserved for the kubelet.
pub(super) fn unreserved(target: &str, path: &Path<'_>, errors: &mut Errors) {
    descending(target, path, errors);
    if target.starts_with("..") && target != ".." && !target.starts_with("../") {
        errors.invalid(path, target, "must not start with '..'");
    }
}

/// Returns an error message if an HTTP header name is invalid.
pub(super) fn header(name: &str) -> Option<&'static str> {
    const WHY: &str = "a valid HTTP header must consist of alphanumeric characters or '-' (e.g. 'X-Header-Name', regex used for validation is '[-A-Za-z0-9]+')";
    let is_valid = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    (!is_valid).then_some(WHY)
}
