//! SPDY frames and header compression.

use std::io;

use bytes::{BufMut, Bytes, BytesMut};
use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress};
use tokio::io::{AsyncRead, AsyncReadExt};

/// Maximum frame size. Clients send about 32 KiB at a time.
const FRAME_BYTES_MAX: usize = 1 << 20;

/// Maximum size of one frame's decompressed headers.
const HEADER_BYTES_MAX: usize = 64 << 10;
const HEADERS_MAX: usize = 64;

/// Header bytes to decompress at a time.
const UNPACK_BYTES: usize = 4 << 10;

/// The length-prefixed words of the header compression dictionary. `TEXT` follows them (section 2.6.10.1).
const DICTIONARY_WORDS: &str = "options head post put delete trace accept accept-charset accept-encoding accept-language accept-ranges \
     age allow authorization cache-control connection content-base content-encoding content-language content-length \
     content-location content-md5 content-range content-type date etag expect expires from host if-match \
     if-modified-since if-none-match if-range if-unmodified-since last-modified location max-forwards pragma \
     proxy-authenticate proxy-authorization range referer retry-after server te trailer transfer-encoding upgrade \
     user-agent vary via warning www-authenticate method get status 200_OK version HTTP/1.1 url public set-cookie \
     keep-alive origin";
const TEXT: &str = "100101201202205206300302303304305306307402405406407408409410411412413414415416417502504505203 \
     Non-Authoritative Information204 No Content301 Moved Permanently400 Bad Request401 Unauthorized403 Forbidden404 \
     Not Found500 Internal Server Error501 Not Implemented503 Service UnavailableJan Feb Mar Apr May Jun Jul Aug Sept \
     Oct Nov Dec 00:00:00 Mon, Tue, Wed, Thu, Fri, Sat, Sun, GMTchunked,text/html,image/png,image/jpg,image/gif,\
     application/xml,application/xhtml+xml,text/plain,text/javascript,publicprivatemax-age=gzip,deflate,\
     sdchcharset=utf-8charset=iso-8859-1,utf-,*,enq=0.";

/// The start of a version 3 control frame.
const CONTROL: u16 = 0x8003;
const SYN_STREAM: u16 = 1;
const SYN_REPLY: u16 = 2;
const RST_STREAM: u16 = 3;
const PING: u16 = 6;
const GOAWAY: u16 = 7;
const HEADERS: u16 = 8;

/// The FIN flag: the sender has finished with this stream.
const END: u8 = 1;

/// The size of the header that starts every frame.
const FRAME_HEADER_BYTES: usize = 8;

/// The size of the stream ID or ping ID that starts the body of a control frame.
const ID_BYTES: usize = 4;

/// Where the headers start in a `SYN_STREAM` body: after the stream ID, the associated stream ID, the priority and the
/// slot.
const SYN_STREAM_HEADERS_OFFSET: usize = 10;

/// The status code of a stream reset.
const REFUSED_STREAM: u32 = 3;

/// Header names and values.
pub(in crate::streams) type Headers = Vec<(String, String)>;

/// A frame that this server sends or understands.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::streams) enum Frame {
    Open {
        stream: u32,
        end: bool,
        headers: Headers,
    },
    Reply {
        stream: u32,
    },
    Reset {
        stream: u32,
    },
    Data {
        stream: u32,
        end: bool,
        data: Bytes,
    },
    Ping(u32),
    GoAway,
    /// Settings, window updates and additional headers.
    Other,
}

