//! The bounded queue between requests and an audit backend.

use std::net::IpAddr;

use auth::User;
use auth::user::ANONYMOUS;
use jiff::Timestamp;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::rate_limit::RateLimit;

/// Maximum bytes of authenticated users' events that wait for one backend. Further events are dropped and counted, so
/// that a stalled disk or webhook does not stop the API.
const AUTHENTICATED_BYTES: usize = 16 << 20;

/// The separate limit for anonymous clients, which therefore cannot displace other events.
const ANONYMOUS_BYTES: usize = 2 << 20;

/// The party that caused an event, which decides the limits that apply to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Caller {
    #[default]
    Authenticated,
    /// A client without valid credentials, and the address of its connection.
    Anonymous(Option<IpAddr>),
}

impl Caller {
    /// Classifies a request's user. The user of a request that failed authentication has no name, and counts as
    /// anonymous.
    pub(crate) fn of(user: &User, address: Option<IpAddr>) -> Self {
        if user.name.is_empty() || user.name == ANONYMOUS { Self::Anonymous(address) } else { Self::Authenticated }
    }

    pub(crate) fn is_anonymous(self) -> bool {
        self != Self::Authenticated
    }
}

/// The content of a queue. Events are lines of JSON.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    pub(crate) authenticated: Vec<u8>,
    pub(crate) anonymous: Vec<u8>,
    /// The number of authenticated users' events that did not fit.
    pub(crate) overflowed: u64,
    /// The number of anonymous events that exceeded the rate limit or did not fit.
    pub(crate) rate_limited: u64,
}

/// The events that wait for one backend.
#[derive(Debug, Default)]
pub(crate) struct EventQueue {
    pending: Mutex<Batch>,
    rate_limit: Mutex<RateLimit>,
    filled: Notify,
}

impl EventQueue {
    /// Queues a new event, or counts it as dropped.
    pub(crate) fn record(&self, caller: Caller, line: &[u8], now: Timestamp) {
        if let Caller::Anonymous(address) = caller
            && !self.rate_limit.lock().admit(address, now)
        {
            self.pending.lock().rate_limited += 1;
            self.filled.notify_one();
            return;
        }

        self.push(caller, line);
    }

    /// Appends complete lines without a rate limit, unless the queue is full.
    pub(crate) fn push(&self, caller: Caller, new: &[u8]) {
        let batch = &mut *self.pending.lock();
        let (lines, limit, dropped) = match caller {
            Caller::Authenticated => (&mut batch.authenticated, AUTHENTICATED_BYTES, &mut batch.overflowed),
            Caller::Anonymous(_) => (&mut batch.anonymous, ANONYMOUS_BYTES, &mut batch.rate_limited),
        };

        if lines.is_empty() && !new.is_empty() {
            self.filled.notify_one();
        }
        if lines.len() < limit {
            lines.extend_from_slice(new);
        } else {
            *dropped += count_lines(new);
        }
    }

    /// Waits until the queue may have events.
    pub(crate) async fn filled(&self) {
        self.filled.notified().await;
    }

    /// Empties the queue.
    pub(crate) fn take(&self) -> Batch {
        std::mem::take(&mut self.pending.lock())
    }
}

pub(crate) fn count_lines(lines: &[u8]) -> u64 {
    memchr::memchr_iter(b'\n', lines).count() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn anonymous_events_do_not_displace_others() {
        let queue = EventQueue::default();
        let line = "x".repeat(1 << 20) + "\n";
        for _ in 0..20 {
            queue.push(Caller::Anonymous(None), line.as_bytes());
        }
        queue.push(Caller::Authenticated, b"evidence\n");

        let batch = queue.take();
        assert_eq!(batch.authenticated, b"evidence\n");
        assert_eq!(batch.rate_limited, 18);
    }
}
