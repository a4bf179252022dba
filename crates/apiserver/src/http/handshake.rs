//! Starts a client connection: a relaying member's preamble, if there is one, and then the TLS handshake.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use connection_budget::{Cost, Permit, Source};
use rustls::server::Acceptor;
use tls_compat::ServerConfigs;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;

/// How much is read from a client after its handshake was rejected.
const DISCARDED_BYTES_MAX: u64 = 64 << 10;

/// The other end of a connection.
#[derive(Clone, Copy, Debug)]
pub enum Remote {
    /// A stream without an address.
    Unknown,
    /// A client, or a proxy that passes on whatever its clients send.
    Client(SocketAddr),
    /// A member's address. The client that it names in a preamble gets its own share of the connections. That name
    /// is used for nothing else, because pods can connect from their node's address.
    Member(SocketAddr),
}

impl Remote {
    pub(super) fn address(self) -> Option<SocketAddr> {
        match self {
            Self::Unknown => None,
            Self::Client(address) | Self::Member(address) => Some(address),
        }
    }
}

/// A connection before its handshake.
pub(super) struct Accepted {
    pub(super) remote: Remote,
    pub(super) permit: Permit,
    pub(super) tls: Arc<ServerConfigs>,
}

impl Accepted {
    /// Performs the handshake. TLS state is boxed, and allocated only when the client has sent something.
    pub(super) async fn handshake<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        mut stream: S,
    ) -> io::Result<Box<TlsStream<S>>> {
        let mut first = stream.read_u8().await?;
        if first == Source::PREAMBLE_TAG {
            let mut named = [0; 8];
            stream.read_exact(&mut named).await?;
            if matches!(self.remote, Remote::Member(_)) {
                self.permit.set_source(Source::from_preamble(named));
            }
            first = stream.read_u8().await?;
        }

        let _buffers = self.permit.charge(Cost::TLS_HANDSHAKE);
        Box::pin(self.accept(first, stream)).await
    }

    async fn accept<S: AsyncRead + AsyncWrite + Unpin>(&self, first: u8, stream: S) -> io::Result<Box<TlsStream<S>>> {
        let mut acceptor = Acceptor::default();
        acceptor.read_tls(&mut &[first][..])?;

        let mut hello = LazyConfigAcceptor::new(acceptor, stream);
        let (error, rejected) = match (&mut hello).await {
            Ok(start) => {
                let config = self.tls.select(start.client_hello().named_groups().unwrap_or_default());
                match start.into_stream(config.clone()).into_fallible().await {
                    Ok(stream) => return Ok(Box::new(stream)),
                    Err((error, stream)) => (error, Some(stream)),
                }
            }
            Err(error) => (error, hello.take_io()),
        };

        if let Some(stream) = rejected {
            drop(close_after_client(stream).await);
        }
        Err(error)
    }
}

/// Lets a client read the alert, such as that its certificate has expired. In TLS 1.3 it has already begun to send its
/// request, and would otherwise report only a broken pipe.
async fn close_after_client<S: AsyncRead + AsyncWrite + Unpin>(mut stream: S) -> io::Result<u64> {
    stream.shutdown().await?;
    tokio::io::copy(&mut stream.take(DISCARDED_BYTES_MAX), &mut tokio::io::sink()).await
}
