//! The sizes of the proxy's buffers, and the memory that a connection is charged for them (ADR 131).

use connection_budget::Cost;
use connection_budget::http::Profile;

/// Maximum request head size in bytes. Larger requests get 431.
pub(crate) const HEAD_BYTES: usize = 64 << 10;

/// Maximum number of request headers.
pub(crate) const HEADERS_MAX: usize = 128;

/// Maximum concurrent HTTP/2 streams per connection.
pub(crate) const STREAMS_MAX: u32 = 128;

/// The HTTP/2 receive window of a stream, as in Go's server. An adaptive window would grow to 16 MiB.
pub(crate) const STREAM_WINDOW: u32 = 1 << 20;

/// The HTTP/2 receive window of a connection. One stalled upload leaves capacity for others.
pub(crate) const CONNECTION_WINDOW: u32 = 2 * STREAM_WINDOW;

/// Bytes of one response to buffer for a slow HTTP/2 client.
pub(crate) const SEND_BUFFER: usize = 16 << 10;

/// Encrypted bytes to buffer for a slow HTTP/1 client: one full TLS record.
pub(crate) const TLS_SEND_BUFFER: usize = 16 << 10;

/// The HTTP/2 frames that are encrypted and written together: four full TLS records.
pub(crate) const BATCH_BYTES: usize = 64 << 10;

/// `TCP_NOTSENT_LOWAT`. Without it, the kernel queues megabytes for a client that does not read.
pub(crate) const UNSENT_BYTES_MAX: u32 = 128 << 10;

/// The read and write buffers of an HTTP/1 connection to a backend. A response head must fit.
pub(crate) const BACKEND_BUFFER: usize = 64 << 10;

/// How far an HTTP/2 backend may run ahead of one client.
pub(crate) const BACKEND_STREAM_WINDOW: u32 = 128 << 10;

/// Clients share an HTTP/2 connection to a backend, so those that do not read must not be able to fill its window.
pub(crate) const BACKEND_CONNECTION_WINDOW: u32 = 1 << 30;

/// The most that a tunnel holds for a slow receiver.
pub(crate) const TUNNEL_BUFFER: usize = 8 << 10;

/// A socket to a backend, and a copy buffer for each direction.
pub(crate) const TUNNEL: Cost = Cost { bytes: 20 << 10, files: 1 };

pub(crate) const PROFILE: Profile = Profile {
    head_bytes: HEAD_BYTES,
    window_bytes: CONNECTION_WINDOW as usize,
    // The handler, and a connection to the backend.
    request: Cost { bytes: 32 << 10, files: 1 },
    upgrade: TUNNEL,
    blocked_output: Cost::memory(TLS_SEND_BUFFER),
    // The backend connection holds a chunk and a read buffer.
    read_ahead_chunks: 2,
};
