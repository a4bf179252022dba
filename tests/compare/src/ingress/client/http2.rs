//! Enough of HTTP/2 (RFC 9113) for one request at a time. A connection ends before flow control matters.

use std::io::{self, Read, Write};

use loona_hpack::{Decoder, Encoder};

use super::{Response, Stream, UNDECLARED_HEADER};
use crate::ingress::backend::ID_HEADER;
use crate::ingress::case::Request;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

// Frame types.
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;

// Flags.
const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

struct Frame {
    kind: u8,
    flags: u8,
    stream_id: u32,
    payload: Vec<u8>,
}

impl Frame {
    fn settings(flags: u8) -> Self {
        Self { kind: SETTINGS, flags, stream_id: 0, payload: Vec::new() }
    }

    fn read(stream: &mut Stream) -> io::Result<Self> {
        let mut header = [0; 9];
        stream.read_exact(&mut header)?;
        let [high, middle, low, kind, flags, stream_id @ ..] = header;

        let mut payload = vec![0; u32::from_be_bytes([0, high, middle, low]) as usize];
        stream.read_exact(&mut payload)?;

        Ok(Self { kind, flags, stream_id: u32::from_be_bytes(stream_id), payload })
    }

    fn write(&self, stream: &mut Stream) -> io::Result<()> {
        let length = (self.payload.len() as u32).to_be_bytes();
        let parts: [&[u8]; 4] = [&length[1..], &[self.kind, self.flags], &self.stream_id.to_be_bytes(), &self.payload];

        stream.get_mut().write_all(&parts.concat())
    }
}

pub(super) struct Connection {
    stream: Stream,
    encoder: Encoder<'static>,
    decoder: Decoder<'static>,
    next_stream_id: u32,
}

impl Connection {
    pub(super) fn open(mut stream: Stream) -> io::Result<Self> {
        stream.get_mut().write_all(PREFACE)?;
        Frame::settings(0).write(&mut stream)?;

        Ok(Self { stream, encoder: Encoder::new(), decoder: Decoder::new(), next_stream_id: 1 })
    }

    pub(super) fn exchange(&mut self, request: &Request, id: &str) -> io::Result<Response> {
        let stream_id = self.next_stream_id;
        self.next_stream_id += 2;

        let mut fields = vec![(":method", &*request.method), (":scheme", "https"), (":path", &*request.target)];
        fields.extend(request.host.as_deref().map(|host| (":authority", host)));
        fields.extend(request.headers.iter().filter_map(|header| header.split_once(": ")));
        fields.push((ID_HEADER, id));

        let payload = self.encoder.encode(fields.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes())));
        Frame { kind: HEADERS, flags: END_STREAM | END_HEADERS, stream_id, payload }.write(&mut self.stream)?;

        loop {
            let frame = Frame::read(&mut self.stream)?;
            match frame.kind {
                HEADERS => return self.decode_response(&frame.payload),
                SETTINGS if frame.flags & ACK == 0 => Frame::settings(ACK).write(&mut self.stream)?,
                RST_STREAM if frame.stream_id == stream_id => return Ok(Response::RESET),
                // On a used connection, an earlier request may be the cause.
                GOAWAY if stream_id == 1 => return Ok(Response::RESET),
                GOAWAY => return Err(io::ErrorKind::ConnectionAborted.into()),
                _ => {}
            }
        }
    }

    fn decode_response(&mut self, block: &[u8]) -> io::Result<Response> {
        let fields = self.decoder.decode(block).map_err(io::Error::other)?;
        let get = |wanted: &[u8]| {
            let (_, value) = fields.iter().find(|(name, _)| name == wanted)?;
            Some(String::from_utf8_lossy(value).into_owned())
        };

        let status = get(b":status").unwrap_or_default().parse().map_err(io::Error::other)?;
        Ok(Response {
            status,
            location: get(b"location"),
            is_undeclared: get(UNDECLARED_HEADER.as_bytes()).is_some(),
            is_reusable: true,
        })
    }
}
