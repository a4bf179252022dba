//! Extracts labels from the text of a line, and converts their values to numbers.

use api_json::Value;
use regex::bytes::Regex;

use super::ERROR;

/// Receives a label's name and value.
type Add<'a> = &'a mut dyn FnMut(&str, &str);

/// Fields below a longer name are skipped, because each would copy the name.
const NAME_BYTES_MAX: usize = 256;

/// Adds a label for each of `fields`, given as label and path, or for every field if none is given.
pub(super) fn json(text: &str, fields: &[(String, String)], add: Add<'_>) {
    let Some(object) = serde_json::from_str::<Value>(text).ok().filter(Value::is_object) else {
        return add(ERROR, "JSONParserErr");
    };
    if fields.is_empty() {
        return flatten("", &object, add);
    }

    for (label, path) in fields {
        let mut steps = path.split(['.', '[', ']', '"']).filter(|step| !step.is_empty());
        let found = steps.try_fold(&object, |value, step| {
            value.get(step).or_else(|| value.as_array()?.get(step.parse::<usize>().ok()?))
        });
        if let Some(value) = found.filter(|value| !value.is_null()) {
            add(label, &plain(value));
        }
    }
}

fn plain(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// As in Loki, the names of nested fields are joined with `_`, and arrays are skipped.
fn flatten(prefix: &str, object: &Value, add: Add<'_>) {
    for (key, value) in object.as_object().into_iter().flatten() {
        let name = format!("{prefix}{key}");
        if value.is_object() && name.len() < NAME_BYTES_MAX {
            flatten(&format!("{name}_"), value, add);
        } else if !value.is_object() && !value.is_array() && !value.is_null() {
            add(&name, &plain(value));
        }
    }
}

/// Adds a label for each of `keys`, given as label and key, or for every `key=value` pair if none is given.
pub(super) fn logfmt(text: &str, keys: &[(String, String)], add: Add<'_>) {
    let mut chars = text.chars().peekable();
    while chars.peek().is_some() {
        let key: String = std::iter::from_fn(|| chars.next_if(|c| *c != '=' && !c.is_whitespace())).collect();
        if chars.next() != Some('=') {
            continue;
        }

        // A value ends at its closing quote, or else at whitespace. Only a quoted value has escapes.
        let is_quoted = chars.next_if_eq(&'"').is_some();
        let mut value = String::new();
        while let Some(c) = chars.next().filter(|c| if is_quoted { *c != '"' } else { !c.is_whitespace() }) {
            value.push(match chars.next_if(|_| is_quoted && c == '\\') {
                Some('n') => '\n',
                Some('t') => '\t',
                escaped => escaped.unwrap_or(c),
            });
        }

        let labels = keys.iter().filter(|(_, wanted)| *wanted == key).map(|(label, _)| label);
        labels.chain(keys.is_empty().then_some(&key)).for_each(|label| add(label, &value));
    }
}

pub(super) fn regexp(text: &str, regex: &Regex, add: Add<'_>) {
    let Some(groups) = regex.captures(text.as_bytes()) else { return };
    for (name, group) in regex.capture_names().flatten().filter_map(|name| Some((name, groups.name(name)?))) {
        add(name, &String::from_utf8_lossy(group.as_bytes()));
    }
}

/// The expression of a `pattern` stage.
#[derive(Debug)]
pub(crate) struct Pattern {
    /// The text before the first capture.
    prefix: String,
    /// The name of each capture, and the text after it.
    captures: Vec<(String, String)>,
}

impl Pattern {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let mut parts = text.split('<');
        let mut pattern = Self { prefix: parts.next().unwrap_or_default().to_owned(), captures: Vec::new() };
        for part in parts {
            let is_name = |name: &str| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
            match (part.split_once('>').filter(|(name, _)| is_name(name)), pattern.captures.last_mut()) {
                (Some(_), Some((_, between))) if between.is_empty() => {
                    return Err("captures must have text between them".into());
                }
                (Some((name, after)), _) => pattern.captures.push((name.to_owned(), after.to_owned())),
                // A `<` that opens no capture is literal text.
                (None, last) => last.map_or(&mut pattern.prefix, |(_, after)| after).extend(["<", part]),
            }
        }

        if pattern.captures.is_empty() {
            return Err("a pattern needs a capture such as <status>".to_owned());
        }
        Ok(pattern)
    }

    /// As in Loki, a capture whose following text is missing takes the rest of the line.
    pub(super) fn extract(&self, text: &str, add: Add<'_>) {
        let mut rest = text.strip_prefix(&self.prefix);
        for (name, after) in &self.captures {
            let Some(text) = rest else { return };
            let split = text.split_once(after.as_str()).filter(|_| !after.is_empty());
            rest = split.map(|(_, rest)| rest);
            if name != "_" {
                add(name, split.map_or(text, |(value, _)| value));
            }
        }
    }
}

/// Converts a duration such as `1m30s`.
pub(crate) fn seconds(text: &str) -> Option<f64> {
    text.parse::<jiff::SignedDuration>().ok().map(|duration| duration.as_secs_f64())
}

/// Converts a size such as `5 MiB` or `3kB`.
pub(crate) fn bytes(text: &str) -> Option<f64> {
    let (number, unit) = text.split_at(text.find(|c: char| c.is_alphabetic()).unwrap_or(text.len()));
    let unit = unit.to_ascii_lowercase();
    let unit = unit.strip_suffix('b').unwrap_or(&unit);
    let (prefix, base) = unit.strip_suffix('i').map_or((unit, 1000_f64), |prefix| (prefix, 1024.0));
    let (power, _) = (0..).zip(["", "k", "m", "g", "t", "p"]).find(|(_, known)| *known == prefix)?;
    Some(number.trim().parse::<f64>().ok()? * base.powi(power))
}
