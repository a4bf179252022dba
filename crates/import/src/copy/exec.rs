//! Runs a command in a pod, over the WebSocket protocol `v4.channel.k8s.io`.
//!
//! Every API server and runtime supports that version. It cannot close standard input, so each command must know where
//! its input ends.

use std::io;

use api_json::Value;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf, Bytes, BytesMut};
use go_compat::url::escape;
use http::{Method, Request, header};
use import_core::Resource;
use kubeconfig_client::Stream;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{Control, Data, OpCode};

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
const FRAME_BYTES_MAX: u64 = 4 << 20;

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
        let (reader, writer) = tokio::io::split(stream);
        Ok(Self { input: Input(Some(writer)), output: Output::new(reader, description) })
    }
}

/// A command's standard input, until a write fails.
pub(super) struct Input(Option<WriteHalf<Box<dyn Stream>>>);

impl Input {
    /// Sends bytes. If the command has exited or the connection is lost, its [`Output`] reports the reason.
    pub(super) async fn write(&mut self, bytes: &[u8]) {
        if self.try_write(bytes).await.is_err() {
            self.0 = None;
        }
    }

    async fn try_write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let Some(writer) = &mut self.0 else { return Ok(()) };

        // Masks protect caches on unencrypted paths. This connection always has TLS, and a zero mask costs no CPU time.
        let header = FrameHeader { opcode: OpCode::Data(Data::Binary), mask: Some([0; 4]), ..FrameHeader::default() };
        for chunk in bytes.chunks(CHUNK_BYTES) {
            let mut frame = Vec::new();
            header.format(1 + chunk.len() as u64, &mut frame).map_err(io::Error::other)?;
            frame.push(STDIN);
            frame.extend_from_slice(chunk);
            writer.write_all(&frame).await?;
        }

        writer.flush().await
    }
}

/// A command's output and exit status.
pub(super) struct Output<R = ReadHalf<Box<dyn Stream>>> {
    reader: R,
    pod: String,
    buffer: BytesMut,
    /// The channel of the current message, once its first byte has arrived.
    channel: Option<u8>,
    status: Vec<u8>,
    pub(super) stderr: Vec<u8>,
}

impl<R: AsyncRead + Unpin> Output<R> {
    fn new(reader: R, pod: &str) -> Self {
        Self { reader, pod: pod.into(), buffer: BytesMut::new(), channel: None, status: Vec::new(), stderr: Vec::new() }
    }

    /// Returns the next bytes of standard output, or `None` once the command has reported success.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        self.read().await.map_err(|cause| Error::Exec { pod: self.pod.clone(), cause })
    }

    async fn read(&mut self) -> io::Result<Option<Bytes>> {
        loop {
            let (header, mut payload) = self.frame().await?;
            match header.opcode {
                OpCode::Control(Control::Close) => return Err(connection_lost()),
                OpCode::Control(_) => continue,
                OpCode::Data(Data::Continue) => {}
                OpCode::Data(_) => self.channel = None,
            }

            if self.channel.is_none() {
                self.channel = payload.try_get_u8().ok();
            }

            match self.channel {
                Some(STDOUT) if !payload.is_empty() => return Ok(Some(payload)),
                Some(STDERR) => append(&mut self.stderr, &payload),
                Some(STATUS) => append(&mut self.status, &payload),
                _ => {}
            }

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

    async fn frame(&mut self) -> io::Result<(FrameHeader, Bytes)> {
        loop {
            let mut cursor = io::Cursor::new(&self.buffer[..]);
            if let Some((header, length)) = FrameHeader::parse(&mut cursor).map_err(io::Error::other)? {
                if length > FRAME_BYTES_MAX || header.mask.is_some() {
                    return Err(io::Error::other("invalid WebSocket frame"));
                }

                let start = cursor.position() as usize;
                let end = start + length as usize;
                if end <= self.buffer.len() {
                    return Ok((header, self.buffer.split_to(end).freeze().slice(start..)));
                }
            }

            self.buffer.reserve(CHUNK_BYTES);
            if self.reader.read_buf(&mut self.buffer).await? == 0 {
                return Err(connection_lost());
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
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    /// An empty message, a fragmented one with a ping inside, and success.
    const SESSION: &[u8] = b"\x82\x01\x01\x02\x03\x01ab\x89\x00\x80\x02\x03d\x82\x15\x03{\"status\":\"Success\"}";

    async fn stdout(stream: &[u8]) -> Result<Vec<u8>, Error> {
        let mut output = Output::new(stream, "pod");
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

    #[tokio::test]
    async fn survives_random_damage() {
        let mut rng = StdRng::seed_from_u64(0);
        for _ in 0..20_000 {
            let mut stream = SESSION.to_vec();
            for _ in 0..rng.random_range(1..5) {
                stream[rng.random_range(0..SESSION.len())] = rng.random();
            }

            assert!(stdout(&stream).await.unwrap_or_default().len() < stream.len());
        }
    }
}
