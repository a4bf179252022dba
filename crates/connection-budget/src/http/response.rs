//! Charges the parts of a response that a slow client has not read yet.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use hyper::body::{Body, Frame, SizeHint};

use crate::{Busy, Cost};

/// A queued chunk keeps its HTTP/2 stream and the buffer that it was read into alive, however small it is.
const CHUNK_BYTES_MIN: usize = 4 << 10;

/// A response body whose chunks are charged to the connection.
#[derive(Debug)]
pub struct MeteredBody<B> {
    body: B,
    request: Busy,
    read_ahead_chunks: usize,
    largest_chunk: usize,
}

impl<B> MeteredBody<B> {
    pub(super) fn new(body: B, request: Busy, read_ahead_chunks: usize) -> Self {
        Self { body, request, read_ahead_chunks, largest_chunk: 0 }
    }

    fn charge(&mut self, bytes: Bytes) -> MeteredChunk {
        if self.request.permit().is_authenticated() {
            return MeteredChunk { bytes, _unsent: None };
        }

        if bytes.len() > self.largest_chunk {
            self.request.add_bytes((bytes.len() - self.largest_chunk) * self.read_ahead_chunks);
            self.largest_chunk = bytes.len();
        }

        let unsent = self.request.permit().busy(Cost::memory(bytes.len().max(CHUNK_BYTES_MIN)));
        MeteredChunk { bytes, _unsent: Some(unsent) }
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for MeteredBody<B> {
    type Data = MeteredChunk;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<MeteredChunk>, B::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context)?);
        Poll::Ready(frame.map(|frame| Ok(frame.map_data(|bytes| self.charge(bytes)))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A part of a response. It carries its own charge, because hyper drops a body while its last chunks are still queued.
#[derive(Debug)]
pub struct MeteredChunk {
    bytes: Bytes,
    _unsent: Option<Busy>,
}

impl Buf for MeteredChunk {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
    }
}
