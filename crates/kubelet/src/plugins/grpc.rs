//! A gRPC server for the kubelet's Unix sockets.
//!
//! Standard gRPC clients send the socket path as `:authority`, which the HTTP library rejects as an invalid host. So
//! client input passes through `rewrite_authority`, which re-encodes each header block with a valid authority and
//! leaves everything else unchanged.
//!
//! See RFC 9113, RFC 7541 and <https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md>.

use std::convert::Infallible;
use std::future::Future;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use loona_hpack::Decoder;
use prost::Message;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinSet;
use tonic::body::Body;
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;
use tracing::debug;

pub mod client;

/// Maximum concurrent connections per socket. Further clients wait.
const CONNECTIONS_MAX: usize = 64;

/// Maximum concurrent calls per connection.
const CALLS_MAX: u32 = 16;

/// The delay after a failed accept, for example when file descriptors run out.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The lengths of the client preface (RFC 9113, 3.4) and of a frame header (4.1).
const PREFACE: usize = 24;
const HEAD: usize = 9;

/// The default maximum frame size, which also limits the header blocks written here.
const FRAME_MAX: usize = 16 << 10;

/// Frame types and flags (6.2, 6.10).
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 0x1;
const END_HEADERS: u8 = 0x4;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;

/// The length of the fields that the `PRIORITY` flag adds to a HEADERS frame.
const PRIORITY_BYTES: usize = 5;

/// An HTTP/2 frame.
struct Frame {
    kind: u8,
    flags: u8,
    stream: u32,
    payload: Vec<u8>,
}

/// Binds a Unix socket, replacing a stale one.
///
/// # Errors
/// Returns the OS error, or `AddrInUse` if another process is listening there.
pub async fn listen(socket: &Path) -> io::Result<UnixListener> {
    if let Some(dir) = socket.parent() {
        fs::create_dir_all(dir)?;
    }

    if fs::symlink_metadata(socket).is_ok_and(|metadata| metadata.file_type().is_socket()) {
        if UnixStream::connect(socket).await.is_ok() {
            return Err(io::Error::new(io::ErrorKind::AddrInUse, "another kubelet is running on this machine"));
        }
        fs::remove_file(socket)?;
    }

    UnixListener::bind(socket)
}

/// Serves calls until dropped. `call` dispatches on the request path, usually to [`unary`].
pub async fn serve<C, F>(listener: UnixListener, call: C)
where
    C: Fn(hyper::Request<Incoming>) -> F + Clone + Send + Sync + 'static,
    F: Future<Output = hyper::Response<Body>> + Send + 'static,
{
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                Ok((stream, _)) => _ = connections.spawn(connection(stream, call.clone())),
                Err(error) => {
                    debug!(%error, "cannot accept a gRPC connection");
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            },
            Some(_) = connections.join_next() => {}
        }
    }
}

/// Serves the gRPC calls of one connection with `call`. The client's bytes pass through [`rewrite_authority`] first.
async fn connection<C, F>(stream: UnixStream, call: C)
where
    C: Fn(hyper::Request<Incoming>) -> F + Clone + Send + Sync + 'static,
    F: Future<Output = hyper::Response<Body>> + Send + 'static,
{
    let (from_client, to_client) = stream.into_split();
    let (to_server, rewritten) = tokio_util::io::simplex::new(FRAME_MAX);
    let io = TokioIo::new(tokio::io::join(rewritten, to_client));

    let mut http = http2::Builder::new(TokioExecutor::new());
    let service = service_fn(move |request| {
        let response = call(request);
        async move { Ok::<_, Infallible>(response.await) }
    });
    let served = http.max_concurrent_streams(CALLS_MAX).serve_connection(io, service);

    let (served, forwarded) = tokio::join!(served, rewrite_authority(from_client, to_server));
    if let Err(error) = forwarded.and(served.map_err(io::Error::other)) {
        debug!(%error, "a gRPC connection ended with an error");
    }
}

