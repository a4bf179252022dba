//! Named formats, as in `format.dns1123Label().validate(name)`.
//!
//! See <https://kubernetes.io/docs/reference/using-api/cel/#kubernetes-format-library>.

use super::{Timestamp, texts, url};
use crate::meter::{Error, Meter, Outcome};
use crate::value::Value;

pub(super) const FUNCTIONS: &str = "format.byte format.date format.datetime format.dns1035Label
    format.dns1035LabelPrefix format.dns1123Label format.dns1123LabelPrefix format.dns1123Subdomain
    format.dns1123SubdomainPrefix format.labelValue format.named format.qualifiedName format.uri format.uuid
    validate";

#[derive(Debug)]
pub(crate) struct NamedFormat {
    pub(crate) name: &'static str,
    /// The length of the regular expression by which upstream computes the cost.
    pub(crate) pattern_size: u64,
    /// Returns what is wrong with a text.
    validate: fn(&str) -> Vec<String>,
}

const LABEL: &str = "a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', and must start and end with an alphanumeric character (e.g. 'my-name',  or '123-abc', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?')";
const SUBDOMAIN: &str = r"a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', and must start and end with an alphanumeric character (e.g. 'example.com', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')";
const DNS_1035: &str = "a DNS-1035 label must consist of lower case alphanumeric characters or '-', start with an alphabetic character, and end with an alphanumeric character (e.g. 'my-name',  or 'abc-123', regex used for validation is '[a-z]([-a-z0-9]*[a-z0-9])?')";
const NAME: &str = "must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyName',  or 'my.name',  or '123-abc', regex used for validation is '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]')";
const LABEL_VALUE: &str = "a valid label must be an empty string or consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyValue',  or 'my_value',  or '12345', regex used for validation is '(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?')";

const fn named(name: &'static str, pattern_size: u64, validate: fn(&str) -> Vec<String>) -> NamedFormat {
    NamedFormat { name, pattern_size, validate }
}

static FORMATS: &[NamedFormat] = &[
    named("dns1123Label", 30, label),
    named("dns1123Subdomain", 60, subdomain),
    named("dns1035Label", 30, dns_1035_label),
    named("dns1123LabelPrefix", 30, |text| label(&completed(text))),
    named("dns1123SubdomainPrefix", 60, |text| subdomain(&completed(text))),
    named("dns1035LabelPrefix", 30, |text| dns_1035_label(&completed(text))),
    named("qualifiedName", 60, qualified_name),
    named("labelValue", 40, |text| {
        failed([(text.len() <= 63, "must be no more than 63 bytes"), (text.is_empty() || is_name(text), LABEL_VALUE)])
    }),
    named("uri", 1103, |text| {
        failed([(url::is_request_uri(text), &format!("parse \"{text:.200}\": invalid URI for request"))])
    }),
    named("uuid", 70, |text| failed([(is_uuid(text), "does not match the UUID format")])),
    named("byte", 84, |text| failed([(is_base64(text), "invalid base64")])),
    named("date", 71, |text| failed([(Timestamp::parse(&format!("{text}T00:00:00Z")).is_some(), "invalid date")])),
    named("datetime", 71, |text| failed([(Timestamp::parse(&text.to_uppercase()).is_some(), "invalid datetime")])),
];

pub(super) fn call(meter: &Meter<'_>, name: &str, arguments: &[Value]) -> Outcome {
    let find = |name: &str| FORMATS.iter().find(|format| format.name == name).map(Value::Format);
    match (name, arguments) {
        ("format.named", [Value::String(name)]) => meter.charge(1).map(|()| Value::optional(find(name))),
        ("validate", [Value::Format(format), Value::String(text)]) => {
            meter.charge(8)?;
            let problems = (format.validate)(text);
            // `validate` returns an empty optional if the text is valid.
            let list = (!problems.is_empty()).then(|| texts(meter, problems.iter().map(String::as_str)));
            Ok(Value::optional(list.transpose()?))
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

/// The messages of the conditions that do not hold.
fn failed<const N: usize>(conditions: [(bool, &str); N]) -> Vec<String> {
    conditions.into_iter().filter(|(holds, _)| !holds).map(|(_, message)| message.to_owned()).collect()
}

fn is_subdomain(text: &str) -> bool {
    !text.contains(char::is_uppercase) && text.split('.').all(|label| is_word(label, &['-']))
}

fn is_name(text: &str) -> bool {
    is_word(text, &['-', '_', '.'])
}

fn label(text: &str) -> Vec<String> {
    let syntax = if is_subdomain(text) { (!text.contains('.'), "must not contain dots") } else { (false, LABEL) };
    failed([(text.len() <= 63, "must be no more than 63 characters"), syntax])
}

fn subdomain(text: &str) -> Vec<String> {
    failed([(text.len() <= 253, "must be no more than 253 characters"), (is_subdomain(text), SUBDOMAIN)])
}

fn dns_1035_label(text: &str) -> Vec<String> {
    let is_valid = is_subdomain(text) && !text.contains('.') && text.starts_with(char::is_alphabetic);
    failed([(text.len() <= 63, "must be no more than 63 characters"), (is_valid, DNS_1035)])
}

/// Returns what is wrong with a qualified name, `[prefix/]name`. The list is empty if it is valid.
fn qualified_name(text: &str) -> Vec<String> {
    let (prefix, name) = match text.split_once('/') {
        None => (Vec::new(), text),
        Some((_, name)) if name.contains('/') => {
            let prefix = "with an optional DNS subdomain prefix and '/' (e.g. 'example.com/MyName')";
            return vec![format!("a valid label key {NAME} {prefix}")];
        }
        Some(("", name)) => (vec!["must be non-empty".to_owned()], name),
        Some((prefix, name)) => (subdomain(prefix), name),
    };

    let too_long = "must be no more than 63 bytes";
    let name = failed([(!name.is_empty(), "must be non-empty"), (name.len() <= 63, too_long), (is_name(name), NAME)]);
    let prefix = prefix.iter().map(|why| format!("prefix part {why}"));
    prefix.chain(name.iter().map(|why| format!("name part {why}"))).collect()
}

/// Each of the dashes is optional.
fn is_uuid(text: &str) -> bool {
    let group = |rest: &'_ str, length: usize| -> Option<usize> {
        let dash = usize::from(length != 8 && rest.starts_with('-'));
        rest.get(dash..dash + length)?.bytes().all(|byte| byte.is_ascii_hexdigit()).then_some(dash + length)
    };
    [8, 4, 4, 4, 12].into_iter().try_fold(text, |rest, length| Some(&rest[group(rest, length)?..])) == Some("")
}

fn is_base64(text: &str) -> bool {
    let data = text.strip_suffix("==").or_else(|| text.strip_suffix('=')).unwrap_or(text);
    let is_digit = |byte: u8| byte.is_ascii_alphanumeric() || b"+/".contains(&byte);
    !text.is_empty() && text.len().is_multiple_of(4) && data.bytes().all(is_digit)
}

/// A prefix of a generated name may end with a dash. Upstream replaces it and the byte before it.
fn completed(prefix: &str) -> String {
    match prefix.strip_suffix('-') {
        Some(rest) if !rest.is_empty() => format!("{}a", &rest[..rest.floor_char_boundary(rest.len() - 1)]),
        _ => prefix.to_owned(),
    }
}
