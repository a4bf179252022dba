//! Receives a request's whole body before its backend is contacted (ADR 143).
//!
//! The backend then gets a `Content-Length`, without which WSGI and FastCGI applications read an empty body. It also
//! never waits for a slow client, and never sees an aborted upload.

mod disk;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use connection_budget::{Charge, Cost, Permit, Source};
use disk::SpoolFile;
pub(crate) use disk::{Disk, SpoolError};
use http_body_util::BodyExt;
use hyper::body::{Body as HttpBody, Frame, SizeHint};

use crate::body::{self, Body, Error};

/// A smaller body stays in memory. A larger one is written and read in parts of about this size.
const PART_BYTES: usize = 64 << 10;

/// The frame that completes a part can be as large as a part.
const MEMORY_BYTES: usize = 2 * PART_BYTES;

/// Returns the same body with a known length, and without trailers.
///
/// If the disk cannot hold a body whose length the client announced, the rest of it is streamed.
pub(crate) async fn buffer(mut body: Body, disk: &Arc<Disk>, client: Source, permit: &Permit) -> Result<Body, Error> {
    let announced = body.size_hint().exact();
    let capacity = announced.map_or(MEMORY_BYTES, |length| length.min(MEMORY_BYTES as u64) as usize);
    let charge = permit.charge(Cost { bytes: capacity, files: usize::from(capacity >= PART_BYTES) });

    let file = SpoolFile::new(disk.clone(), client);
    let mut file_bytes = 0;

    let (tail, rest) = loop {
        let part = read_part(&mut body, capacity).await?;
        if part.len() < PART_BYTES {
            break (part, body::empty());
        }

        match file.clone().write(file_bytes, part.clone()).await {
            Ok(()) => file_bytes += part.len() as u64,
            Err(_) if announced.is_some() => break (part, body),
            Err(error) => return Err(error.into()),
        }
    };

    let length = announced.unwrap_or(file_bytes + tail.len() as u64);
    Ok(SpooledBody { file, file_bytes, reading: None, tail, rest, length, sent: 0, _charge: charge }.boxed_unsync())
}

/// Returns fewer than [`PART_BYTES`] only at the end of the body.
async fn read_part(body: &mut Body, capacity: usize) -> Result<Bytes, Error> {
    let mut part = Vec::with_capacity(capacity);
    while part.len() < PART_BYTES
        && let Some(frame) = body.frame().await
    {
        part.extend_from_slice(&frame?.into_data().unwrap_or_default());
    }
    Ok(part.into())
}

type PendingRead = Pin<Box<dyn Future<Output = Result<Bytes, SpoolError>> + Send>>;

/// A body that consists of `file`, `tail` and `rest`, in that order.
struct SpooledBody {
    file: Arc<SpoolFile>,
    file_bytes: u64,
    reading: Option<PendingRead>,
    tail: Bytes,
    rest: Body,
    length: u64,
    sent: u64,
    _charge: Charge,
}

impl SpooledBody {
    /// Returns the next part of the body: from the file, then from `tail` in memory, and then from the client.
    fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Result<Bytes, Error>> {
        if self.sent < self.file_bytes {
            let count = (self.file_bytes - self.sent).min(PART_BYTES as u64) as usize;
            let reading = self.reading.get_or_insert_with(|| Box::pin(self.file.clone().read(self.sent, count)));
            let part = ready!(reading.as_mut().poll(cx));
            self.reading = None;
            return Poll::Ready(Ok(part?));
        }

        if !self.tail.is_empty() {
            return Poll::Ready(Ok(std::mem::take(&mut self.tail)));
        }

        let frame = ready!(Pin::new(&mut self.rest).poll_frame(cx)).ok_or("the body is shorter than announced")??;
        Poll::Ready(Ok(frame.into_data().unwrap_or_default()))
    }
}

impl HttpBody for SpooledBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        if self.is_end_stream() {
            return Poll::Ready(None);
        }

        let data = ready!(self.poll_data(cx))?;
        self.sent += data.len() as u64;
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    fn is_end_stream(&self) -> bool {
        self.sent >= self.length
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.length.saturating_sub(self.sent))
    }
}