/// Handles a call to a unary method.
pub async fn unary<Q, A, F>(request: hyper::Request<Incoming>, method: impl FnOnce(Q) -> F) -> hyper::Response<Body>
where
    Q: Message + Default + Send + 'static,
    A: Message + Default + Send + 'static,
    F: Future<Output = Result<A, Status>>,
{
    // A service must be callable repeatedly, but tonic calls this one only once.
    let mut method = Some(method);
    let once = tower::service_fn(move |incoming: Request<Q>| {
        let response = method.take().map(|method| method(incoming.into_inner()));
        async move {
            let response = response.ok_or_else(|| Status::internal("the unary handler was called twice"))?;
            response.await.map(Response::new)
        }
    });

    let codec: ProstCodec<A, Q> = ProstCodec::default();
    tonic::server::Grpc::new(codec).unary(once, request).await
}

/// Returns the response for an unknown method.
#[must_use]
pub fn unknown(request: &hyper::Request<Incoming>) -> hyper::Response<Body> {
    Status::unimplemented(format!("unknown method {}", request.uri().path())).into_http()
}

/// Forwards a client's frames until it disconnects, replacing `:authority` in each header block.
///
/// # Errors
/// Fails if the input is not HTTP/2 or is truncated.
async fn rewrite_authority(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut preface = [0; PREFACE];
    from.read_exact(&mut preface).await?;
    to.write_all(&preface).await?;

    let mut decoder = Decoder::new();
    while let Some(frame) = read_frame(&mut from).await? {
        if frame.kind != HEADERS {
            to.write_all(&framed(frame.kind, frame.flags, frame.stream, &frame.payload)).await?;
            continue;
        }

        let block = read_header_block(&mut from, &frame).await?;
        let headers = decoder.decode(&block).map_err(|error| invalid(&format!("malformed header block: {error:?}")))?;
        let block = encoded(&headers);
        if block.len() > FRAME_MAX {
            return Err(invalid("header block too large"));
        }

        // The new block is a single frame, without padding or priority.
        let flags = (frame.flags & END_STREAM) | END_HEADERS;
        to.write_all(&framed(HEADERS, flags, frame.stream, &block)).await?;
    }

    to.shutdown().await
}

/// Returns the header block that starts with `first`, reading any CONTINUATION frames.
async fn read_header_block(from: &mut (impl AsyncRead + Unpin), first: &Frame) -> io::Result<Vec<u8>> {
    let mut block = fragment(first).ok_or_else(|| invalid("padding exceeds the frame length"))?.to_vec();

    let mut flags = first.flags;
    while flags & END_HEADERS == 0 {
        let next = read_frame(from).await?.ok_or(io::ErrorKind::UnexpectedEof)?;
        if next.kind != CONTINUATION {
            return Err(invalid("incomplete header block"));
        }
        if next.stream != first.stream || block.len() + next.payload.len() > FRAME_MAX {
            return Err(invalid("header block too large or interleaved with another stream"));
        }

        block.extend(next.payload);
        flags = next.flags;
    }

    Ok(block)
}

