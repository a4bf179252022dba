//! The server side of SPDY/3.1, as used by kubectl: the client opens streams that have headers and carry data in both
//! directions. See <https://www.chromium.org/spdy/spdy-protocol/spdy-protocol-draft3-1/>.
//!
//! Server-initiated streams, priorities and flow control windows are not implemented, because existing clients ignore
//! them. TCP provides backpressure, so one unread stream blocks the others on its connection.

pub(super) mod frame;

use std::collections::HashMap;
use std::future::Future;
use std::io;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;

use self::frame::{Frame, HeaderCompressor, HeaderDecompressor, Headers};

/// Maximum number of open streams per connection. Each forwarded connection uses two.
const STREAMS_MAX: usize = 1024;

/// Frame queue length, per stream and for the connection's output.
const FRAMES_MAX: usize = 4;

/// Number of new streams that may wait to be accepted.
const NEW_MAX: usize = 16;

/// A stream opened by the client.
pub(super) struct Stream {
    headers: Headers,
    /// Data from the client.
    pub(super) input: mpsc::Receiver<Bytes>,
    /// Data to the client.
    pub(super) output: Output,
}

impl Stream {
    /// Returns a header's value, or an empty string.
    pub(super) fn header(&self, name: &str) -> &str {
        self.headers.iter().find(|(key, _)| key == name).map_or("", |(_, value)| value)
    }
}

/// The sending side of a stream. Writes are dropped after the connection has closed.
#[derive(Clone)]
pub(super) struct Output {
    id: u32,
    to: mpsc::Sender<Frame>,
}

impl Output {
    /// Sends data, waiting if the client is slow.
    pub(super) async fn data(&self, data: Bytes) {
        self.send(Frame::Data { stream: self.id, end: false, data }).await;
    }

    /// Half-closes the stream.
    pub(super) async fn finish(&self) {
        self.send(Frame::Data { stream: self.id, end: true, data: Bytes::new() }).await;
    }

    /// Resets the stream.
    pub(super) async fn reset(&self) {
        self.send(Frame::Reset { stream: self.id }).await;
    }

    async fn send(&self, frame: Frame) {
        // If the connection has closed, its reader notices.
        let _ = self.to.send(frame).await;
    }
}

/// Returns the incoming streams and the future that drives the connection until it closes.
pub(super) fn serve<S: AsyncRead + AsyncWrite>(
    io: S,
) -> (mpsc::Receiver<Stream>, impl Future<Output = io::Result<()>>) {
    let (new, streams) = mpsc::channel(NEW_MAX);
    let (to, frames) = mpsc::channel(FRAMES_MAX);
    let (reader, writer) = tokio::io::split(io);

    let running = async move {
        tokio::select! {
            read = read(reader, new, to) => read,
            written = write(writer, frames) => written,
        }
    };
    (streams, running)
}

/// Reads frames until the client closes the connection. Passes each new stream to `new`, data to its stream, and
/// replies to `to`.
async fn read<R: AsyncRead + Unpin>(mut from: R, new: mpsc::Sender<Stream>, to: mpsc::Sender<Frame>) -> io::Result<()> {
    let mut unpacker = HeaderDecompressor::default();
    let mut open: HashMap<u32, mpsc::Sender<Bytes>> = HashMap::new();
    while let Some(frame) = frame::read(&mut from, &mut unpacker).await? {
        match frame {
            Frame::Open { stream, end, headers } => {
                let output = Output { id: stream, to: to.clone() };
                open.retain(|_, reader| !reader.is_closed());
                if open.len() >= STREAMS_MAX {
                    output.reset().await;
                    continue;
                }

                let (sender, input) = mpsc::channel(FRAMES_MAX);
                if !end {
                    open.insert(stream, sender);
                }
                output.send(Frame::Reply { stream }).await;
                // The send fails only if the session is ending.
                let _ = new.send(Stream { headers, input, output }).await;
            }
            Frame::Data { stream, end, data } => {
                if let Some(reader) = open.get(&stream).filter(|_| !data.is_empty()) {
                    // The send fails only if the stream's reader is gone.
                    let _ = reader.send(data).await;
                }
                if end {
                    open.remove(&stream);
                }
            }
            Frame::Reset { stream } => drop(open.remove(&stream)),
            Frame::Ping(id) => Output { id, to: to.clone() }.send(Frame::Ping(id)).await,
            Frame::GoAway => return Ok(()),
            Frame::Reply { .. } | Frame::Other => {}
        }
    }
    Ok(())
}

async fn write<W: AsyncWrite + Unpin>(mut to: W, mut frames: mpsc::Receiver<Frame>) -> io::Result<()> {
    let mut packer = HeaderCompressor::new()?;
    while let Some(frame) = frames.recv().await {
        let (head, data) = frame::encode(frame, &mut packer)?;
        to.write_all(&head).await?;
        to.write_all(&data).await?;
        to.flush().await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn streams_carry_headers_and_data_both_ways() {
        let (ours, theirs) = tokio::io::duplex(1 << 16);
        let (mut streams, connection) = serve(ours);
        let (mut reader, mut writer) = tokio::io::split(theirs);
        let client = async {
            let mut packer = HeaderCompressor::new().expect("packs");
            let mut unpacker = HeaderDecompressor::default();
            let headers = vec![("streamtype".to_owned(), "stdin".to_owned())];
            let sent = [
                Frame::Open { stream: 1, end: false, headers },
                Frame::Ping(9),
                Frame::Data { stream: 1, end: false, data: Bytes::from_static(b"hello") },
                Frame::Data { stream: 1, end: true, data: Bytes::new() },
            ];
            for frame in sent {
                let (head, data) = frame::encode(frame, &mut packer).expect("encodes");
                writer.write_all(&[head, data].concat()).await.expect("writes");
            }
            let mut seen = Vec::new();
            while seen.len() < 4 {
                seen.push(frame::read(&mut reader, &mut unpacker).await.expect("reads").expect("a frame"));
            }
            writer.shutdown().await.expect("ends");
            seen
        };
        let server = async {
            let mut stream = streams.recv().await.expect("a stream");
            assert_eq!(stream.header("streamtype"), "stdin");
            let mut input = Vec::new();
            while let Some(data) = stream.input.recv().await {
                input.extend_from_slice(&data);
            }
            stream.output.data(input.into()).await;
            stream.output.finish().await;
        };
        let (ended, seen, ()) = tokio::join!(connection, client, server);
        ended.expect("the connection closes cleanly");
        assert!(seen.contains(&Frame::Reply { stream: 1 }) && seen.contains(&Frame::Ping(9)), "{seen:?}");
        assert!(seen.contains(&Frame::Data { stream: 1, end: false, data: Bytes::from_static(b"hello") }), "{seen:?}");
        assert!(seen.contains(&Frame::Data { stream: 1, end: true, data: Bytes::new() }), "{seen:?}");
    }
}
