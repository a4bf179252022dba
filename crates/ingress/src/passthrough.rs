//! TLS passthrough: reads the SNI name from the ClientHello (RFC 6066, section 3) and forwards a whole stream to a
//! backend, either as it is or decrypted.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use ingress_core::{Rule, host};
use rustls::server::Acceptor;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tracing::debug;

use crate::upstreams::{Choice, Preference};
use crate::{State, tunnel};

/// Maximum bytes read to find the SNI name: one TLS record.
const HELLO_BYTES: usize = 17 << 10;

/// Backend connect timeout.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum endpoints tried.
const TRIES: usize = 4;

/// A connection that replays the bytes that were already read.
pub(crate) struct Replayed {
    first: Bytes,
    stream: TcpStream,
}

/// Reads the ClientHello and returns the SNI name, which is empty if there is none.
pub(crate) async fn read_client_hello(mut stream: TcpStream) -> io::Result<(Replayed, String)> {
    let mut acceptor = Acceptor::default();
    let mut received = BytesMut::new();

    loop {
        let before = received.len();
        if before >= HELLO_BYTES || stream.read_buf(&mut received).await? == 0 {
            return Err(io::ErrorKind::InvalidData.into());
        }

        let mut new = &received[before..];
        while !new.is_empty() {
            acceptor.read_tls(&mut new)?;
        }

        match acceptor.accept() {
            Ok(None) => {}
            Ok(Some(accepted)) => {
                let name = host::of_authority(accepted.client_hello().server_name().unwrap_or_default());
                return Ok((Replayed { first: received.freeze(), stream }, name));
            }
            Err((error, _)) => return Err(io::Error::other(error)),
        }
    }
}

/// Relays bytes between the client and one of the rule's backends.
pub(crate) async fn pass(state: &Arc<State>, rule: &Rule, mut client: impl AsyncRead + AsyncWrite + Unpin) {
    let Some(backend) = rule.choose(|total| rand::random_range(0..total)) else { return };
    let Ok(tls) = backend.tls.as_ref().map(|settings| state.client_tls(settings)).transpose() else { return };

    let mut tried = Vec::new();
    while tried.len() < TRIES {
        let next = state.upstream(backend).await.and_then(|upstream| upstream.choose(&tried, Preference::RoundRobin));
        let Some(Choice { endpoint, .. }) = next else { return };

        if let Ok(Ok(mut stream)) = timeout(CONNECT_TIMEOUT, endpoint.open_stream(tls.as_ref())).await {
            if let Err(error) = tunnel::relay(&mut client, &mut stream, None).await {
                debug!(%error, "TLS passthrough connection failed");
            }
            return;
        }

        endpoint.mark_failed();
        tried.push(endpoint.address);
    }
}

impl AsyncRead for Replayed {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.first.has_remaining() {
            let count = self.first.len().min(into.remaining());
            into.put_slice(&self.first.split_to(count));
            if self.first.is_empty() {
                // Free the buffer, because the connection may last for days.
                self.first = Bytes::new();
            }
            return Poll::Ready(Ok(()));
        }
        Pin::new(&mut self.stream).poll_read(cx, into)
    }
}

impl AsyncWrite for Replayed {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
