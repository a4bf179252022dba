//! Extracts metric values from objects.

use api::kinds::read::text;
use api::meta::{self, parse_time};
use api::quantity::Quantity;
use api_json::Value;

/// Receives a sample: its labels in addition to the object's, and its value.
pub(crate) type Take<'a> = dyn FnMut(&[(&str, &str)], f64) + 'a;

/// How a family's values are extracted.
#[derive(Debug)]
pub(crate) enum Read {
    /// A number, a boolean (1 or 0) or a time in seconds. No sample if the field is absent.
    At(&'static str),
    /// Like `At`, but 0 if the field is absent.
    Count(&'static str),
    /// The value 1, with these fields as labels. No sample if all are empty.
    Info(&'static [(&'static str, &'static str)]),
    /// An enum field: one sample per possible value, which is 1 for the current value and 0 for the others.
    Enum(&'static str, &'static str, &'static [&'static str]),
    /// One condition, with its status in the label `condition`: 1 for the current status and 0 for the others.
    Condition(&'static str),
    /// All conditions, with the type in this label and the status in `status`.
    Conditions(&'static str),
    /// The last transition time of a condition that has this status.
    Since(&'static str, &'static str),
    /// A custom function.
    By(fn(&Value, &mut Take<'_>)),
}

/// The condition statuses and their label values.
const STATUSES: [(&str, &str); 3] = [("True", "true"), ("False", "false"), ("Unknown", "unknown")];

impl Read {
    pub(crate) fn of(&self, object: &Value, take: &mut Take<'_>) {
        match self {
            Self::At(pointer) => {
                object.pointer(pointer).and_then(number).into_iter().for_each(|value| take(&[], value))
            }
            Self::Count(pointer) => take(&[], object.pointer(pointer).and_then(number).unwrap_or_default()),
            Self::Info([]) => take(&[], 1.0),
            Self::Info(labels) => {
                let values: Vec<String> = labels
                    .iter()
                    .map(|(_, pointer)| object.pointer(pointer).map(label_value).unwrap_or_default())
                    .collect();
                let labels: Vec<(&str, &str)> =
                    labels.iter().zip(&values).map(|((name, _), value)| (*name, value.as_str())).collect();
                if values.iter().any(|value| !value.is_empty()) {
                    take(&labels, 1.0);
                }
            }
            Self::Enum(pointer, label, variants) => {
                let current = text(object, pointer);
                let variants = variants.iter().filter(|_| !current.is_empty());
                variants.for_each(|variant| take(&[(label, variant)], truth(*variant == current)));
            }
            Self::Condition(kind) => {
                let found = conditions(object).filter(|condition| text(condition, "/type") == *kind);
                found.for_each(|condition| statuses(condition, |status, value| take(&[("condition", status)], value)));
            }
            Self::Conditions(label) => conditions(object).for_each(|condition| {
                statuses(condition, |status, value| {
                    take(&[(label, text(condition, "/type")), ("status", status)], value)
                });
            }),
            Self::Since(kind, status) => {
                let found = conditions(object)
                    .find(|condition| text(condition, "/type") == *kind && text(condition, "/status") == *status);
                let since = found.and_then(|condition| number(condition.get("lastTransitionTime")?));
                since.into_iter().for_each(|value| take(&[], value));
            }
            Self::By(read) => read(object, take),
        }
    }
}

pub(crate) fn truth(is: bool) -> f64 {
    f64::from(u8::from(is))
}

/// Converts a number, boolean, time or quantity.
pub(crate) fn number(value: &Value) -> Option<f64> {
    match value {
        Value::Number(number) => number.as_f64(),
        Value::Bool(is) => Some(truth(*is)),
        Value::String(text) => parse_time(text).map(|time| time.as_second() as f64).or_else(|| amount(value)),
        _ => None,
    }
}

/// Converts a quantity to base units.
pub(crate) fn amount(value: &Value) -> Option<f64> {
    Quantity::from_json(value).ok().map(|amount| amount.nanos() as f64 / 1e9)
}

fn label_value(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => String::new(),
        other => other.to_string(),
    }
}

/// Returns the items of a list.
pub(crate) fn list<'a>(object: &'a Value, pointer: &str) -> impl Iterator<Item = &'a Value> {
    object.pointer(pointer).and_then(Value::as_array).into_iter().flatten()
}

pub(crate) fn conditions(object: &Value) -> impl Iterator<Item = &Value> {
    list(object, "/status/conditions")
}

/// Calls `take` for each possible status, with whether the condition has it.
pub(crate) fn statuses(condition: &Value, mut take: impl FnMut(&str, f64)) {
    STATUSES.iter().for_each(|(is, label)| take(label, truth(text(condition, "/status") == *is)));
}

/// Emits one sample per owner, or one with empty labels if there is none.
pub(crate) fn owners(object: &Value, take: &mut Take<'_>) {
    let owners = meta::owner_references(object);
    if owners.is_empty() {
        take(&[("owner_kind", ""), ("owner_name", ""), ("owner_is_controller", "")], 1.0);
    }

    for owner in owners {
        let is_controller = if owner["controller"] == true { "true" } else { "false" };
        let labels = [
            ("owner_kind", text(owner, "/kind")),
            ("owner_name", text(owner, "/name")),
            ("owner_is_controller", is_controller),
        ];
        take(&labels, 1.0);
    }
}

/// Emits the object's labels with sanitized names.
pub(crate) fn labels(object: &Value, take: &mut Take<'_>) {
    let mut all: Vec<(String, &str)> = meta::labels(object).map(|(key, value)| (label(key), value)).collect();
    all.sort();
    // Sanitizing can make two names equal.
    all.dedup_by(|one, other| one.0 == other.0);

    let all: Vec<(&str, &str)> = all.iter().map(|(name, value)| (name.as_str(), *value)).collect();
    if !all.is_empty() {
        take(&all, 1.0);
    }
}

fn label(key: &str) -> String {
    let mut name = "label_".to_owned();
    let mut before = '_';
    for character in sanitize_name(key).chars() {
        // `appName` becomes `app_name`.
        if character.is_ascii_uppercase() && (before.is_ascii_lowercase() || before.is_ascii_digit()) {
            name.push('_');
        }
        name.push(character.to_ascii_lowercase());
        before = character;
    }

    name
}

/// Replaces the characters that Prometheus does not allow in a name with underscores.
pub(crate) fn sanitize_name(key: &str) -> String {
    key.chars()
        .map(|character| if character.is_ascii_alphanumeric() || character == '_' { character } else { '_' })
        .collect()
}

/// Emits resource quantities with `labels` plus `resource` and `unit`.
pub(crate) fn resources(all: Option<&Value>, labels: &[(&str, &str)], take: &mut Take<'_>) {
    for (name, value) in all.and_then(Value::as_object).into_iter().flatten() {
        let is_size = ["memory", "storage", "ephemeral-storage"].contains(&name.as_str())
            || name.starts_with("hugepages-")
            || name.starts_with("attachable-volumes-");

        let unit = match name.as_str() {
            "cpu" => "core",
            _ if is_size => "byte",
            "pods" => "integer",
            _ if name.contains('/') => "integer",
            _ => continue,
        };

        let name = sanitize_name(name);
        let value = amount(value).unwrap_or_default();
        take(&[labels, &[("resource", &name), ("unit", unit)]].concat(), value);
    }
}
