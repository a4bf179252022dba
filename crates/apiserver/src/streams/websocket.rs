//! The server side of a WebSocket, over tokio-tungstenite, and Kubernetes' numbered channels within its messages.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::{SinkExt, StreamExt};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::error::ProtocolError;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};

/// Maximum size of a received message. Clients send about 32 KiB at a time.
const MESSAGE_BYTES_MAX: usize = 1 << 20;

/// The size of a TLS record. Even an idle socket has this buffer.
const READ_BUFFER_BYTES: usize = 16 << 10;

/// Maximum number of pongs that are buffered for a client that does not read. Each has at most 127 bytes.
const UNSENT_PONGS_MAX: usize = 1024;

/// A close frame has 125 bytes, of which the status takes two (RFC 6455 §5.5).
const CLOSE_REASON_BYTES_MAX: usize = 123;

/// Appended to the client's key (RFC 6455 §1.3).
const GUID: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// How long to wait for the client's close frame.
pub(super) const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the `Sec-WebSocket-Accept` value for a client's key.
pub(super) fn accept(key: &str) -> String {
    let joined = format!("{key}{GUID}");
    STANDARD.encode(ring::digest::digest(&ring::digest::SHA1_FOR_LEGACY_USE_ONLY, joined.as_bytes()))
}

/// An upgraded connection. It can receive and send at the same time, but only within one task.
pub(super) struct WebSocket<S> {
    /// Locked only while it is polled. The halves of `split` would give no access to the connection for a shutdown.
    stream: Mutex<WebSocketStream<S>>,
    /// The number of pings since everything was last sent.
    unsent_pongs: AtomicUsize,
}

impl<S: AsyncRead + AsyncWrite + Unpin> WebSocket<S> {
    pub(super) async fn new(io: S) -> Self {
        let config = WebSocketConfig::default()
            .read_buffer_size(READ_BUFFER_BYTES)
            .max_frame_size(Some(MESSAGE_BYTES_MAX))
            .max_message_size(Some(MESSAGE_BYTES_MAX));
        let stream = WebSocketStream::from_raw_socket(io, Role::Server, Some(config)).await;
        Self { stream: Mutex::new(stream), unsent_pongs: AtomicUsize::new(0) }
    }

    /// Returns the next text or binary message, or `None` when the client has closed the connection. Pings get their
    /// pongs only while this is being awaited.
    pub(super) async fn receive(&self) -> io::Result<Option<Bytes>> {
        loop {
            match poll_fn(|cx| self.stream.lock().poll_next_unpin(cx)).await {
                Some(Ok(message @ (Message::Text(_) | Message::Binary(_)))) => return Ok(Some(message.into_data())),
                Some(Ok(Message::Ping(_))) => self.limit_pongs().await?,
                Some(Ok(Message::Pong(_) | Message::Frame(_))) => {}
                Some(Ok(Message::Close(_))) | None => return Ok(None),
                Some(Err(error)) if is_disconnect(&error) => return Ok(None),
                Some(Err(error)) => return Err(io::Error::other(error)),
            }
        }
    }

    /// Counts a ping, and waits for the buffered pongs to be sent if there are too many. The library buffers a pong for
    /// every ping, and its own limit on that buffer would also limit the size of the messages that are sent.
    async fn limit_pongs(&self) -> io::Result<()> {
        if self.unsent_pongs.fetch_add(1, Ordering::Relaxed) >= UNSENT_PONGS_MAX {
            self.flush().await?;
        }
        Ok(())
    }

    pub(super) async fn send_binary(&self, data: Bytes) -> io::Result<()> {
        self.send(Message::Binary(data)).await
    }

    pub(super) async fn send_text(&self, text: String) -> io::Result<()> {
        self.send(Message::text(text)).await
    }

    /// Sends data on a numbered channel. For text-only clients, the number is a character and the data is base64.
    pub(super) async fn send_numbered(&self, channel: u8, data: &[u8], is_text: bool) -> io::Result<()> {
        if !is_text {
            return self.send_binary([&[channel][..], data].concat().into()).await;
        }

        // A client can request more channels than there are characters. Wrap instead of panicking.
        let channel = char::from(b'0'.wrapping_add(channel));
        self.send_text(format!("{channel}{}", STANDARD.encode(data))).await
    }

    /// Sends a close frame with the normal status. Any other status fails the client's command.
    pub(super) async fn close(&self) -> io::Result<()> {
        self.send(Message::Close(Some(CloseFrame { code: CloseCode::Normal, reason: "".into() }))).await
    }

    /// Sends a close frame with the status for a failure of the server.
    pub(super) async fn close_with_error(&self, reason: &str) -> io::Result<()> {
        let reason = reason[..reason.floor_char_boundary(CLOSE_REASON_BYTES_MAX)].into();
        self.send(Message::Close(Some(CloseFrame { code: CloseCode::Error, reason }))).await
    }

    /// Closes the sending half of the connection. Messages can still be received.
    pub(super) async fn shutdown(&self) -> io::Result<()> {
        poll_fn(|cx| Pin::new(self.stream.lock().get_mut()).poll_shutdown(cx)).await
    }

