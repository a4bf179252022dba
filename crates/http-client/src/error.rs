//! The reasons why a request gets no response.

use std::io;
use std::time::Duration;

/// A failed request. The message includes the cause, but no password, path or query.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The request's URL is unusable.
    #[error("invalid URL: expected http:// or https:// and a host")]
    InvalidUrl,
    /// The named variable or setting is not a proxy's URL.
    #[error("{0} is invalid: expected an http://, https:// or socks5:// URL, with any password percent-encoded")]
    InvalidProxy(&'static str),
    /// The name did not resolve, or no address accepted the connection.
    #[error("dial tcp {address}: {cause}")]
    Connect {
        /// The server's `host:port`.
        address: String,
        /// The resolver's, kernel's or [`crate::Dialer`]'s message.
        cause: String,
    },
    /// The proxy is unreachable, or did not open a tunnel.
    #[error("proxy {address}: {cause} (add the server to NO_PROXY to connect directly)")]
    Proxy {
        /// The proxy's `host:port`.
        address: String,
        /// The connection error or the proxy's status.
        cause: String,
    },
    /// The TLS handshake with the server failed.
    #[error("tls: {0}")]
    Tls(io::Error),
    /// The connection broke, or the response is not HTTP.
    #[error("{}", causes(.0))]
    Http(hyper::Error),
    /// The server sent nothing for this long.
    #[error("no response within {0:?}")]
    TimedOut(Duration),
    /// The body exceeds this many bytes.
    #[error("the response is larger than {0} bytes")]
    TooLarge(usize),
}

impl Error {
    /// Returns whether the server is not trusted or does not speak TLS. An outage causes neither.
    pub fn is_tls_mismatch(&self) -> bool {
        use rustls::Error::{InvalidCertificate, InvalidMessage, PeerIncompatible};

        let Self::Tls(error) = self else { return false };
        let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
        matches!(cause, Some(InvalidCertificate(_) | InvalidMessage(_) | PeerIncompatible(_)))
    }

    /// Returns whether the server accepted the connection and then dropped it.
    pub fn is_interruption(&self) -> bool {
        match self {
            Self::Http(error) => !error.is_parse(),
            Self::Tls(error) => matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset),
            _ => false,
        }
    }
}

/// Joins the messages of an error and its sources. hyper's own messages omit the cause.
pub(crate) fn causes(error: &dyn std::error::Error) -> String {
    let chain = std::iter::successors(Some(error), |error| error.source());
    chain.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}
