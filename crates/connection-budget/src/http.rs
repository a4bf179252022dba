//! Estimates the memory that hyper holds for a connection, from the bytes that pass in and out.
//!
//! The bodies and requests of authenticated connections are not charged. API Priority and Fairness limits those, and an
//! estimate that is too high must not end a user's watches.

mod frames;
mod response;
mod stream;
#[cfg(test)]
mod tests;

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

pub use frames::{FrameScanner, Received};
use hyper::{Request, Response, StatusCode};
pub use response::{MeteredBody, MeteredChunk};
pub use stream::MeteredStream;

use crate::{Busy, Cost, Permit};

/// The memory of an entry in a `HeaderMap` besides its text, with spare capacity.
/// HPACK can encode a whole entry in one byte.
const HEADER_ENTRY_BYTES: usize = 224;

/// A server's settings that determine how much it buffers.
#[derive(Debug)]
pub struct Profile {
    /// The maximum size of a request head, and of the HTTP/1 read buffer.
    pub head_bytes: usize,
    /// The HTTP/2 receive window of a connection.
    pub window_bytes: usize,
    /// What a request holds besides its head and bodies.
    pub request: Cost,
    /// What a connection additionally holds after a protocol upgrade.
    pub upgrade: Cost,
    /// The output that has been copied into buffers when the socket is full.
    pub blocked_output: Cost,
    /// How many chunks of a response the server may hold before it passes them to hyper.
    pub read_ahead_chunks: usize,
}

/// Charges one HTTP connection's memory to its permit.
#[derive(Debug)]
pub struct Meter {
    permit: Permit,
    profile: &'static Profile,
    /// Bytes charged for HTTP/2 heads that are decoded but have not reached the service.
    queued_heads: AtomicUsize,
    /// Bytes charged for HTTP/2 request bodies since the connection was last idle.
    bodies: AtomicUsize,
    /// HTTP/1 bytes read since the last response.
    request_bytes: AtomicUsize,
    upgrade: OnceLock<Busy>,
}

impl Meter {
    /// Starts to meter a connection. `stream` carries plain text.
    pub fn new<S>(stream: S, permit: Permit, profile: &'static Profile) -> (Arc<Self>, MeteredStream<S>) {
        let meter = Arc::new(Self {
            permit,
            profile,
            queued_heads: 0.into(),
            bodies: 0.into(),
            request_bytes: 0.into(),
            upgrade: OnceLock::new(),
        });
        (meter.clone(), MeteredStream::new(stream, meter))
    }

    /// Runs hyper's connection future, and releases the charges for input that it has passed on.
    pub async fn drive<F: Future>(&self, mut connection: Pin<&mut F>) -> F::Output {
        poll_fn(|context| {
            let outcome = connection.as_mut().poll(context);

            // hyper calls the service for every complete head before it yields.
            self.release(&self.queued_heads);
            if !self.permit.is_busy() || self.permit.is_authenticated() {
                self.release(&self.bodies);
            }
            outcome
        })
        .await
    }

    fn release(&self, charged: &AtomicUsize) {
        if charged.load(Relaxed) > 0 {
            self.permit.subtract(Cost::memory(charged.swap(0, Relaxed)));
        }
    }

    /// Charges a request. Pass the guard to [`Self::respond`].
    pub fn begin<B>(&self, request: &Request<B>) -> Busy {
        if self.permit.is_authenticated() {
            return self.permit.busy(Cost::default());
        }

        let uri = request.uri();
        let mut text = request.method().as_str().len();
        text += uri.authority().map_or(0, |authority| authority.as_str().len());
        text += uri.path_and_query().map_or(0, |target| target.as_str().len());
        for (name, value) in request.headers() {
            text += name.as_str().len() + value.len();
        }

        // Handlers copy the head, for example to forward it and to retry.
        let mut cost = self.profile.request;
        cost.bytes += 3 * text + HEADER_ENTRY_BYTES * request.headers().len();
        self.permit.busy(cost)
    }

    /// Keeps the request charged until its response is sent.
    pub fn respond<B>(&self, request: Busy, response: Response<B>) -> Response<MeteredBody<B>> {
        self.request_bytes.store(0, Relaxed);
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            self.upgrade.get_or_init(|| self.permit.busy(self.profile.upgrade));
        }

        response.map(|body| MeteredBody::new(body, request, self.profile.read_ahead_chunks))
    }
}
