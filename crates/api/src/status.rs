//! The `Status` object that the API returns for errors, with one constructor per kind of error and upstream's messages.
//!
//! The API server maps its internal errors to these. See
//! <https://kubernetes.io/docs/reference/kubernetes-api/common-definitions/status/>.

use std::fmt;

use serde::{Deserialize, Serialize};

pub use crate::field::Cause;
use crate::field::Errors;

/// A `v1` Status object.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    /// Always `Status`.
    pub kind: String,
    /// Always `v1`.
    pub api_version: String,
    /// List metadata, always empty.
    #[serde(default)]
    pub metadata: Empty,
    /// Whether the request succeeded.
    pub status: Outcome,
    /// A human-readable message.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// A machine-readable reason; empty on success.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// Further machine-readable details.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub details: Option<Details>,
    /// The HTTP status code.
    #[serde(default)]
    pub code: u16,
}

/// The outcome of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The request succeeded.
    Success,
    /// The request failed.
    Failure,
}

/// An object without fields.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Empty {}

/// Details about the object and causes of a [`Status`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Details {
    /// Name of the object.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// The object's API group.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub group: String,
    /// The object's kind or, as upstream in most cases, its resource name.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub kind: String,
    /// The object's UID.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub uid: String,
    /// The individual causes of the error.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub causes: Vec<Cause>,
    /// Seconds to wait before retrying; 0 if unspecified.
    #[serde(skip_serializing_if = "is_zero")]
    pub retry_after_seconds: u32,
}

/// A group-qualified resource or kind, displayed as `pods` or `deployments.apps`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupResource<'a> {
    /// API group; empty for the core group.
    pub group: &'a str,
    /// The plural resource name, or the kind in messages where upstream uses the kind.
    pub resource: &'a str,
}

impl fmt::Display for GroupResource<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.group {
            "" => f.write_str(self.resource),
            group => write!(f, "{}.{group}", self.resource),
        }
    }
}

impl<'a> GroupResource<'a> {
    /// Creates a group-qualified resource.
    #[must_use]
    pub const fn new(group: &'a str, resource: &'a str) -> Self {
        Self { group, resource }
    }

    fn details(self, name: &str) -> Details {
        let group = self.group.to_owned();
        let kind = self.resource.to_owned();
        Details { name: name.to_owned(), group, kind, ..Details::default() }
    }
}

impl Status {
    /// Creates an error status. Prefer the specific constructors, whose messages clients recognize.
    #[must_use]
    pub fn failure(code: u16, reason: &str, message: impl Into<String>, details: Option<Details>) -> Self {
        Self {
            kind: "Status".to_owned(),
            api_version: "v1".to_owned(),
            metadata: Empty {},
            status: Outcome::Failure,
            message: message.into(),
            reason: reason.to_owned(),
            details,
            code,
        }
    }

    /// Creates the response to a DELETE that returns no object.
    #[must_use]
    pub fn success(details: Option<Details>) -> Self {
        Self { status: Outcome::Success, ..Self::failure(200, "", "", details) }
    }

    /// 404: no such object.
    #[must_use]
    pub fn not_found(of: GroupResource<'_>, name: &str) -> Self {
        Self::failure(404, "NotFound", format!("{of} {name:?} not found"), Some(of.details(name)))
    }

    /// 404: no such path, group or resource.
    #[must_use]
    pub fn no_such_resource() -> Self {
        let message = "the server could not find the requested resource";
        Self::failure(404, "NotFound", message, Some(Details::default()))
    }

    /// 409: the name is taken.
    #[must_use]
    pub fn already_exists(of: GroupResource<'_>, name: &str) -> Self {
        Self::failure(409, "AlreadyExists", format!("{of} {name:?} already exists"), Some(of.details(name)))
    }

    /// 409: no free name was found for a `generateName`.
    #[must_use]
    pub fn generate_name_conflict(of: GroupResource<'_>, name: &str, retry_after_seconds: u32) -> Self {
        let why = "already exists, the server was not able to generate a unique name for the object";
        let details = Details { retry_after_seconds, ..of.details(name) };
        Self::failure(409, "AlreadyExists", format!("{of} {name:?} {why}"), Some(details))
    }

