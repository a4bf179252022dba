//! Named formats, as in `format.dns1123Label().validate(name)`.
//!
//! See <https://kubernetes.io/docs/reference/using-api/cel/#kubernetes-format-library>.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::{Declarations, Returns, parse_timestamp, url};
use crate::meter::{Error, Meter, Outcome};
use crate::value::Value;

pub(super) const FUNCTIONS: Declarations = &[
    (Returns::Scalar, &["format.dns1035Label", "format.dns1035LabelPrefix", "format.dns1123Label"]),
    (Returns::Scalar, &["format.dns1123LabelPrefix", "format.dns1123Subdomain", "format.dns1123SubdomainPrefix"]),
    (Returns::Scalar, &["format.byte", "format.date", "format.datetime", "format.labelValue", "format.named"]),
    (Returns::Scalar, &["format.qualifiedName", "format.uri", "format.uuid", "validate"]),
];

#[derive(Debug)]
pub(crate) struct NamedFormat {
    pub(crate) name: &'static str,
    accepts: fn(&str) -> bool,
    message: &'static str,
}

const LABEL: &str = "a lowercase RFC 1123 label must consist of at most 63 lower case alphanumeric characters or '-', and must start and end with an alphanumeric character";
const SUBDOMAIN: &str = "a lowercase RFC 1123 subdomain must consist of at most 253 lower case alphanumeric characters, '-' or '.', and must start and end with an alphanumeric character";
const DNS_1035: &str = "a DNS-1035 label must consist of at most 63 lower case alphanumeric characters or '-', start with an alphabetic character, and end with an alphanumeric character";
const QUALIFIED: &str = "a qualified name must consist of at most 63 alphanumeric characters, '-', '_' or '.', must start and end with an alphanumeric character, and may have a DNS subdomain prefix and '/'";
const LABEL_VALUE: &str = "a valid label must be an empty string or consist of at most 63 alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character";

const fn named(name: &'static str, accepts: fn(&str) -> bool, message: &'static str) -> NamedFormat {
    NamedFormat { name, accepts, message }
}

static FORMATS: &[NamedFormat] = &[
    named("dns1123Label", is_label, LABEL),
    named("dns1123Subdomain", is_subdomain, SUBDOMAIN),
    named("dns1035Label", is_dns_1035_label, DNS_1035),
    named("dns1123LabelPrefix", |text| is_label(&completed(text)), LABEL),
    named("dns1123SubdomainPrefix", |text| is_subdomain(&completed(text)), SUBDOMAIN),
    named("dns1035LabelPrefix", |text| is_dns_1035_label(&completed(text)), DNS_1035),
    named("qualifiedName", is_qualified_name, QUALIFIED),
    named("labelValue", |text| text.is_empty() || is_name(text), LABEL_VALUE),
    named("uri", |text| url::parse(text).is_some(), "invalid URI"),
    named("uuid", is_uuid, "does not match the UUID format"),
    named("byte", |text| STANDARD.decode(text).is_ok(), "invalid base64"),
    named("date", |text| parse_timestamp(&format!("{text}T00:00:00Z")).is_some(), "invalid date"),
    named("datetime", |text| parse_timestamp(text).is_some(), "invalid datetime"),
];

pub(super) fn call(meter: &Meter<'_>, name: &str, arguments: &[Value]) -> Outcome {
    let find = |name: &str| FORMATS.iter().find(|format| format.name == name).map(Value::Format);
    match (name, arguments) {
        ("format.named", [Value::String(name)]) => meter.charge(1).map(|()| Value::optional(find(name))),
        ("validate", [Value::Format(format), Value::String(text)]) => {
            meter.charge(8)?;
            Ok(Value::optional((!(format.accepts)(text)).then(|| Value::list(vec![Value::text(format.message)]))))
        }
        (_, []) => name.strip_prefix("format.").and_then(find).ok_or(Error::NoOverload),
        _ => Err(Error::NoOverload),
    }
}

/// Whether the text is alphanumeric, with `inner` also allowed between its first and last character.
fn is_word(text: &str, inner: &[char]) -> bool {
    !text.is_empty()
        && text.trim_matches(inner) == text
        && text.chars().all(|letter| letter.is_ascii_alphanumeric() || inner.contains(&letter))
}

fn is_label(text: &str) -> bool {
    text.len() <= 63 && !text.contains('.') && is_subdomain(text)
}

fn is_subdomain(text: &str) -> bool {
    text.len() <= 253 && !text.contains(char::is_uppercase) && text.split('.').all(|label| is_word(label, &['-']))
}

fn is_dns_1035_label(text: &str) -> bool {
    is_label(text) && text.starts_with(char::is_alphabetic)
}

fn is_name(text: &str) -> bool {
    text.len() <= 63 && is_word(text, &['-', '_', '.'])
}

fn is_qualified_name(text: &str) -> bool {
    text.split_once('/').map_or_else(|| is_name(text), |(prefix, name)| is_subdomain(prefix) && is_name(name))
}

fn is_uuid(text: &str) -> bool {
    let lengths = || text.split('-').map(str::len);
    (lengths().eq([8, 4, 4, 4, 12]) || lengths().eq([32]))
        && text.bytes().all(|byte| byte == b'-' || byte.is_ascii_hexdigit())
}

/// A prefix of a generated name may end with a dash.
fn completed(prefix: &str) -> String {
    prefix
        .strip_suffix('-')
        .filter(|rest| !rest.is_empty())
        .map_or_else(|| prefix.to_owned(), |rest| format!("{rest}a"))
}