/// Reads the next frame. Returns `None` at end of input.
async fn read_frame(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<Frame>> {
    let mut head = [0; HEAD];
    match from.read_exact(&mut head).await {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        read => _ = read?,
    }

    let [length_high, length_middle, length_low, kind, flags, stream @ ..] = head;
    let length = u32::from_be_bytes([0, length_high, length_middle, length_low]) as usize;
    if length > FRAME_MAX {
        return Err(invalid("frame too large"));
    }

    let mut payload = vec![0; length];
    from.read_exact(&mut payload).await?;
    Ok(Some(Frame { kind, flags, stream: u32::from_be_bytes(stream), payload }))
}

/// Encodes an HTTP/2 frame (RFC 9113, 4.1).
fn framed(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    // The length field has 24 bits.
    let [_, length_high, length_middle, length_low] = (payload.len() as u32).to_be_bytes();
    let mut frame = vec![length_high, length_middle, length_low, kind, flags];
    frame.extend(stream.to_be_bytes());
    frame.extend(payload);
    frame
}

/// Returns a HEADERS frame's block fragment, without priority fields and padding (RFC 9113, 6.2).
fn fragment(frame: &Frame) -> Option<&[u8]> {
    let mut fragment = frame.payload.as_slice();

    if frame.flags & PADDED != 0 {
        let (padding, rest) = fragment.split_first()?;
        let length = rest.len().checked_sub(usize::from(*padding))?;
        fragment = &rest[..length];
    }
    if frame.flags & PRIORITY != 0 {
        fragment = fragment.get(PRIORITY_BYTES..)?;
    }

    Some(fragment)
}

/// Encodes headers as literals without indexing (RFC 7541, 6.2.2), and replaces `:authority` with `localhost`.
fn encoded(headers: &[(Vec<u8>, Vec<u8>)]) -> Vec<u8> {
    const LITERAL_WITHOUT_INDEXING: u8 = 0;

    let mut block = Vec::new();
    for (name, value) in headers {
        block.push(LITERAL_WITHOUT_INDEXING);
        push_literal(&mut block, name);
        push_literal(&mut block, if name == b":authority" { b"localhost" } else { value });
    }

    block
}

/// Encodes a string literal with a 7-bit-prefix length (5.1, 5.2).
fn push_literal(block: &mut Vec<u8>, text: &[u8]) {
    const PREFIX_MAX: usize = 0x7f;

    block.push(text.len().min(PREFIX_MAX) as u8);
    if let Some(rest) = text.len().checked_sub(PREFIX_MAX) {
        // HPACK encodes the rest of a number like a protobuf varint.
        prost::encoding::encode_varint(rest as u64, block);
    }

    block.extend(text);
}

fn invalid(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

#[cfg(test)]
mod tests {
    use loona_hpack::Encoder;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    const CLIENT_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

    async fn passed(from_client: &[u8]) -> (io::Result<()>, Vec<u8>) {
        let mut rewritten = Vec::new();
        let result = rewrite_authority(from_client, &mut rewritten).await;
        (result, rewritten)
    }

    #[tokio::test]
    async fn rewrites_only_the_authority_header() {
        let mut encoder = Encoder::new();
        let mut block = |path: &[u8]| {
            let long = vec![b'x'; 300];
            let headers: [(&[u8], &[u8]); 3] = [(b":path", path), (b":authority", b"/run/a b.sock"), (b"long", &long)];
            encoder.encode(headers)
        };
        // The second block refers to the dynamic table entries from the first.
        let first = block(b"/v1.A/One");
        let second = block(b"/v1.A/Two");
        let (start, rest) = first.split_at(7);
        let padded = [&[2, 0, 0, 0, 0, 9][..], &second, &[0, 0]].concat();
        let from_client = [
            CLIENT_PREFACE,
            &framed(4, 0, 0, b"")[..],
            &framed(HEADERS, 0, 1, start),
            &framed(CONTINUATION, END_HEADERS, 1, rest),
            &framed(0, END_STREAM, 1, b"body"),
            &framed(HEADERS, END_HEADERS | END_STREAM | PADDED | PRIORITY, 3, &padded),
        ];
        let (result, rewritten) = passed(&from_client.concat()).await;
        result.expect("the client disconnected cleanly");
        let mut decoder = Decoder::new();
        let mut frames = &rewritten[PREFACE..];
        let mut seen = Vec::new();
        while let Some(Frame { kind, flags, stream, payload }) = read_frame(&mut frames).await.expect("frames") {
            let block = if kind == HEADERS { decoder.decode(&payload).expect("headers") } else { Vec::new() };
            let texts = block.into_iter().take(2).map(|(_, value)| String::from_utf8(value).expect("text"));
            seen.push((kind, flags, stream, texts.collect::<Vec<_>>().join(" ")));
        }
        let expect = [
            (4, 0, 0, ""),
            (HEADERS, END_HEADERS, 1, "/v1.A/One localhost"),
            (0, END_STREAM, 1, ""),
            (HEADERS, END_HEADERS | END_STREAM, 3, "/v1.A/Two localhost"),
        ];
        assert_eq!(seen, expect.map(|(kind, flags, stream, text)| (kind, flags, stream, text.to_owned())));
    }

    #[tokio::test]
    async fn malformed_input_only_closes_the_connection() {
        let mut random = StdRng::seed_from_u64(7);
        for _ in 0..2000 {
            let mut from_client = CLIENT_PREFACE.to_vec();
            for _ in 0..random.random_range(1..6) {
                let payload: Vec<u8> = (0..random.random_range(0..40)).map(|_| random.random()).collect();
                from_client.extend(framed(
                    random.random_range(0..10),
                    random.random(),
                    random.random_range(0..3),
                    &payload,
                ));
            }
            let cut = random.random_range(CLIENT_PREFACE.len()..=from_client.len());
            let _ = passed(&from_client[..cut]).await;
        }
    }
}
