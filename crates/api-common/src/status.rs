//! Maps every error to a Kubernetes `Status`.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/common-definitions/status/>.

use api::field::Errors;
use api::kinds::Kind;
use api::status::{Cause, Details, GroupResource, Status};
use api_json::{Value, json};
use store::{ReadError, WatchError, WriteError};

mod truncate;

/// The `Retry-After` value, in seconds.
const RETRY_SECONDS: u32 = 1;

/// Supported media types of responses.
const OFFERED: [&str; 3] = ["application/json", "application/yaml", api::protobuf::MEDIA];

/// Supported media types of watches.
const STREAMED: [&str; 2] = ["application/json;stream=watch", "application/vnd.kubernetes.protobuf;stream=watch"];

/// An API error response.
#[derive(Clone, Debug, PartialEq)]
pub struct ApiError {
    /// The Status sent to the client.
    pub status: Box<Status>,
    /// The Status's `metadata.continue`, with which an expired list can be continued.
    pub continue_token: Option<String>,
    /// Seconds for the `Retry-After` header.
    pub retry_after: Option<u32>,
}

impl std::fmt::Display for ApiError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.status.message)
    }
}

impl std::error::Error for ApiError {}

impl From<Status> for ApiError {
    /// Every error passes through here, so this is where its size is bounded.
    fn from(mut status: Status) -> Self {
        truncate::status(&mut status);

        let retry_after = status.retry_after_seconds();
        Self { status: Box::new(status), continue_token: None, retry_after }
    }
}

/// Returns a kind's group and resource, for error messages.
#[must_use]
pub fn resource(kind: &Kind) -> GroupResource<'_> {
    GroupResource::new(kind.group(), kind.plural())
}

impl ApiError {
    /// Returns the HTTP status code.
    #[must_use]
    pub fn code(&self) -> u16 {
        self.status.code
    }

    fn retry(mut self) -> Self {
        self.retry_after = Some(RETRY_SECONDS);
        self
    }

    /// 404: the object does not exist.
    #[must_use]
    pub fn not_found(kind: &Kind, name: &str) -> Self {
        Status::not_found(resource(kind), name).into()
    }

    /// 404: nothing is served under this path.
    #[must_use]
    pub fn no_such_path() -> Self {
        Status::no_such_resource().into()
    }

    /// 409: the name is taken.
    #[must_use]
    pub fn already_exists(kind: &Kind, name: &str) -> Self {
        Status::already_exists(resource(kind), name).into()
    }

    /// 409: the name is taken by an object that is being deleted.
    #[must_use]
    pub fn still_exists(kind: &Kind, name: &str) -> Self {
        let mut taken = Self::already_exists(kind, name);
        taken.status.message.insert_str(0, "object is being deleted: ");
        taken
    }

    /// 409: every generated name was taken.
    #[must_use]
    pub fn name_generation(kind: &Kind, name: &str) -> Self {
        Status::generate_name_conflict(resource(kind), name, RETRY_SECONDS).into()
    }

    /// 409: the request conflicts with the object's current state.
    #[must_use]
    pub fn conflict(kind: &Kind, name: &str, why: &str) -> Self {
        Status::conflict(resource(kind), name, why).into()
    }

    /// 409: the client's resource version is outdated.
    #[must_use]
    pub fn modified(kind: &Kind, name: &str) -> Self {
        Status::modified(resource(kind), name).into()
    }

    /// 409: a write without a resource version kept conflicting with other writes.
    #[must_use]
    pub fn contended(kind: &Kind, name: &str) -> Self {
        Self::conflict(kind, name, "the object was modified concurrently on every attempt; please try again").retry()
    }

    /// 422: the object is invalid.
    #[must_use]
    pub fn invalid(group: &str, kind: &str, name: &str, errors: &Errors) -> Self {
        Status::invalid(GroupResource::new(group, kind), name, errors).into()
    }

    /// 400.
    pub fn bad_request(message: impl Into<String>) -> Self {
        Status::bad_request(message).into()
    }

    /// 403 for an object: `<resource> "name" is forbidden: why`.
    pub fn forbidden(kind: &Kind, name: &str, why: impl std::fmt::Display) -> Self {
        Status::forbidden(resource(kind), name, why).into()
    }

    /// 403 for a non-resource path.
    #[must_use]
    pub fn forbidden_path(user: &str, verb: &str, path: &str) -> Self {
        let why = format!("User {user:?} cannot {verb} path {path:?}");
        Status::forbidden(GroupResource::new("", ""), "", why).into()
    }

    /// 401.
    #[must_use]
    pub fn unauthorized() -> Self {
        Status::unauthorized("Unauthorized").into()
    }

