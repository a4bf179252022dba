//! The bounded queue between requests and an audit backend.

use parking_lot::Mutex;
use tokio::sync::Notify;

/// Maximum bytes of events that wait for one backend. Further events are dropped and counted, so that a stalled disk or
/// webhook does not stop the API.
const QUEUE_BYTES: usize = 16 << 20;

/// Events as lines of JSON.
#[derive(Debug, Default)]
pub(crate) struct EventQueue {
    /// The lines, and the number of events that did not fit.
    pending: Mutex<(Vec<u8>, u64)>,
    filled: Notify,
}

impl EventQueue {
    /// Appends complete lines, unless the queue is full.
    pub(crate) fn push(&self, new: &[u8]) {
        let (lines, dropped) = &mut *self.pending.lock();
        if lines.is_empty() {
            self.filled.notify_one();
        }
        match lines.len() < QUEUE_BYTES {
            true => lines.extend_from_slice(new),
            false => *dropped += count_lines(new),
        }
    }

    /// Waits until the queue may have events.
    pub(crate) async fn filled(&self) {
        self.filled.notified().await;
    }

    /// Empties the queue. Returns its lines and the number of dropped events.
    pub(crate) fn take(&self) -> (Vec<u8>, u64) {
        std::mem::take(&mut self.pending.lock())
    }
}

pub(crate) fn count_lines(lines: &[u8]) -> u64 {
    memchr::memchr_iter(b'\n', lines).count() as u64
}
