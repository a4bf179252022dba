//! Removes `:authority` from requests. Upstream's kubelet sends a socket's path there, which the HTTP library rejects.

use anyhow::{Result, anyhow};
use loona_hpack::{Decoder, Encoder};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, DuplexStream};

/// The lengths of the client preface and of a frame header, and a frame type (RFC 9113).
const PREFACE_BYTES: usize = 24;
const HEAD_BYTES: usize = 9;
const HEADERS: u8 = 1;

const BUFFER_BYTES: usize = 16 << 10;

/// Returns a client's frames without the header. Kubelets neither pad nor split their header blocks.
pub(crate) fn strip(client: impl AsyncRead + Unpin + Send + 'static) -> DuplexStream {
    let (reader, writer) = tokio::io::duplex(BUFFER_BYTES);
    tokio::spawn(forward(client, writer));
    reader
}

async fn forward(mut from: impl AsyncRead + Unpin, mut to: DuplexStream) -> Result<()> {
    let mut preface = [0; PREFACE_BYTES];
    from.read_exact(&mut preface).await?;
    to.write_all(&preface).await?;

    let mut decoder = Decoder::new();
    let mut encoder = Encoder::new();
    loop {
        let mut head = [0; HEAD_BYTES];
        from.read_exact(&mut head).await?;
        let [high, middle, low, kind, ..] = head;
        let mut payload = vec![0; u32::from_be_bytes([0, high, middle, low]) as usize];
        from.read_exact(&mut payload).await?;

        if kind == HEADERS {
            let mut headers = decoder.decode(&payload).map_err(|error| anyhow!("{error:?}"))?;
            headers.retain(|(name, _)| name != b":authority");
            payload = encoder.encode(headers.iter().map(|(name, value)| (name.as_slice(), value.as_slice())));
            head[..3].copy_from_slice(&u32::try_from(payload.len())?.to_be_bytes()[1..]);
        }

        to.write_all(&head).await?;
        to.write_all(&payload).await?;
    }
}