    /// 405.
    #[must_use]
    pub fn method_not_allowed() -> Self {
        let message = "the server does not allow this method on the requested resource";
        Status::failure(405, "MethodNotAllowed", message, Some(Details::default())).into()
    }

    /// 405 for a create while the kind's CRD is terminating.
    #[must_use]
    pub fn crd_terminating(kind: &Kind) -> Self {
        let message = "create not allowed while custom resource definition is terminating";
        let details = Details { kind: kind.plural().to_owned(), group: kind.group().to_owned(), ..Details::default() };
        Status::failure(405, "MethodNotAllowed", message, Some(details)).into()
    }

    /// 406.
    #[must_use]
    pub fn not_acceptable() -> Self {
        Status::not_acceptable(&OFFERED).into()
    }

    /// 406 for a watch.
    #[must_use]
    pub fn no_such_stream() -> Self {
        Status::not_acceptable(&STREAMED).into()
    }

    /// 415, listing the accepted media types.
    #[must_use]
    pub fn unsupported_media(accepted: &[&str]) -> Self {
        Status::unsupported_media_type(accepted).into()
    }

    /// 429.
    #[must_use]
    pub fn too_many_requests() -> Self {
        Status::too_many_requests("Too many requests, please try again later.", RETRY_SECONDS).into()
    }

    /// 410: the requested revision has been compacted.
    pub fn expired(message: impl Into<String>) -> Self {
        Status::expired(message).into()
    }

    /// 504: the requested revision has not been reached.
    #[must_use]
    pub fn too_large_version(requested: u64, newest: u64) -> Self {
        let causes = vec![Cause {
            reason: "ResourceVersionTooLarge".into(),
            message: "Too large resource version".into(),
            field: String::new(),
        }];
        let details = Details { causes, retry_after_seconds: RETRY_SECONDS, ..Details::default() };
        let message = format!("Timeout: Too large resource version: {requested}, current: {newest}");
        Status::failure(504, "Timeout", message, Some(details)).into()
    }

    /// 504: the request took too long.
    #[must_use]
    pub fn timeout() -> Self {
        Status::timeout("request did not complete within the allotted timeout", 0).into()
    }

    /// 503 with a `Retry-After` header.
    pub fn unavailable(message: impl Into<String>) -> Self {
        Self::from(Status::service_unavailable(message)).retry()
    }

    /// 500.
    pub fn internal(why: impl std::fmt::Display) -> Self {
        Status::internal_error(why).into()
    }

    /// Returns the Status as JSON.
    #[must_use]
    pub fn to_json(&self) -> Value {
        let mut status = api_json::to_value(&self.status).unwrap_or_default();
        if let Some(token) = &self.continue_token {
            status["metadata"] = json!({ "continue": token });
        }
        status
    }
}

impl From<ReadError> for ApiError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::NoQuorum(_) => Self::unavailable(format!("{error}; please try again or use another node")),
            ReadError::Ahead { requested: wanted, newest } => Self::too_large_version(wanted.0, newest.0),
        }
    }
}

impl From<WriteError> for ApiError {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::NotAccepted(_) => Self::unavailable(format!("the write was {error}; please try again")),
            WriteError::Unknown(_) => Status::timeout(&format!("the write's {error}"), 0).into(),
            WriteError::Full(_) => Status::failure(507, "InsufficientStorage", error.to_string(), None).into(),
        }
    }
}

impl From<WatchError> for ApiError {
    fn from(error: WatchError) -> Self {
        match error {
            WatchError::Compacted { .. } | WatchError::Lagged => Self::expired(error.to_string()),
            WatchError::Disconnected => Self::unavailable(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(error: ApiError, code: u16, reason: &str, message: &str) {
        let status = error.to_json();
        assert_eq!(status["code"], code);
        assert_eq!(status["reason"], reason);
        assert_eq!(status["message"], message);
    }

    #[test]
    fn messages_match_upstream() {
        let map = &api::kinds::config_map::CONFIG_MAP;
        let lease = &api::kinds::lease::LEASE;
        check(ApiError::not_found(map, "a"), 404, "NotFound", "configmaps \"a\" not found");
        check(ApiError::not_found(lease, "a"), 404, "NotFound", "leases.coordination.k8s.io \"a\" not found");
        check(ApiError::too_large_version(9, 3), 504, "Timeout", "Timeout: Too large resource version: 9, current: 3");
        let message = "forbidden: User \"u\" cannot get path \"/x\"";
        check(ApiError::forbidden_path("u", "get", "/x"), 403, "Forbidden", message);
    }
}
