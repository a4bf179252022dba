//! Sends a read-only stream as WebSocket messages, until it ends or the client disconnects.

use std::io;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tracing::debug;

use super::upgrade::{Transport, UNNAMED};
use super::websocket::{CLOSE_TIMEOUT, WebSocket};

/// The subprotocol for text-only clients: messages are base64.
pub(super) const TEXT_PROTOCOL: &str = "base64.binary.k8s.io";

/// All supported subprotocols.
pub(super) const PROTOCOLS: &[&str] = &["binary.k8s.io", TEXT_PROTOCOL, UNNAMED];

/// The message format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// Binary log data.
    Bytes,
    /// Log data in base64, for text-only clients.
    Base64,
    /// A watch event in JSON.
    Event,
}

impl Form {
    /// Returns the log format for the negotiated subprotocol.
    pub(super) fn of(transport: &Transport) -> Self {
        if *transport == Transport::WebSocket(TEXT_PROTOCOL) { Self::Base64 } else { Self::Bytes }
    }
}

/// Waits for the upgrade, then sends all parts. An error closes the socket with a status that reports it.
pub(super) async fn send(upgrade: OnUpgrade, form: Form, parts: BoxStream<'static, io::Result<Bytes>>) {
    let sent = async { serve(TokioIo::new(upgrade.await.map_err(io::Error::other)?), form, parts).await };
    let _ = sent.await.inspect_err(|error| debug!(%error, "WebSocket stream failed"));
}

async fn serve<S>(io: S, form: Form, parts: impl Stream<Item = io::Result<Bytes>>) -> io::Result<()>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let socket = WebSocket::new(io).await;
    let reading = async {
        // Data from the client is ignored.
        while socket.receive().await?.is_some() {}
        Ok::<_, io::Error>(())
    };

    let writing = async {
        if form != Form::Event {
            // Some clients wait for an initial message to know that they are connected.
            write(&socket, form, Bytes::new()).await?;
        }

        tokio::pin!(parts);
        while let Some(part) = parts.next().await {
            match part {
                Ok(part) => write(&socket, form, part).await?,
                Err(error) => return socket.close_with_error(&error.to_string()).await,
            }
        }
        socket.close().await
    };

    tokio::pin!(reading);
    tokio::select! {
        read = &mut reading => return read,
        written = writing => written?,
    }

    // Wait for the client's close frame, because closing first could discard what was sent.
    timeout(CLOSE_TIMEOUT, reading).await.unwrap_or(Ok(()))
}

async fn write<S: AsyncRead + AsyncWrite + Unpin>(socket: &WebSocket<S>, form: Form, part: Bytes) -> io::Result<()> {
    match form {
        Form::Bytes => socket.send_binary(part).await,
        Form::Base64 => socket.send_text(STANDARD.encode(part)).await,
        Form::Event => socket.send_text(String::from_utf8_lossy(&part).into_owned()).await,
    }
}

#[cfg(test)]
mod tests {
    use futures::stream;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    async fn check(form: Form, expect: &[u8]) {
        let (server, mut client) = duplex(1 << 10);
        let reading = async {
            let mut received = vec![0; expect.len()];
            client.read_exact(&mut received).await.expect("the log");
            client.write_all(&[0x88, 0x80, 0, 0, 0, 0]).await.expect("taken");
            received
        };
        let log = stream::iter([Bytes::from_static(b"a\n"), Bytes::from_static(b"b\n")]);
        let (served, received) = tokio::join!(serve(server, form, log.map(Ok)), reading);
        served.expect("serving succeeds");
        assert_eq!(received, expect);
    }

    #[tokio::test]
    async fn sends_parts_as_messages_after_initial_one() {
        check(Form::Bytes, b"\x82\x00\x82\x02a\n\x82\x02b\n\x88\x02\x03\xe8").await;
        check(Form::Base64, b"\x81\x00\x81\x04YQo=\x81\x04Ygo=\x88\x02\x03\xe8").await;
        check(Form::Event, b"\x81\x02a\n\x81\x02b\n\x88\x02\x03\xe8").await;
    }
}
