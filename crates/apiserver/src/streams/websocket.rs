//! Server-side WebSocket framing (RFC 6455). Extensions are not supported, and text is not validated as UTF-8.

use std::io;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{Control, Data, OpCode};

/// Maximum message size. Clients send about 32 KiB at a time.
const MESSAGE_BYTES_MAX: usize = 1 << 20;

/// Appended to the client's key (RFC 6455 §1.3).
const GUID: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// How long to wait for the client's close frame.
pub(super) const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The possible sizes of a masked frame header: with a 7-bit, a 16-bit and a 64-bit payload length.
const HEADER_SIZES: [usize; 3] = [6, 8, 14];

/// The normal closure status. Any other status fails the client's command.
pub(super) const NORMAL: u16 = 1000;

/// A received message.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Message {
    /// A text or binary message.
    Data(Bytes),
    /// A ping, whose payload must be echoed.
    Ping(Bytes),
}

/// Returns the `Sec-WebSocket-Accept` value for a client's key.
pub(super) fn accept(key: &str) -> String {
    let joined = format!("{key}{GUID}");
    STANDARD.encode(ring::digest::digest(&ring::digest::SHA1_FOR_LEGACY_USE_ONLY, joined.as_bytes()))
}

/// Reads messages.
pub(super) struct Reader<R> {
    from: R,
    /// The fragments of the current message.
    fragments: BytesMut,
}

impl<R: AsyncRead + Unpin> Reader<R> {
    pub(super) fn new(from: R) -> Self {
        Self { from, fragments: BytesMut::new() }
    }

    /// Returns the next message, or `None` when the client has closed the connection.
    pub(super) async fn next(&mut self) -> io::Result<Option<Message>> {
        loop {
            let mut head = [0; 2];
            match self.from.read_exact(&mut head).await {
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
                read => read.map(|_| ())?,
            }
            let (header, length) = self.header(head).await?;
            let payload = self.payload(length, header.mask.unwrap_or_default()).await?;
            match (header.opcode, header.is_final) {
                (OpCode::Control(Control::Close), _) => return Ok(None),
                (OpCode::Control(Control::Ping), _) => return Ok(Some(Message::Ping(payload))),
                (OpCode::Control(_), _) => {}
                (OpCode::Data(Data::Text | Data::Binary), true) => return Ok(Some(Message::Data(payload))),
                (OpCode::Data(_), fin) => {
                    if self.fragments.len() + payload.len() > MESSAGE_BYTES_MAX {
                        return Err(too_large());
                    }
                    self.fragments.extend_from_slice(&payload);
                    if fin {
                        return Ok(Some(Message::Data(self.fragments.split().freeze())));
                    }
                }
            }
        }
    }

    /// Reads the rest of the frame header that begins with `start`. Returns it with the payload length.
    async fn header(&mut self, start: [u8; 2]) -> io::Result<(FrameHeader, u64)> {
        // An unmasked header is shorter, so waiting for the rest of it could block.
        if start[1] & 0x80 == 0 {
            return Err(invalid("client frame is not masked".to_owned()));
        }
        let (mut bytes, mut filled) = ([0; HEADER_SIZES[2]], start.len());
        bytes[..filled].copy_from_slice(&start);
        for size in HEADER_SIZES {
            self.from.read_exact(&mut bytes[filled..size]).await?;
            filled = size;
            let parsed = FrameHeader::parse(&mut io::Cursor::new(&bytes[..filled]));
            if let Some(header) = parsed.map_err(|error| invalid(error.to_string()))? {
                return Ok(header);
            }
        }
        Err(invalid("incomplete WebSocket frame header".to_owned()))
    }

    async fn payload(&mut self, length: u64, mask: [u8; 4]) -> io::Result<Bytes> {
        let length =
            usize::try_from(length).ok().filter(|length| *length <= MESSAGE_BYTES_MAX).ok_or_else(too_large)?;
        let mut payload = BytesMut::zeroed(length);
        self.from.read_exact(&mut payload).await?;

        // `mesh import` sends gigabytes with a zero mask, which changes nothing.
        if mask != [0; 4] {
            payload.iter_mut().zip(mask.iter().cycle()).for_each(|(byte, mask)| *byte ^= mask);
        }
        Ok(payload.freeze())
    }
}

/// Writes messages.
pub(super) struct Writer<W>(pub(super) W);

impl<W: AsyncWrite + Unpin> Writer<W> {
    /// Sends a binary message. It takes two parts so that prefixing a channel number needs no extra copy.
    pub(super) async fn binary(&mut self, first: &[u8], rest: &[u8]) -> io::Result<()> {
        self.frame(OpCode::Data(Data::Binary), first, rest).await
    }

