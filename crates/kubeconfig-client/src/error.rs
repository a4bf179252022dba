//! The reasons why a kubeconfig is unusable or a request fails.

use std::fmt::Display;

use http::StatusCode;

/// A failure to load a kubeconfig or to send a request. The message includes the cause, but no credentials.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file or field cannot be read or parsed.
    #[error("{subject}: {cause}")]
    Invalid {
        /// The file's path or the field's name.
        subject: String,
        /// The message of the parser or the kernel.
        cause: String,
    },
    /// No context, cluster or user has the name.
    #[error("the kubeconfig has no {0} {1:?}")]
    Missing(&'static str, String),
    /// Neither the caller nor the file chose a context.
    #[error("the file has no current-context: check that it is a kubeconfig, or name a context")]
    NoContext,
    /// The user's entry has this field.
    #[error("the kubeconfig uses {0:?}, which mesh does not support")]
    Unsupported(&'static str),
    /// The cluster's entry disables verification.
    #[error(
        "the kubeconfig uses \"insecure-skip-tls-verify\", which mesh does not support: set certificate-authority \
         instead"
    )]
    Unverified,
    /// The request got no response, and by this machine's clock the client certificate is no longer valid. If that
    /// clock is ahead, the server may have carried out the request.
    #[error(
        "the kubeconfig's client certificate expired on {}: `mesh kubeconfig` as root on a node prints a new one",
        .0.strftime("%Y-%m-%d")
    )]
    Expired(jiff::Timestamp),
    /// The request got no response.
    #[error("cannot connect to {authority}: {cause}")]
    Unreachable {
        /// The server's `host:port`.
        authority: String,
        /// Why the connection failed.
        cause: http_client::Error,
    },
    /// The connection broke. The server may have carried out the request.
    #[error(transparent)]
    Interrupted(#[from] http_client::Error),
    /// The server rejected the request.
    #[error("{message}")]
    Status {
        /// The response's status.
        code: StatusCode,
        /// The message of the response's Status object.
        message: String,
    },
}

impl Error {
    /// Returns the status with which the server rejected the request.
    pub fn code(&self) -> Option<StatusCode> {
        match self {
            Self::Status { code, .. } => Some(*code),
            _ => None,
        }
    }

    pub(crate) fn invalid(subject: impl Display, cause: impl Display) -> Self {
        Self::Invalid { subject: subject.to_string(), cause: cause.to_string() }
    }
}
