//! Registry credentials and pull errors.

mod secrets;

use std::fmt;

pub use secrets::{PullSecrets, SecretsError};

use crate::RuntimeError;

/// Credentials for a registry. `Debug` omits the secrets.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Credentials {
    /// The user name.
    pub username: String,
    /// The password or access token.
    pub password: String,
    /// A refresh token for the registry's authorization server. It is tried before the password.
    pub identity_token: Option<String>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("username", &self.username).finish_non_exhaustive()
    }
}

/// The reason why a pull failed. The messages match other runtimes, without the `rpc error` prefix.
#[derive(Debug, thiserror::Error)]
pub enum PullError {
    /// The reference is invalid. Retrying cannot help.
    #[error("failed to pull and unpack image {reference:?}: failed to parse reference: {reason}")]
    InvalidReference {
        /// The reference as given.
        reference: String,
        /// Why it is invalid.
        reason: String,
    },
    /// The registry has no such image.
    #[error(
        "failed to pull and unpack image {reference:?}: failed to resolve reference {reference:?}: {reference}: not found"
    )]
    NotFound {
        /// The full reference.
        reference: String,
    },
    /// The registry has no such image, and a mirror that might have it has failed.
    #[error(
        "failed to pull and unpack image {reference:?}: failed to resolve reference {reference:?}: {reference}: not \
         found; {mirrors}"
    )]
    NotFoundAfterMirrors {
        /// The full reference.
        reference: String,
        /// The mirrors and their errors.
        mirrors: String,
    },
    /// The registry requires authentication or denied access.
    #[error(
        "failed to pull and unpack image {reference:?}: failed to resolve reference {reference:?}: pull access denied, \
         repository does not exist or may require authorization: {reason}"
    )]
    Unauthorized {
        /// The full reference.
        reference: String,
        /// The registry's error message.
        reason: String,
    },
    /// The registry is unreachable or does not respond as a registry. A retry may help.
    #[error("failed to pull and unpack image {reference:?}: failed to do request: {reason}")]
    Unreachable {
        /// The full reference.
        reference: String,
        /// The underlying error.
        reason: String,
    },
    /// The registry's response is unusable.
    #[error("failed to pull and unpack image {reference:?}: {reason}")]
    Unusable {
        /// The full reference.
        reference: String,
        /// Why it is unusable.
        reason: String,
    },
    /// The image exists only for other platforms.
    #[error("failed to pull and unpack image {reference:?}: no match for platform in manifest: not found")]
    Platform {
        /// The full reference.
        reference: String,
    },
    /// The runtime could not store the image.
    #[error("failed to pull and unpack image {reference:?}: {source}")]
    Runtime {
        /// The full reference.
        reference: String,
        /// The underlying error.
        source: RuntimeError,
    },
}

impl PullError {
    /// Returns a `map_err` function for a failure to write the pull record. The image is then not used.
    pub fn record_failed(reference: &str) -> impl Fn(std::io::Error) -> Self + '_ {
        move |error| Self::Unusable {
            reference: reference.to_owned(),
            reason: format!("cannot record the pull: {error}"),
        }
    }

    /// Returns a `map_err` function for a runtime error.
    pub(crate) fn runtime(reference: &str) -> impl Fn(RuntimeError) -> Self + '_ {
        move |source| Self::Runtime { reference: reference.to_owned(), source }
    }
}
