//! Network faults at the level of calls: broken streams, reordering and duplication.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use parking_lot::Mutex;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::io::{AsyncRead, ReadBuf};

/// Maximum delay of a duplicated call.
const LATE: Duration = Duration::from_secs(2);

/// Maximum bytes recorded for a duplicated call. A longer one is replayed truncated.
const REPEATED_BYTES: usize = 64 << 10;

/// The current fault rates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sky {
    /// Reads that break their stream, per 1,000.
    pub loss: u32,
    /// Calls that are duplicated, per 1,000.
    pub repeat: u32,
    /// Maximum delay of opening a call.
    pub shuffle: Duration,
}

/// The call-level faults of a run, shared by all nodes. Its randomness derives from the seed.
#[derive(Clone, Debug)]
pub struct Weather(Arc<Mutex<(Sky, StdRng)>>);

impl Weather {
    /// Creates a network without faults.
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new((Sky::default(), StdRng::seed_from_u64(!seed)))))
    }

    /// Changes the fault rates.
    pub fn change(&self, change: impl FnOnce(&mut Sky)) {
        change(&mut self.0.lock().0);
    }

    /// Clears all faults.
    pub fn calm(&self) {
        self.change(|sky| *sky = Sky::default());
    }

    /// Returns the delay before the next call is opened.
    pub(crate) fn lateness(&self) -> Duration {
        let (sky, rng) = &mut *self.0.lock();
        if sky.shuffle.is_zero() { Duration::ZERO } else { sky.shuffle.mul_f64(rng.random()) }
    }

    /// Returns the delay after which the next call is duplicated, if it is.
    pub(crate) fn repeats(&self) -> Option<Duration> {
        let (sky, rng) = &mut *self.0.lock();
        (sky.repeat > 0 && rng.random_ratio(sky.repeat, 1000)).then(|| LATE.mul_f64(rng.random()))
    }

    fn breaks(&self) -> bool {
        let (sky, rng) = &mut *self.0.lock();
        sky.loss > 0 && rng.random_ratio(sky.loss, 1000)
    }
}

/// The recorded bytes of a call, for replay.
pub(crate) type Copied = Arc<Mutex<Vec<u8>>>;

/// A stream that is subject to these faults.
pub(crate) struct Exposed<R> {
    pub(crate) inner: R,
    pub(crate) weather: Weather,
    /// If set, records what is read.
    pub(crate) copied: Option<Copied>,
}

impl<R: AsyncRead + Unpin> AsyncRead for Exposed<R> {
    fn poll_read(mut self: Pin<&mut Self>, task: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.inner).poll_read(task, buffer))?;
        if self.weather.breaks() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        if let Some(copied) = &self.copied {
            let mut copied = copied.lock();
            let room = REPEATED_BYTES.saturating_sub(copied.len());
            copied.extend(buffer.filled()[before..].iter().take(room));
        }
        Poll::Ready(Ok(()))
    }
}