    pub(super) async fn text(&mut self, text: &str) -> io::Result<()> {
        self.frame(OpCode::Data(Data::Text), text.as_bytes(), &[]).await
    }

    /// Sends data on a numbered channel. For text-only clients, the number is a character and the data is base64.
    pub(super) async fn numbered(&mut self, channel: u8, bytes: &[u8], is_text: bool) -> io::Result<()> {
        match is_text {
            // A client can request more channels than there are characters. Wrap instead of panicking.
            true => self.text(&format!("{}{}", char::from(b'0'.wrapping_add(channel)), STANDARD.encode(bytes))).await,
            false => self.binary(&[channel], bytes).await,
        }
    }

    pub(super) async fn pong(&mut self, payload: &[u8]) -> io::Result<()> {
        self.frame(OpCode::Control(Control::Pong), payload, &[]).await
    }

    pub(super) async fn close(&mut self, status: u16) -> io::Result<()> {
        self.frame(OpCode::Control(Control::Close), &status.to_be_bytes(), &[]).await
    }

    async fn frame(&mut self, opcode: OpCode, first: &[u8], rest: &[u8]) -> io::Result<()> {
        let length = first.len() + rest.len();
        let header = FrameHeader { opcode, is_final: true, ..FrameHeader::default() };
        let mut frame = Vec::with_capacity(header.len(length as u64) + length);
        header.format(length as u64, &mut frame).map_err(io::Error::other)?;
        frame.extend_from_slice(first);
        frame.extend_from_slice(rest);
        self.0.write_all(&frame).await?;
        self.0.flush().await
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

fn too_large() -> io::Error {
    invalid(format!("message exceeds {MESSAGE_BYTES_MAX} bytes"))
}

fn invalid(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn masked(first: u8, payload: &[u8]) -> Vec<u8> {
        let mask = [1, 2, 3, 4];
        let mut frame = vec![first, 0x80 | u8::try_from(payload.len()).expect("short")];
        frame.extend_from_slice(&mask);
        frame.extend(payload.iter().zip(mask.iter().cycle()).map(|(byte, mask)| byte ^ mask));
        frame
    }

    async fn check(frames: &[Vec<u8>], expect: &[Message], error: bool) {
        let bytes = frames.concat();
        let mut reader = Reader::new(&bytes[..]);
        for message in expect {
            assert_eq!(reader.next().await.expect("reads").as_ref(), Some(message));
        }
        assert_eq!(reader.next().await.is_err(), error);
    }

    #[test]
    fn accept_key_matches_rfc() {
        assert_eq!(accept("dGhlIHNhbXBsZSBub25jZQ=="), "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
    }

    #[tokio::test]
    async fn reassembles_messages_and_rejects_invalid_frames() {
        let data = |bytes: &'static [u8]| Message::Data(Bytes::from_static(bytes));
        check(&[masked(0x82, b"ab"), masked(0x81, b"")], &[data(b"ab"), data(b"")], false).await;
        let fragments = [masked(0x02, b"a"), masked(0x89, b"p"), masked(0x00, b"b"), masked(0x80, b"c")];
        check(&fragments, &[Message::Ping(Bytes::from_static(b"p")), data(b"abc")], false).await;
        check(&[masked(0x8a, b""), masked(0x88, b"\x03\xe8"), masked(0x82, b"late")], &[], false).await;
        check(&[vec![0x82, 0x01, b'a']], &[], true).await;
        check(&[masked(0x83, b"a")], &[], true).await;
        let huge = [&[0x82, 0xff][..], &u64::MAX.to_be_bytes()].concat();
        check(&[huge], &[], true).await;
    }

    #[tokio::test]
    async fn reads_extended_lengths_up_to_the_limit() {
        let frame = |length: usize| {
            let (mut frame, opcode) = (Vec::new(), OpCode::Data(Data::Binary));
            let header = FrameHeader { opcode, mask: Some([7; 4]), ..FrameHeader::default() };
            header.format(length as u64, &mut frame).expect("writes to memory");
            frame.resize(frame.len() + length, 7);
            frame
        };
        for length in [125, 126, 0xffff, 0x10000, MESSAGE_BYTES_MAX] {
            check(&[frame(length)], &[Message::Data(vec![0; length].into())], false).await;
        }
        check(&[frame(MESSAGE_BYTES_MAX + 1)], &[], true).await;
    }

    #[tokio::test]
    async fn uses_shortest_length_encoding() {
        for (length, head) in [(1, 2), (125, 2), (126, 4), (0xffff, 4), (0x10000, 10)] {
            let mut writer = Writer(Vec::new());
            writer.binary(&[7], &vec![0; length - 1]).await.expect("writes");
            assert_eq!(writer.0.len(), head + length);
        }
    }
}
