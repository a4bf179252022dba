//! The subset of JSONPath used by printer columns.
//!
//! Ranges, unions and regular expressions are not supported; CRDs may not use them. See
//! <https://kubernetes.io/docs/reference/kubectl/jsonpath/>.

use api_json::Value;
use jiff::Timestamp;

use crate::kinds::columns::age;
use crate::kinds::read::plain;

/// A parsed path from the root of an object.
#[derive(Debug, Default, PartialEq)]
pub(super) struct JsonPath(Vec<Step>);

#[derive(Debug, PartialEq)]
enum Step {
    Field(String),
    Item(usize),
    /// An index counted from the end.
    Last(usize),
    All,
    /// An equality filter such as `[?(@.type=="Ready")]`.
    Where(JsonPath, String),
}

impl JsonPath {
    /// Parses a path. An invalid path matches nothing.
    pub(super) fn parse(text: &str) -> Self {
        steps(text.trim()).map(Self).unwrap_or_else(|| Self(vec![Step::Field(String::new()), Step::All]))
    }

    /// Returns every value that the path selects.
    fn all<'a>(&self, object: &'a Value) -> Vec<&'a Value> {
        let mut found = vec![object];
        for step in &self.0 {
            found = found.into_iter().flat_map(|value| step.take(value)).collect();
        }
        found
    }

    /// Evaluates the path and formats the result as a Table cell of the given column type.
    pub(super) fn cell(&self, object: &Value, column_type: &str, now: Timestamp) -> Value {
        let found = self.all(object);
        let Some(first) = found.first().filter(|value| !value.is_null()) else { return Value::Null };

        match column_type {
            "integer" => {
                first.as_i64().or_else(|| first.as_f64().map(|number| number as i64)).map_or(Value::Null, Value::from)
            }
            "number" => first.as_f64().map_or(Value::Null, Value::from),
            "boolean" => first.as_bool().map_or(Value::Null, Value::from),
            "date" => first.as_str().map_or(Value::Null, |time| age(time, now).into()),
            _ => {
                let texts = found.iter().map(|value| match value {
                    Value::Array(_) | Value::Object(_) => value.to_string(),
                    other => plain(other),
                });
                texts.collect::<Vec<_>>().join(" ").into()
            }
        }
    }
}

impl Step {
    /// Returns the values that this step selects from one value.
    fn take<'a>(&self, value: &'a Value) -> Vec<&'a Value> {
        let items = || value.as_array().map_or(&[][..], Vec::as_slice);
        match self {
            Self::Field(name) => value.get(name).into_iter().collect(),
            Self::Item(index) => items().get(*index).into_iter().collect(),
            Self::Last(from_end) => items().iter().rev().nth(from_end - 1).into_iter().collect(),
            Self::All => match value {
                Value::Object(fields) => fields.values().collect(),
                _ => items().iter().collect(),
            },
            Self::Where(path, expected) => {
                let is = |item: &&Value| path.all(item).iter().any(|found| plain(found) == *expected);
                items().iter().filter(is).collect()
            }
        }
    }
}

/// Parses a JSONPath such as `.a[0].b`. Returns `None` if it is malformed or unsupported.
fn steps(mut rest: &str) -> Option<Vec<Step>> {
    let mut steps = Vec::new();
    while !rest.is_empty() {
        if let Some(inside) = rest.strip_prefix('[') {
            let end = closing(inside)?;
            steps.push(bracket(&inside[..end])?);
            rest = &inside[end + 1..];
            continue;
        }

        rest = rest.strip_prefix('.')?;
        // A dot inside a name is escaped as `\.`.
        let mut name = String::new();
        let mut chars = rest.char_indices().peekable();
        let mut end = rest.len();
        while let Some((at, character)) = chars.next() {
            match character {
                '\\' => name.extend(chars.next().map(|(_, escaped)| escaped)),
                '.' | '[' => {
                    end = at;
                    break;
                }
                other => name.push(other),
            }
        }

        rest = &rest[end..];
        match name.as_str() {
            "" if rest.starts_with('[') || rest.is_empty() => {}
            "*" => steps.push(Step::All),
            _ => steps.push(Step::Field(name)),
        }
    }

    Some(steps)
}

/// Returns the position of the matching `]`, ignoring brackets in quotes.
fn closing(text: &str) -> Option<usize> {
    let mut quote = None;
    let mut depth = 0;
    for (at, character) in text.char_indices() {
        match (quote, character) {
            (Some(open), character) if open == character => quote = None,
            (Some(_), _) => {}
            (None, '"' | '\'') => quote = Some(character),
            (None, '[') => depth += 1,
            (None, ']') if depth == 0 => return Some(at),
            (None, ']') => depth -= 1,
            _ => {}
        }
    }
    None
}

/// Parses the text between brackets: `*`, a filter `?(@.a==b)`, an index or a field name.
fn bracket(inside: &str) -> Option<Step> {
    let unquoted = |text: &str| {
        let text = text.trim();
        let inner = text.strip_prefix(['"', '\'']).and_then(|text| text.strip_suffix(['"', '\'']));
        inner.unwrap_or(text).to_owned()
    };

    if inside == "*" {
        return Some(Step::All);
    }

    if let Some(filter) = inside.strip_prefix("?(").and_then(|text| text.strip_suffix(')')) {
        let (path, expected) = filter.split_once("==")?;
        return Some(Step::Where(JsonPath(steps(path.trim().strip_prefix('@')?)?), unquoted(expected)));
    }

    if let Ok(index) = inside.parse::<i64>() {
        let size = usize::try_from(index.unsigned_abs()).ok()?;
        return Some(if index < 0 { Step::Last(size) } else { Step::Item(size) });
    }

    Some(Step::Field(unquoted(inside)))
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn evaluates_column_paths() {
        let object = json!({
            "metadata": { "labels": { "a.b/c": "x" } },
            "spec": { "size": 3, "hosts": ["one", "two"], "on": true },
            "status": { "conditions": [{ "type": "Other", "status": "False" }, { "type": "Ready", "status": "True" }] },
        });
        let now = Timestamp::UNIX_EPOCH;
        for (path, column_type, expect) in [
            (".spec.size", "integer", json!(3)),
            (".spec.size", "string", json!("3")),
            (".spec.on", "boolean", json!(true)),
            (".spec.hosts", "string", json!(r#"["one","two"]"#)),
            (".spec.hosts[*]", "string", json!("one two")),
            (".spec.hosts[0]", "string", json!("one")),
            (".spec.hosts[-1]", "string", json!("two")),
            (".spec.absent", "string", json!(null)),
            (".spec['size']", "integer", json!(3)),
            (r".metadata.labels.a\.b/c", "string", json!("x")),
            (r#".status.conditions[?(@.type=="Ready")].status"#, "string", json!("True")),
            (".status.conditions[?(@.type=='None')].status", "string", json!(null)),
            ("spec.size", "integer", json!(null)),
            (".spec.hosts[", "string", json!(null)),
        ] {
            assert_eq!(JsonPath::parse(path).cell(&object, column_type, now), expect, "{path}");
        }
    }
}
