//! Runs a command in a pod, over the WebSocket protocol `v4.channel.k8s.io`.
//!
//! Every API server and runtime supports that version. It cannot close standard input, so each command must know where
//! its input ends.

use std::io;

use api_json::Value;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf, Bytes};
use futures::stream::{SplitSink, SplitStream};
use futures::{SinkExt, StreamExt};
use go_compat::url::escape;
use http::{Method, Request, header};
use import_core::Resource;
use kubeconfig_client::Stream;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::error::ProtocolError;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{self, Message};

use crate::Error;
use crate::cluster::{Cluster, path, text};

pub(super) const CONTAINER: &str = "copy";

const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const STATUS: u8 = 3;

/// The most that is read or sent at a time.
const CHUNK_BYTES: usize = 128 << 10;

/// Servers send 32 KiB at a time.
const RECEIVED_BYTES_MAX: usize = 4 << 20;

/// Limits the pongs that wait behind a chunk while the server is not reading.
const UNSENT_BYTES_MAX: usize = 1 << 20;

/// The most that is retained of standard error and of the exit status.
const MESSAGE_BYTES_MAX: usize = 64 << 10;

pub(super) struct Process {
    pub(super) input: Input,
    pub(super) output: Output,
}

impl Process {
    /// Starts a command. `description` names the pod in errors.
    pub(super) async fn start(
        cluster: &Cluster,
        pod: &Resource,
        description: &str,
        command: &[&str],
    ) -> Result<Self, Error> {
        let command: String = command.iter().map(|word| format!("&command={}", escape(word))).collect();
        let url = format!("{}/exec?container={CONTAINER}&stdin=true&stdout=true&stderr=true{command}", path(pod));
        let request = Request::get(&url)
            .header(header::UPGRADE, "websocket")
            .header(header::SEC_WEBSOCKET_VERSION, "13")
            .header(header::SEC_WEBSOCKET_KEY, STANDARD.encode(uuid::Uuid::new_v4().as_bytes()))
            .header(header::SEC_WEBSOCKET_PROTOCOL, "v4.channel.k8s.io")
            .body(Bytes::new())
            .map_err(|cause| Error::Exec { pod: description.to_owned(), cause: io::Error::other(cause) })?;

        let stream = cluster.server.upgrade(request).await.map_err(|cause| cluster.error(&Method::GET, &url, cause))?;
        let (writer, reader) = websocket(stream).await.split();
        Ok(Self { input: Input(Some(writer)), output: Output::new(reader, description) })
    }
}

async fn websocket<S: AsyncRead + AsyncWrite + Unpin>(upgraded: S) -> WebSocketStream<S> {
    let config = WebSocketConfig::default()
        .read_buffer_size(CHUNK_BYTES)
        .max_write_buffer_size(UNSENT_BYTES_MAX)
        .max_frame_size(Some(RECEIVED_BYTES_MAX))
        .max_message_size(Some(RECEIVED_BYTES_MAX));
    WebSocketStream::from_raw_socket(upgraded, Role::Client, Some(config)).await
}

/// A command's standard input, until a write fails.
pub(super) struct Input(Option<SplitSink<WebSocketStream<Box<dyn Stream>>, Message>>);

impl Input {
    /// Sends bytes. If the command has exited or the connection is lost, its [`Output`] reports the reason.
    pub(super) async fn write(&mut self, bytes: &[u8]) {
        if self.try_write(bytes).await.is_err() {
            self.0 = None;
        }
    }

    async fn try_write(&mut self, bytes: &[u8]) -> tungstenite::Result<()> {
        let Some(writer) = &mut self.0 else { return Ok(()) };
        for chunk in bytes.chunks(CHUNK_BYTES) {
            writer.send(Message::binary([&[STDIN][..], chunk].concat())).await?;
        }
        Ok(())
    }
}

/// A command's output and exit status.
pub(super) struct Output<S = Box<dyn Stream>> {
    reader: SplitStream<WebSocketStream<S>>,
    pod: String,
    status: Vec<u8>,
    pub(super) stderr: Vec<u8>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Output<S> {
    fn new(reader: SplitStream<WebSocketStream<S>>, pod: &str) -> Self {
        Self { reader, pod: pod.into(), status: Vec::new(), stderr: Vec::new() }
    }

    /// Returns the next bytes of standard output, or `None` once the command has reported success.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        self.read().await.map_err(|cause| Error::Exec { pod: self.pod.clone(), cause })
    }

    /// Returns the next part of standard output, or `None` once the command has succeeded. Fails if the command does.
    async fn read(&mut self) -> io::Result<Option<Bytes>> {
        loop {
            let mut payload = self.message().await?;
            match payload.try_get_u8().ok() {
                Some(STDOUT) if !payload.is_empty() => return Ok(Some(payload)),
                Some(STDERR) => append(&mut self.stderr, &payload),
                Some(STATUS) => append(&mut self.status, &payload),
                _ => {}
            }

            // The status parses once all of it has arrived, which means that the command has exited.
            if let Ok(status) = serde_json::from_slice::<Value>(&self.status) {
                return if status["status"] == "Success" { Ok(None) } else { Err(self.failure(&status)) };
            }
        }
    }

    fn failure(&self, status: &Value) -> io::Error {
        match String::from_utf8_lossy(&self.stderr).trim() {
            "" => io::Error::other(text(&status["message"])),
            message => io::Error::other(message),
        }
    }

    /// Returns the next text or binary message.
    async fn message(&mut self) -> io::Result<Bytes> {
        loop {
            match self.reader.next().await {
                Some(Ok(message @ (Message::Text(_) | Message::Binary(_)))) => return Ok(message.into_data()),
                Some(Ok(Message::Ping(_) | Message::Pong(_) | Message::Frame(_))) => {}
                Some(Ok(Message::Close(_)))
                | Some(Err(tungstenite::Error::Protocol(ProtocolError::ResetWithoutClosingHandshake)))
                | None => return Err(connection_lost()),
                Some(Err(tungstenite::Error::Io(error))) => return Err(error),
                Some(Err(error)) => return Err(io::Error::other(error)),
            }
        }
    }
}

fn append(message: &mut Vec<u8>, bytes: &[u8]) {
    message.extend_from_slice(bytes);
    message.truncate(MESSAGE_BYTES_MAX);
}

fn connection_lost() -> io::Error {
    io::Error::other("the connection closed before the command finished")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An empty message, a fragmented one with a ping inside, and success.
    const SESSION: &[u8] = b"\x82\x01\x01\x02\x03\x01ab\x89\x00\x80\x02\x03d\x82\x15\x03{\"status\":\"Success\"}";

    async fn stdout(stream: &[u8]) -> Result<Vec<u8>, Error> {
        let (_, reader) = websocket(tokio::io::join(stream, tokio::io::sink())).await.split();
        let mut output = Output::new(reader, "pod");

        let mut all = Vec::new();
        while let Some(bytes) = output.next().await? {
            all.extend(bytes);
        }
        Ok(all)
    }

    #[tokio::test]
    async fn only_a_reported_success_is_a_success() {
        assert_eq!(stdout(SESSION).await.unwrap(), b"ab\x03d");
        for length in 0..SESSION.len() {
            assert!(stdout(&SESSION[..length]).await.is_err());
        }

        let failure = stdout(b"\x82\x05\x02full\x82\x15\x03{\"status\":\"Failure\"}").await;
        assert_eq!(failure.unwrap_err().to_string(), "pod: full");
    }
}
