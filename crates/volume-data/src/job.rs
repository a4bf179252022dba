//! Runs a copy at low priority, limits its rate, and cancels it.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

/// Maximum CPUs per job. rustic starts several threads per CPU, and each holds a chunk of up to 8 MiB.
const CPUS: usize = 4;

/// The niceness of a job's threads, so that Raft and the API server go first.
const NICENESS: i32 = 10;

/// How much unused rate a job may save up.
const BURST: Duration = Duration::from_millis(250);

/// Cancellation and rate limiting for one job. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct Job(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    bytes_per_second: u64,
    /// When the bytes so far will have been paid for.
    paid_at: Mutex<Option<Instant>>,
    is_cancelled: Mutex<bool>,
    wake: Condvar,
}

impl Job {
    /// Creates a job. A rate of 0 means no limit.
    #[must_use]
    pub fn new(bytes_per_second: u64) -> Self {
        Self(Arc::new(Shared { bytes_per_second, ..Shared::default() }))
    }

    /// Makes the job fail at its next step.
    pub fn cancel(&self) {
        *self.0.is_cancelled.lock() = true;
        self.0.wake.notify_all();
    }

    /// Checks that the job should continue.
    ///
    /// # Errors
    /// Fails if it was cancelled.
    pub fn check(&self) -> io::Result<()> {
        if *self.0.is_cancelled.lock() { Err(io::Error::other("cancelled")) } else { Ok(()) }
    }

    /// Waits until `deadline`, or until the job is cancelled.
    pub(crate) fn wait_until(&self, deadline: Instant) -> io::Result<()> {
        self.0.wake.wait_while_until(&mut self.0.is_cancelled.lock(), |is_cancelled| !*is_cancelled, deadline);
        self.check()
    }

    /// Waits until the rate limit allows these bytes to be transferred.
    ///
    /// # Errors
    /// Fails if the job was cancelled.
    pub fn throttle(&self, bytes: usize) -> io::Result<()> {
        if self.0.bytes_per_second == 0 {
            return self.check();
        }

        let deadline = self.reserve(bytes, Instant::now());
        self.wait_until(deadline)
    }

    /// Charges these bytes to the job, and returns when they will have been paid for.
    fn reserve(&self, bytes: usize, now: Instant) -> Instant {
        let earliest = now.checked_sub(BURST).unwrap_or(now);
        let cost = Duration::from_secs_f64(bytes as f64 / self.0.bytes_per_second as f64);

        let mut paid_at = self.0.paid_at.lock();
        let start = paid_at.map_or(earliest, |at| at.max(earliest));
        *paid_at.insert(start + cost)
    }
}

/// Runs `work` on low-priority threads that exit afterwards, so that an idle node keeps none of them.
///
/// # Errors
/// Returns the error of `work`. A panic is also an error, because rustic has some on damaged repositories.
pub fn run<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    let _buffers = malloc_tuning::BufferReuse::start();

    let at_low_priority = || {
        // New threads inherit both settings. A container may forbid them, and the job works without them.
        let _ = rustix::process::nice(NICENESS);
        let _ = restrict_cpus();

        let pool = rayon::ThreadPoolBuilder::new().num_threads(CPUS).build().map_err(io::Error::other)?;
        pool.install(work)
    };

    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("volume-job".into()).spawn_scoped(scope, at_low_priority)?;
        thread.join().map_err(|_| io::Error::other("internal error; see the node's log"))?
    })
}

/// Limits this thread to the highest-numbered of the CPUs that it may use.
fn restrict_cpus() -> rustix::io::Result<()> {
    let allowed = sched_getaffinity(None)?;
    let highest_first = (0..CpuSet::MAX_CPU).rev().filter(|cpu| allowed.is_set(*cpu));

    let mut chosen = CpuSet::new();
    for cpu in highest_first.take(CPUS) {
        chosen.set(cpu);
    }
    sched_setaffinity(None, &chosen)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_time_earns_only_a_short_burst() {
        let job = Job::new(1000);
        let start = Instant::now() + BURST;
        let second = Duration::from_secs(1);
        assert_eq!(job.reserve(1000, start), start - BURST + second);
        assert_eq!(job.reserve(1000, start), start - BURST + 2 * second);
        assert_eq!(job.reserve(1000, start + 60 * second), start - BURST + 61 * second);
    }

    #[test]
    fn cancelling_ends_a_throttled_transfer() {
        let job = Job::new(1);
        let waiting = std::thread::spawn({
            let job = job.clone();
            move || job.throttle(1 << 20)
        });
        job.cancel();
        assert_eq!(waiting.join().unwrap().unwrap_err().to_string(), "cancelled");
    }
}
