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
use tokio::sync::mpsc;
use tokio::time::timeout;
use tracing::debug;

use super::upgrade::{Transport, UNNAMED};
use super::websocket::{CLOSE_TIMEOUT, Message, NORMAL, Reader, Writer};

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

/// Waits for the upgrade, then sends all parts.
pub(super) async fn send(upgrade: OnUpgrade, form: Form, parts: BoxStream<'static, Bytes>) {
    let sent = async { serve(TokioIo::new(upgrade.await.map_err(io::Error::other)?), form, parts).await };
    let _ = sent.await.inspect_err(|error| debug!(%error, "WebSocket stream failed"));
}

async fn serve<S: AsyncRead + AsyncWrite>(io: S, form: Form, parts: impl Stream<Item = Bytes>) -> io::Result<()> {
    let (reader, writer) = tokio::io::split(io);
    let (mut reader, mut writer) = (Reader::new(reader), Writer(writer));
    let (pongs, mut pinged) = mpsc::channel(1);
    let reading = async {
        // Data from the client is ignored.
        while let Some(message) = reader.next().await? {
            if let Message::Ping(payload) = message {
                let _ = pongs.try_send(payload);
            }
        }
        Ok::<_, io::Error>(())
    };
    let writing = async {
        tokio::pin!(parts);
        if form != Form::Event {
            // Some clients wait for an initial message to know that they are connected.
            write(&mut writer, form, &[]).await?;
        }
        loop {
            tokio::select! {
                Some(payload) = pinged.recv() => writer.pong(&payload).await?,
                part = parts.next() => match part {
                    Some(part) => write(&mut writer, form, &part).await?,
                    None => return writer.close(NORMAL).await,
                },
            }
        }
    };
    tokio::pin!(reading);
    tokio::select! {
        read = &mut reading => return read,
        written = writing => written?,
    }
    // Wait for the client's close frame, because closing first could discard what was sent.
    timeout(CLOSE_TIMEOUT, reading).await.unwrap_or(Ok(()))
}

async fn write<W: AsyncWrite + Unpin>(writer: &mut Writer<W>, form: Form, part: &[u8]) -> io::Result<()> {
    match form {
        Form::Bytes => writer.binary(part, &[]).await,
        Form::Base64 => writer.text(&STANDARD.encode(part)).await,
        Form::Event => writer.text(&String::from_utf8_lossy(part)).await,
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
        let (served, received) = tokio::join!(serve(server, form, log), reading);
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