    async fn send(&self, message: Message) -> io::Result<()> {
        poll_fn(|cx| self.stream.lock().poll_ready_unpin(cx)).await.map_err(io::Error::other)?;
        self.stream.lock().start_send_unpin(message).map_err(io::Error::other)?;
        self.flush().await
    }

    async fn flush(&self) -> io::Result<()> {
        poll_fn(|cx| self.stream.lock().poll_flush_unpin(cx)).await.map_err(io::Error::other)?;
        self.unsent_pongs.store(0, Ordering::Relaxed);
        Ok(())
    }
}

/// Returns whether the client only left out the close frame, or the TLS alert that ends a connection.
fn is_disconnect(error: &Error) -> bool {
    match error {
        Error::Protocol(ProtocolError::ResetWithoutClosingHandshake) => true,
        Error::Io(error) => error.kind() == io::ErrorKind::UnexpectedEof,
        _ => false,
    }
}

/// Splits a client's message into its channel number and data.
pub(super) fn numbered(message: &Bytes, is_text: bool) -> Option<(u8, Bytes)> {
    let first = *message.first()?;
    match is_text {
        true => Some((first.checked_sub(b'0')?, STANDARD.decode(&message[1..]).ok()?.into())),
        false => Some((first, message.slice(1..))),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex, join, sink};
    use tokio::time::timeout;

    use super::*;

    const PING: u8 = 0x89;

    /// Returns a client's frame with a zero mask. `first` holds the FIN bit and the opcode.
    fn frame(first: u8, payload: &[u8]) -> Vec<u8> {
        let length = match u8::try_from(payload.len()) {
            Ok(short @ ..126) => vec![0x80 | short],
            _ => [&[0xff][..], &(payload.len() as u64).to_be_bytes()].concat(),
        };
        [&[first][..], &length, &[0; 4], payload].concat()
    }

    async fn receive_all(frames: &[Vec<u8>]) -> io::Result<Vec<Bytes>> {
        let bytes = frames.concat();
        let socket = WebSocket::new(join(&bytes[..], sink())).await;

        let mut messages = Vec::new();
        while let Some(message) = socket.receive().await? {
            messages.push(message);
        }
        Ok(messages)
    }

    #[test]
    fn accept_key_matches_rfc() {
        assert_eq!(accept("dGhlIHNhbXBsZSBub25jZQ=="), "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
    }

    #[tokio::test]
    async fn receives_data_until_a_close_frame_or_a_disconnect() {
        assert_eq!(receive_all(&[frame(0x82, b"ab"), frame(0x81, b"")]).await.unwrap(), ["ab", ""]);

        let fragments = [frame(0x02, b"a"), frame(PING, b"p"), frame(0x00, b"b"), frame(0x80, b"c")];
        assert_eq!(receive_all(&fragments).await.unwrap(), ["abc"]);

        let closed = [frame(0x8a, b""), frame(0x88, b"\x03\xe8"), frame(0x82, b"late")];
        assert!(receive_all(&closed).await.unwrap().is_empty());
    }

    #[tokio::test]
    async fn limits_the_size_of_messages() {
        let largest = vec![0; MESSAGE_BYTES_MAX];
        assert_eq!(receive_all(&[frame(0x82, &largest)]).await.unwrap()[0].len(), MESSAGE_BYTES_MAX);
        assert!(receive_all(&[frame(0x82, &vec![0; MESSAGE_BYTES_MAX + 1])]).await.is_err());
        assert!(receive_all(&[frame(0x02, &largest), frame(0x80, b"a")]).await.is_err());
    }

    #[tokio::test]
    async fn responds_to_a_ping_while_it_waits_for_data() {
        let (server, mut client) = duplex(1 << 10);
        let socket = WebSocket::new(server).await;
        let ping = async move {
            client.write_all(&frame(PING, b"p")).await.unwrap();
            let mut pong = [0; 3];
            client.read_exact(&mut pong).await.unwrap();
            pong
        };

        let (received, pong) = tokio::join!(socket.receive(), ping);
        assert_eq!(received.unwrap(), None);
        assert_eq!(pong, [0x8a, 1, b'p']);
    }

    #[tokio::test(start_paused = true)]
    async fn buffers_only_some_pongs_for_a_client_that_does_not_read() {
        for (pings, keeps_reading) in [(UNSENT_PONGS_MAX, true), (2 * UNSENT_PONGS_MAX, false)] {
            let bytes = [frame(PING, b"p").repeat(pings), frame(0x82, b"a")].concat();
            let (unread, _client) = duplex(1);
            let socket = WebSocket::new(join(&bytes[..], unread)).await;
            assert_eq!(timeout(CLOSE_TIMEOUT, socket.receive()).await.is_ok(), keeps_reading, "{pings}");
        }
    }

    #[tokio::test]
    async fn receives_after_closing_its_own_half() {
        let (server, mut client) = duplex(1 << 10);
        let socket = WebSocket::new(server).await;
        socket.close().await.unwrap();
        socket.shutdown().await.unwrap();

        let mut sent = Vec::new();
        client.read_to_end(&mut sent).await.unwrap();
        assert_eq!(sent, [0x88, 2, 3, 0xe8]);

        client.write_all(&[frame(PING, b""), frame(0x82, b"a")].concat()).await.unwrap();
        assert_eq!(socket.receive().await.unwrap().unwrap(), "a");
    }
}
