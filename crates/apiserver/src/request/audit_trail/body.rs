//! Decides what an audit event keeps of a request or response body.

use api_json::Value;
use auth::Attributes;

use super::Caller;

/// Maximum size of a body in an anonymous client's event. An error response repeats parts of the request.
const MAX_ANONYMOUS_BYTES: usize = 2 << 10;

/// Maximum nesting of a body. The JSON parser stops at 128 levels, so a deeper event could not be searched.
const MAX_DEPTH: usize = 120;

/// Returns whether the body can be recorded.
pub(super) fn fits(body: &Value, caller: Caller) -> bool {
    let is_too_large = caller.is_anonymous() && body.to_string().len() > MAX_ANONYMOUS_BYTES;
    !is_too_large && !is_deeper_than(body, MAX_DEPTH)
}

fn is_deeper_than(value: &Value, depth: usize) -> bool {
    let Some(remaining) = depth.checked_sub(1) else { return true };
    match value {
        Value::Array(items) => items.iter().any(|item| is_deeper_than(item, remaining)),
        Value::Object(fields) => fields.values().any(|field| is_deeper_than(field, remaining)),
        _ => false,
    }
}

/// Returns whether the request is a TokenRequest or a TokenReview.
pub(super) fn has_token(request: &Attributes<'_>) -> bool {
    matches!(
        (request.group, request.resource, request.subresource),
        ("", "serviceaccounts", "token") | ("authentication.k8s.io", "tokenreviews", "")
    )
}

/// Keeps the readers of the log from using a token that was issued or reviewed.
pub(super) fn redact_token(body: &mut Value) {
    for section in ["spec", "status"] {
        if let Some(token) = body.get_mut(section).and_then(|section| section.get_mut("token")) {
            *token = "REDACTED".into();
        }
    }
}

/// Removes `metadata.managedFields` from an object, or from the items of a list.
pub(super) fn remove_managed_fields(body: &mut Value) {
    let remove = |object: &mut Value| {
        if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
            metadata.remove("managedFields");
        }
    };

    remove(body);
    body.get_mut("items").and_then(Value::as_array_mut).into_iter().flatten().for_each(remove);
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn every_body_that_fits_leaves_its_event_readable() {
        let mut body = json!(1);
        while fits(&body, Caller::Authenticated) {
            serde_json::from_str::<Value>(&json!({ "requestObject": body }).to_string()).unwrap();
            body = json!([body]);
        }
    }
}
