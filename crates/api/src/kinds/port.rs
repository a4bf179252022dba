//! Validation of port numbers, names and protocols, with upstream's messages. Shared by Services, endpoints and related
//! kinds.

use api_json::Value;

use crate::field::{Errors, Path};
use crate::names;

/// Highest port number.
pub const PORT_MAX: i64 = 65_535;

/// Maximum length of a container port name.
const NAME_MAX: usize = 15;

/// The valid protocols.
pub const PROTOCOLS: &[&str] = &["SCTP", "TCP", "UDP"];

/// Checks that a port number is between 1 and 65535.
pub fn check_number(number: i64, path: &Path<'_>, errors: &mut Errors) {
    if !(1..=PORT_MAX).contains(&number) {
        errors.invalid(path, number, "must be between 1 and 65535, inclusive");
    }
}

/// Checks that a port name is a DNS label and is not repeated. It may be empty unless `required`.
pub fn check_name(name: &str, required: bool, is_repeated: bool, path: &Path<'_>, errors: &mut Errors) {
    if name.is_empty() {
        if required {
            errors.required(path, "");
        }
        return;
    }

    for message in names::dns1123_label(name) {
        errors.invalid(path, name, message);
    }
    if is_repeated {
        errors.duplicate(path, name);
    }
}

/// Checks that a protocol is one of [`PROTOCOLS`].
pub fn check_protocol(protocol: &str, path: &Path<'_>, errors: &mut Errors) {
    match protocol {
        "" => errors.required(path, ""),
        known if PROTOCOLS.contains(&known) => {}
        other => errors.not_supported(path, other, PROTOCOLS),
    }
}

/// Validates a port number or the name of a container port.
pub fn check_number_or_name(target: Option<&Value>, path: &Path<'_>, errors: &mut Errors) {
    match target {
        Some(Value::String(name)) => {
            for message in port_name(name) {
                errors.invalid(path, name.as_str(), message);
            }
        }
        other => check_number(other.and_then(Value::as_i64).unwrap_or_default(), path, errors),
    }
}

/// Returns the error messages for a container port name (RFC 6335). Empty if the name is valid.
#[must_use]
pub fn port_name(name: &str) -> Vec<String> {
    let mut errors = Vec::new();
    if name.len() > NAME_MAX {
        errors.push(format!("must be no more than {NAME_MAX} characters"));
    }
    if !name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-') || name.is_empty() {
        errors.push("must contain only alpha-numeric characters (a-z, 0-9), and hyphens (-)".to_owned());
    }
    if !name.bytes().any(|byte| byte.is_ascii_lowercase()) {
        errors.push("must contain at least one letter (a-z)".to_owned());
    }
    if name.contains("--") {
        errors.push("must not contain consecutive hyphens".to_owned());
    }
    if name.starts_with('-') || name.ends_with('-') {
        errors.push("must not begin or end with a hyphen".to_owned());
    }
    errors
}

/// Checks that `appProtocol` is a qualified name.
pub fn check_app_protocol(port: &Value, path: &Path<'_>, errors: &mut Errors) {
    if let Some(protocol) = port.get("appProtocol").and_then(Value::as_str) {
        for message in names::qualified_name(protocol) {
            errors.invalid(path, protocol, message);
        }
    }
}