/// Reads one frame. Returns `None` when the connection has closed.
pub(in crate::streams) async fn read<R: AsyncRead + Unpin>(
    from: &mut R,
    unpacker: &mut HeaderDecompressor,
) -> io::Result<Option<Frame>> {
    let mut head = [0; FRAME_HEADER_BYTES];
    match from.read_exact(&mut head).await {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        read => read.map(|_| ())?,
    }

    // The first four bytes are a data frame's stream ID, or a control frame's version and type. The last three are the
    // length of the body.
    let [a, b, c, d, flags, x, y, z] = head;
    let length = u32::from_be_bytes([0, x, y, z]) as usize;
    if length > FRAME_BYTES_MAX {
        return Err(invalid("frame is too long"));
    }

    let mut body = BytesMut::zeroed(length);
    from.read_exact(&mut body).await?;
    let body = body.freeze();

    let end = flags & END != 0;
    // The first bit distinguishes a control frame from a data frame.
    if a & 0x80 == 0 {
        return Ok(Some(Frame::Data { stream: u32::from_be_bytes([a, b, c, d]), end, data: body }));
    }

    if u16::from_be_bytes([a, b]) != CONTROL {
        return Err(invalid("unsupported version"));
    }

    // The top bit of a stream ID is reserved.
    let stream_id = || body.get(..ID_BYTES).map(|id| u32::from_be_bytes([id[0] & 0x7f, id[1], id[2], id[3]]));
    let stream_id = stream_id().ok_or_else(|| invalid("frame is too short"));
    Ok(Some(match u16::from_be_bytes([c, d]) {
        SYN_STREAM => {
            let packed = body.get(SYN_STREAM_HEADERS_OFFSET..).ok_or_else(|| invalid("frame is too short"))?;
            Frame::Open { stream: stream_id?, end, headers: parse(&unpacker.unpack(packed)?)? }
        }
        // The compression context spans the connection, so every header block must be decompressed.
        SYN_REPLY => {
            unpacker.unpack(body.get(ID_BYTES..).unwrap_or_default())?;
            Frame::Reply { stream: stream_id? }
        }
        HEADERS => {
            unpacker.unpack(body.get(ID_BYTES..).unwrap_or_default())?;
            Frame::Other
        }
        RST_STREAM => Frame::Reset { stream: stream_id? },
        PING => Frame::Ping(body.get(..ID_BYTES).map_or(0, |id| u32::from_be_bytes([id[0], id[1], id[2], id[3]]))),
        GOAWAY => Frame::GoAway,
        _ => Frame::Other,
    }))
}

/// Encodes a frame into its header and its data.
pub(in crate::streams) fn encode(frame: Frame, packer: &mut HeaderCompressor) -> io::Result<(Bytes, Bytes)> {
    let control = |kind: u16, flags: u8, body: &[u8]| {
        let mut head = BytesMut::with_capacity(FRAME_HEADER_BYTES + body.len());
        head.put_u16(CONTROL);
        head.put_u16(kind);
        // One byte of flags, then three of length.
        head.put_u32((u32::from(flags) << 24) | body.len() as u32);
        head.put_slice(body);
        (head.freeze(), Bytes::new())
    };

    Ok(match frame {
        Frame::Data { stream, end, data } => {
            let mut head = BytesMut::with_capacity(FRAME_HEADER_BYTES);
            head.put_u32(stream);
            head.put_u32((u32::from(end) << 24) | data.len() as u32);
            (head.freeze(), data)
        }
        Frame::Open { stream, end, headers } => {
            let rest = [&stream.to_be_bytes()[..], &[0; SYN_STREAM_HEADERS_OFFSET - ID_BYTES], &packer.pack(&headers)?]
                .concat();
            control(SYN_STREAM, u8::from(end), &rest)
        }
        Frame::Reply { stream } => {
            control(SYN_REPLY, 0, &[&stream.to_be_bytes()[..], &packer.pack(&Vec::new())?].concat())
        }
        Frame::Reset { stream } => {
            control(RST_STREAM, 0, &[stream.to_be_bytes(), REFUSED_STREAM.to_be_bytes()].concat())
        }
        Frame::Ping(id) => control(PING, 0, &id.to_be_bytes()),
        // The last accepted stream ID and the status code, both zero.
        Frame::GoAway => control(GOAWAY, 0, &[0; 8]),
        Frame::Other => (Bytes::new(), Bytes::new()),
    })
}

/// Compresses headers. One instance serves a whole connection.
pub(in crate::streams) struct HeaderCompressor(Compress);

impl HeaderCompressor {
    pub(in crate::streams) fn new() -> io::Result<Self> {
        let mut compress = Compress::new(Compression::fast(), true);
        compress.set_dictionary(&dictionary()).map_err(io::Error::other)?;
        Ok(Self(compress))
    }

    fn pack(&mut self, headers: &Headers) -> io::Result<Vec<u8>> {
        let mut plain = BytesMut::new();
        plain.put_u32(headers.len() as u32);
        for text in headers.iter().flat_map(|(name, value)| [name, value]) {
            plain.put_u32(text.len() as u32);
            plain.put_slice(text.as_bytes());
        }

        // Headers are a few hundred bytes, and compression adds at most a few.
        let mut packed = Vec::with_capacity(plain.len() + UNPACK_BYTES);
        self.0.compress_vec(&plain, &mut packed, FlushCompress::Sync).map_err(io::Error::other)?;
        Ok(packed)
    }
}

