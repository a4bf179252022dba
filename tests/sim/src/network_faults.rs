//! Network faults at the level of calls: broken streams, reordering and duplication.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::io::{AsyncRead, ReadBuf};

/// Maximum delay of a duplicated call.
const MAX_DUPLICATE_DELAY: Duration = Duration::from_secs(2);

/// Maximum bytes recorded for a duplicated call. A longer one is replayed truncated.
const MAX_DUPLICATE_BYTES: usize = 64 << 10;

/// The current fault rates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FaultRates {
    /// Reads that break their stream, per 1,000.
    pub loss: u32,
    /// Calls that are duplicated, per 1,000.
    pub duplicate: u32,
    /// Maximum delay of opening a call.
    pub reorder_delay: Duration,
}

/// The call-level faults of a run, shared by all nodes. Its randomness derives from the seed.
#[derive(Clone, Debug)]
pub struct NetworkFaults(Arc<Mutex<(FaultRates, StdRng)>>);

impl NetworkFaults {
    /// Creates a network without faults.
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new((FaultRates::default(), StdRng::seed_from_u64(!seed)))))
    }

    /// Changes the fault rates.
    pub fn change(&self, change: impl FnOnce(&mut FaultRates)) {
        change(&mut self.0.lock().0);
    }

    /// Clears all faults.
    pub fn clear(&self) {
        self.change(|rates| *rates = FaultRates::default());
    }

    /// Returns the delay before the next call is opened.
    pub(crate) fn open_delay(&self) -> Duration {
        let (rates, rng) = &mut *self.0.lock();
        if rates.reorder_delay.is_zero() { Duration::ZERO } else { rates.reorder_delay.mul_f64(rng.random()) }
    }

    /// Returns the delay after which the next call is duplicated, if it is.
    pub(crate) fn duplicate_delay(&self) -> Option<Duration> {
        let (rates, rng) = &mut *self.0.lock();
        (rates.duplicate > 0 && rng.random_ratio(rates.duplicate, 1000))
            .then(|| MAX_DUPLICATE_DELAY.mul_f64(rng.random()))
    }

    fn should_break(&self) -> bool {
        let (rates, rng) = &mut *self.0.lock();
        rates.loss > 0 && rng.random_ratio(rates.loss, 1000)
    }
}

/// The recorded bytes of a call, for replay.
pub(crate) type Recording = Arc<Mutex<Vec<u8>>>;

/// A stream that is subject to these faults.
pub(crate) struct FaultyReader<R> {
    pub(crate) inner: R,
    pub(crate) network_faults: NetworkFaults,
    /// If set, records what is read.
    pub(crate) recording: Option<Recording>,
}

impl<R: AsyncRead + Unpin> AsyncRead for FaultyReader<R> {
    fn poll_read(mut self: Pin<&mut Self>, task: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.inner).poll_read(task, buffer))?;
        if self.network_faults.should_break() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        if let Some(copied) = &self.recording {
            let mut copied = copied.lock();
            let remaining = MAX_DUPLICATE_BYTES.saturating_sub(copied.len());
            copied.extend(buffer.filled()[before..].iter().take(remaining));
        }
        Poll::Ready(Ok(()))
    }
}
