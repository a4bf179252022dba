//! The reasons why a request to a registry fails.

use http::{Response, StatusCode, Uri};
use http_client::Body;
use serde::Deserialize;

use super::JSON_TIMEOUT;
use crate::PullError;
use image_format::go_json;

/// Maximum bytes read from an error response.
const ERROR_BYTES_MAX: usize = 16 << 10;

#[derive(Debug, thiserror::Error)]
pub(super) enum FetchError {
    #[error("{url:?}: {cause}")]
    Request { url: String, cause: http_client::Error },
    #[error(transparent)]
    Body(#[from] http_client::Error),
    #[error("unexpected status: {status} from {url:?}{}", .message.as_ref().map(|text| format!(": {text}")).unwrap_or_default())]
    Status { url: String, status: StatusCode, message: Option<String> },
    #[error("authorization failed: {0}")]
    Challenge(&'static str),
    #[error("failed to fetch {kind} token: {cause}")]
    Token { kind: &'static str, cause: Box<Self> },
    /// The server does not follow the protocol.
    #[error("{0}")]
    Protocol(&'static str),
    #[error("invalid request: {0}")]
    InvalidRequest(#[from] http::Error),
    #[error("no configured host has the required capability")]
    NoHost,
    /// Every host has failed, and `mirrors` describes the failures of the mirrors among them.
    #[error("{last}; {mirrors}")]
    WithMirrors { last: Box<Self>, mirrors: String },
}

#[derive(Deserialize)]
struct ErrorResponse {
    errors: Vec<RegistryError>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct RegistryError {
    code: String,
    message: String,
}

impl FetchError {
    /// Describes an unsuccessful response, with the registry's message if it has one.
    pub(super) async fn of_response(url: &Uri, response: Response<Body>) -> Self {
        let status = response.status();
        let body = response.into_body().read_within(ERROR_BYTES_MAX, JSON_TIMEOUT).await.unwrap_or_default();
        let errors = go_json::from_slice(&body).map(|parsed: ErrorResponse| parsed.errors).unwrap_or_default();
        let message = errors.first().map(|error| format!("{}: {}", error.code.to_lowercase(), error.message));

        Self::Status { url: redact(url), status, message }
    }

    /// Returns whether a working server rejected the request, as opposed to being down or overloaded.
    pub(super) fn is_rejection(&self) -> bool {
        matches!(self, Self::Status { status, .. } if status.is_client_error() && !is_throttled(*status))
    }

    /// Returns whether other credentials could help.
    pub(super) fn is_denial(&self) -> bool {
        match self {
            Self::Status { status, .. } => matches!(*status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN),
            Self::Token { cause, .. } => cause.is_rejection(),
            _ => false,
        }
    }

    /// Converts this error to the failure of a pull of `reference`.
    pub(super) fn for_image(self, reference: &str) -> PullError {
        let reference = reference.to_owned();
        let reason = self.to_string();

        match self {
            Self::WithMirrors { last, mirrors } => with_mirrors(last.for_image(&reference), mirrors),
            Self::Status { status: StatusCode::NOT_FOUND, .. } => PullError::NotFound { reference },
            Self::Status { status: status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN), message, .. } => {
                let message = message.unwrap_or_else(|| status.to_string());
                PullError::Unauthorized { reference, reason: format!("server message: {message}") }
            }
            Self::Token { cause, .. } if cause.is_rejection() => {
                PullError::Unauthorized { reference, reason: format!("authorization failed: {reason}") }
            }
            Self::Challenge(_) => PullError::Unauthorized { reference, reason },
            Self::InvalidRequest(_) | Self::NoHost => PullError::Unusable { reference, reason },
            _ => PullError::Unreachable { reference, reason },
        }
    }
}

/// Adds a note on mirrors to an error, and keeps its kind.
pub(super) fn with_mirrors(mut error: PullError, mirrors: String) -> PullError {
    match &mut error {
        PullError::NotFound { reference } => {
            return PullError::NotFoundAfterMirrors { reference: std::mem::take(reference), mirrors };
        }
        PullError::Unauthorized { reason, .. }
        | PullError::Unreachable { reason, .. }
        | PullError::Unusable { reason, .. } => *reason = format!("{reason}; {mirrors}"),
        _ => {}
    }
    error
}

pub(super) fn is_throttled(status: StatusCode) -> bool {
    matches!(status, StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS)
}

/// Removes the parts of a URL that can hold a password or a signature, because errors end up in Events.
pub(super) fn redact(url: &Uri) -> String {
    let host = url.authority().and_then(|authority| authority.as_str().rsplit('@').next());
    format!("{}://{}{}", url.scheme_str().unwrap_or_default(), host.unwrap_or_default(), url.path())
}
