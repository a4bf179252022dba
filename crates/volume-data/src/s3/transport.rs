//! The HTTP client that the caller provides.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};

use crate::store::FILE_BYTES_MAX;

/// Sends HTTP requests.
pub trait Transport: Send + Sync + 'static {
    /// Sends a request once and reads the whole response. `response_timeout` excludes the time that the bodies take.
    ///
    /// # Errors
    /// Fails if no complete response arrives. The error must not contain the URL's query, which has the signature.
    fn send(&self, request: Request<Bytes>, response_timeout: Duration) -> Result<Response<Bytes>, TransportError>;
}

/// Why no complete response arrived.
#[derive(Debug, thiserror::Error)]
pub enum TransportError {
    /// The connection failed, timed out or closed early. Only this error is retried.
    #[error("cannot reach the S3 server: {0}")]
    Network(io::Error),
    /// The server's certificate is not trusted, or the server does not support TLS.
    #[error("cannot reach the S3 server: {0}; check the URL and the CA certificates")]
    Tls(io::Error),
    /// The body is larger than [`FILE_BYTES_MAX`].
    #[error("the S3 server's response is larger than {} MiB", FILE_BYTES_MAX >> 20)]
    TooLarge,
    /// The job was stopped.
    #[error("cancelled")]
    Cancelled,
}