/// Decompresses headers. One instance serves a whole connection.
pub(in crate::streams) struct HeaderDecompressor(Decompress);

impl Default for HeaderDecompressor {
    fn default() -> Self {
        Self(Decompress::new(true))
    }
}

impl HeaderDecompressor {
    /// Decompresses one header block. zlib asks for SPDY's dictionary during the first block of a connection.
    fn unpack(&mut self, packed: &[u8]) -> io::Result<Vec<u8>> {
        let mut plain = Vec::new();
        let mut rest = packed;
        loop {
            if plain.len() > HEADER_BYTES_MAX {
                return Err(invalid("headers are too long"));
            }

            plain.reserve(UNPACK_BYTES);
            let before = self.0.total_in();
            let outcome = self.0.decompress_vec(rest, &mut plain, FlushDecompress::Sync);
            rest = &rest[usize::try_from(self.0.total_in() - before).unwrap_or(rest.len()).min(rest.len())..];

            match outcome {
                Err(error) if error.needs_dictionary().is_some() => {
                    self.0.set_dictionary(&dictionary()).map_err(io::Error::other)?;
                }
                Err(error) => return Err(io::Error::other(error)),
                // The output buffer is not full, so decompression is complete.
                Ok(_) if rest.is_empty() && plain.len() < plain.capacity() => return Ok(plain),
                Ok(flate2::Status::BufError) if plain.len() < plain.capacity() => {
                    return Err(invalid("corrupt headers"));
                }
                Ok(flate2::Status::StreamEnd) => return Err(invalid("data after the end of the header stream")),
                Ok(_) => {}
            }
        }
    }
}

/// Parses a decompressed header block: a count, then names and values that each follow their 32-bit length.
fn parse(plain: &[u8]) -> io::Result<Headers> {
    let mut rest = plain;
    let truncated = || invalid("headers are truncated");
    let number = |rest: &mut &[u8]| -> io::Result<usize> {
        let (number, after) = rest.split_first_chunk::<4>().ok_or_else(truncated)?;
        *rest = after;
        Ok(u32::from_be_bytes(*number) as usize)
    };
    let text = |rest: &mut &[u8]| -> io::Result<String> {
        let length = number(rest)?;
        let (text, after) = rest.split_at_checked(length).ok_or_else(truncated)?;
        *rest = after;
        Ok(String::from_utf8_lossy(text).into_owned())
    };

    let count = number(&mut rest)?;
    if count > HEADERS_MAX {
        return Err(invalid("too many headers"));
    }
    (0..count).map(|_| Ok((text(&mut rest)?.to_ascii_lowercase(), text(&mut rest)?))).collect()
}

fn dictionary() -> Vec<u8> {
    let mut dictionary = Vec::new();
    for word in DICTIONARY_WORDS.split_whitespace() {
        dictionary.extend_from_slice(&(word.len() as u32).to_be_bytes());
        dictionary.extend_from_slice(word.replace('_', " ").as_bytes());
    }
    dictionary.extend_from_slice(TEXT.as_bytes());
    dictionary
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("SPDY: {what}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dictionary_matches_specification() {
        let dictionary = dictionary();
        let mut a = 1_u32;
        let mut b = 0_u32;
        for byte in &dictionary {
            a = (a + u32::from(*byte)) % 65_521;
            b = (b + a) % 65_521;
        }
        // The peer identifies the dictionary by its Adler-32 checksum.
        assert_eq!((dictionary.len(), (b << 16) | a), (1423, 0xe3c6_a7c2));
    }

    #[test]
    fn compresses_consecutive_header_blocks() {
        let mut packer = HeaderCompressor::new().expect("packs");
        let mut unpacker = HeaderDecompressor::default();
        for count in [0, 1, 3, 40] {
            let headers: Headers = (0..count).map(|n| (format!("name-{n}"), "value".repeat(n))).collect();
            let packed = packer.pack(&headers).expect("packs");
            assert_eq!(parse(&unpacker.unpack(&packed).expect("unpacks")).expect("parses"), headers);
        }
    }

    #[test]
    fn rejects_corrupt_headers() {
        assert!(HeaderDecompressor::default().unpack(b"no zlib").is_err());
        assert!(parse(&[0, 0, 0]).is_err());
        assert!(parse(&[0, 0, 0, 1, 0, 0, 0, 9, 1]).is_err());
        assert!(parse(&[0xff; 8]).is_err());
    }
}