    /// 409: the write conflicts with the object's current state.
    #[must_use]
    pub fn conflict(of: GroupResource<'_>, name: &str, why: impl fmt::Display) -> Self {
        let message = format!("Operation cannot be fulfilled on {of} {name:?}: {why}");
        Self::failure(409, "Conflict", message, Some(of.details(name)))
    }

    /// 409: the `resourceVersion` sent is not the newest.
    #[must_use]
    pub fn modified(of: GroupResource<'_>, name: &str) -> Self {
        let why = "the object has been modified; please apply your changes to the latest version and try again";
        Self::conflict(of, name, why)
    }

    /// 409: server-side apply would change fields that other managers own.
    #[must_use]
    pub fn apply_conflict(causes: Vec<Cause>, message: impl Into<String>) -> Self {
        Self::failure(409, "Conflict", message, Some(Details { causes, ..Details::default() }))
    }

    /// 422: the object failed validation. `of.resource` is the *kind*.
    #[must_use]
    pub fn invalid(of: GroupResource<'_>, name: &str, errors: &Errors) -> Self {
        let colon = if errors.is_empty() { String::new() } else { format!(": {errors}") };
        let details = Details { causes: errors.causes(), ..of.details(name) };
        Self::failure(422, "Invalid", format!("{of} {name:?} is invalid{colon}"), Some(details))
    }

