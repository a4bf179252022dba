//! The limits on client text in an audit event. They apply when an event is written, and to the events of release 0.2.0
//! when they are read.

use std::borrow::Cow;

use api_json::Value;

/// Maximum length of a text that the client chooses, such as the user agent.
pub const MAX_TEXT_BYTES: usize = 1024;

/// Maximum length of a verb. For a non-resource request, the verb is the HTTP method.
pub const MAX_VERB_BYTES: usize = 32;

/// The annotation of an event from which something was left out, as upstream.
pub const ANNOTATION: &str = "audit.k8s.io/truncated";

/// A stored event up to this size is returned as it is.
const LARGE_BYTES: usize = 8 << 10;

/// A larger stored event is returned without its bodies. Quoted again, it must fit into a frame between nodes.
const MAX_EVENT_BYTES: usize = 6 << 20;

/// Cuts text to `limit` bytes, and marks it as upstream marks a long user agent.
#[must_use]
pub fn truncated(text: &str, limit: usize) -> Cow<'_, str> {
    if text.len() <= limit {
        return text.into();
    }

    format!("{}...TRUNCATED", &text[..text.floor_char_boundary(limit)]).into()
}

/// Returns the text of a stored event, shortened so that a few huge events cannot fill a search result.
pub(super) fn stored_event(line: &[u8]) -> String {
    let shortened = if line.len() > LARGE_BYTES { shorten(line) } else { None };
    shortened.map_or_else(|| String::from_utf8_lossy(line).into_owned(), |event| event.to_string())
}

/// Returns a large event without its bodies and with its strings truncated, if it is anonymous, has an overlong verb or
/// exceeds [`MAX_EVENT_BYTES`]. Returns `None` if the line stays as it is.
fn shorten(line: &[u8]) -> Option<Value> {
    let mut event: Value = serde_json::from_slice(line).ok()?;
    let is_anonymous = matches!(event["user"]["username"].as_str(), None | Some("system:anonymous"));
    let has_long_verb = event["verb"].as_str().is_some_and(|verb| verb.len() > MAX_TEXT_BYTES);
    if !is_anonymous && !has_long_verb && line.len() <= MAX_EVENT_BYTES {
        return None;
    }

    let fields = event.as_object_mut()?;
    fields.remove("requestObject");
    fields.remove("responseObject");
    if let Some(annotations) = fields.entry("annotations").or_insert_with(|| api_json::json!({})).as_object_mut() {
        annotations.insert(ANNOTATION, "true".into());
    }

    truncate_strings(&mut event);
    Some(event)
}

fn truncate_strings(value: &mut Value) {
    match value {
        Value::String(text) => *text = truncated(text, MAX_TEXT_BYTES).into_owned(),
        Value::Array(items) => items.iter_mut().for_each(truncate_strings),
        Value::Object(fields) => fields.values_mut().for_each(truncate_strings),
        _ => {}
    }
}