    /// 400: the request is malformed.
    #[must_use]
    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::failure(400, "BadRequest", message, None)
    }

    /// 403: the request is not allowed. With an empty resource, the message has only the reason.
    #[must_use]
    pub fn forbidden(of: GroupResource<'_>, name: &str, why: impl fmt::Display) -> Self {
        let message = match (of.group, of.resource, name) {
            ("", "", _) => format!("forbidden: {why}"),
            (_, _, "") => format!("{of} is forbidden: {why}"),
            _ => format!("{of} {name:?} is forbidden: {why}"),
        };
        Self::failure(403, "Forbidden", message, Some(of.details(name)))
    }

    /// 401: the request is not authenticated.
    #[must_use]
    pub fn unauthorized(why: &str) -> Self {
        Self::failure(401, "Unauthorized", if why.is_empty() { "not authorized" } else { why }, None)
    }

    /// 405: the resource does not support this verb.
    #[must_use]
    pub fn method_not_supported(of: GroupResource<'_>, verb: &str) -> Self {
        let message = format!("{verb} is not supported on resources of kind {:?}", of.to_string());
        Self::failure(405, "MethodNotAllowed", message, Some(of.details("")))
    }

    /// 410: the `resourceVersion` or continue token is too old.
    #[must_use]
    pub fn expired(message: impl Into<String>) -> Self {
        Self::failure(410, "Expired", message, None)
    }

    /// 410 with the reason `Gone`, for watches.
    #[must_use]
    pub fn gone(message: impl Into<String>) -> Self {
        Self::failure(410, "Gone", message, None)
    }

    /// 429: the server is overloaded or a budget is exhausted; the client should retry.
    #[must_use]
    pub fn too_many_requests(message: impl Into<String>, retry_after_seconds: u32) -> Self {
        Self::failure(429, "TooManyRequests", message, retry_after(retry_after_seconds))
    }

    /// 500: a transient failure; the client may retry.
    #[must_use]
    pub fn server_timeout(of: GroupResource<'_>, operation: &str, retry_after_seconds: u32) -> Self {
        let message =
            format!("The {operation} operation against {of} could not be completed at this time, please try again.");
        let details = Details { retry_after_seconds, ..of.details(operation) };
        Self::failure(500, "ServerTimeout", message, Some(details))
    }

    /// 504: the request timed out, but may still take effect.
    #[must_use]
    pub fn timeout(message: &str, retry_after_seconds: u32) -> Self {
        Self::failure(504, "Timeout", format!("Timeout: {message}"), retry_after(retry_after_seconds))
    }

    /// 500: an internal server error.
    #[must_use]
    pub fn internal_error(why: impl fmt::Display) -> Self {
        let causes = vec![Cause { message: why.to_string(), ..Cause::default() }];
        let details = Details { causes, ..Details::default() };
        Self::failure(500, "InternalError", format!("Internal error occurred: {why}"), Some(details))
    }

    /// 413: the body is larger than `limit` bytes.
    #[must_use]
    pub fn request_entity_too_large(limit: usize) -> Self {
        let message = format!("Request entity too large: limit is {limit}");
        Self::failure(413, "RequestEntityTooLarge", message, None)
    }

    /// 415: the body's media type is not one of `accepted`.
    #[must_use]
    pub fn unsupported_media_type(accepted: &[&str]) -> Self {
        let known = accepted.join(", ");
        let message =
            format!("the body of the request was in an unknown format - accepted media types include: {known}");
        Self::failure(415, "UnsupportedMediaType", message, None)
    }

    /// 406: the client accepts none of the supported media types.
    #[must_use]
    pub fn not_acceptable(accepted: &[&str]) -> Self {
        let message = format!("only the following media types are accepted: {}", accepted.join(", "));
        Self::failure(406, "NotAcceptable", message, None)
    }

    /// 503: the service is temporarily unavailable. Clients honor an accompanying Retry-After header.
    #[must_use]
    pub fn service_unavailable(message: impl Into<String>) -> Self {
        Self::failure(503, "ServiceUnavailable", message, None)
    }

    /// Returns the value for the Retry-After header, in seconds.
    #[must_use]
    pub fn retry_after_seconds(&self) -> Option<u32> {
        self.details.as_ref().map(|details| details.retry_after_seconds).filter(|seconds| *seconds > 0)
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Status {}

fn retry_after(retry_after_seconds: u32) -> Option<Details> {
    Some(Details { retry_after_seconds, ..Details::default() })
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde requires a reference")]
fn is_zero(value: &u32) -> bool {
    *value == 0
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;
    use crate::field::Path;

    const DEPLOYMENTS: GroupResource<'_> = GroupResource::new("apps", "deployments");
    const PODS: GroupResource<'_> = GroupResource::new("", "pods");

    fn check(status: &Status, code: u16, reason: &str, message: &str) {
        assert_eq!((status.code, status.reason.as_str(), status.message.as_str()), (code, reason, message));
    }

    #[test]
    fn messages_match_upstream() {
        check(&Status::not_found(DEPLOYMENTS, "web"), 404, "NotFound", r#"deployments.apps "web" not found"#);
        check(&Status::already_exists(PODS, "a"), 409, "AlreadyExists", r#"pods "a" already exists"#);
        let modified = r#"Operation cannot be fulfilled on pods "a": the object has been modified; please apply your changes to the latest version and try again"#;
        check(&Status::modified(PODS, "a"), 409, "Conflict", modified);
        check(&Status::forbidden(PODS, "", "no"), 403, "Forbidden", "pods is forbidden: no");
        check(&Status::forbidden(PODS, "a", "no"), 403, "Forbidden", r#"pods "a" is forbidden: no"#);
        check(&Status::unauthorized("Unauthorized"), 401, "Unauthorized", "Unauthorized");
        let verb = r#"patch is not supported on resources of kind "pods""#;
        check(&Status::method_not_supported(PODS, "patch"), 405, "MethodNotAllowed", verb);
        check(&Status::internal_error("x"), 500, "InternalError", "Internal error occurred: x");
        check(
            &Status::request_entity_too_large(3),
            413,
            "RequestEntityTooLarge",
            "Request entity too large: limit is 3",
        );
        check(&Status::timeout("slow", 1), 504, "Timeout", "Timeout: slow");
    }

    #[test]
    fn invalid_lists_its_causes() {
        let mut errors = Errors::new();
        errors.required(&Path::new("metadata").child("name"), "name or generateName is required");

        let status = Status::invalid(GroupResource::new("apps", "Deployment"), "", &errors);
        let expect = json!({
            "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure", "reason": "Invalid", "code": 422,
            "message": "Deployment.apps \"\" is invalid: metadata.name: Required value: name or generateName is required",
            "details": {"group": "apps", "kind": "Deployment", "causes": [{
                "reason": "FieldValueRequired", "field": "metadata.name",
                "message": "Required value: name or generateName is required"}]},
        });
        assert_eq!(api_json::to_value(&status).unwrap(), expect);
        assert_eq!(api_json::from_value::<Status>(expect).unwrap(), status);
    }
}
