//! The process's wall clock. All product code reads the time through [`now`] or [`system`] instead of from the OS.
//!
//! The clock is the host's plus an offset that `mesh chaos clock` can set ([`set_offset_millis`]). A new process starts
//! with no offset. Raft, failure detection, timeouts and [`tick()`] use the monotonic `Instant`, which cannot be set.
//!
//! The wall clock can step at any time. Code that computes an age from a stored time uses a [`Timeline`].

pub mod duration;
mod steps;
mod tick;
mod timeline;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::{SignedDuration, Timestamp};
use rustls::pki_types::UnixTime;
use rustls::time_provider::TimeProvider;
pub use steps::{resume, safe_age, set_correction, set_in_doubt, steps, timeline};
pub use tick::{enable_grid, on_grid, scan_period, tick, tick_after, until_tick};
pub use timeline::{EARLIEST, TOLERANCE, Timeline};

/// The offset of this process's clock from the host's, in milliseconds.
static OFFSET_MILLIS: AtomicI64 = AtomicI64::new(0);

/// Returns the current time, as used in objects and decisions.
#[must_use]
pub fn now() -> Timestamp {
    of_machine(Timestamp::now())
}

/// Returns the current time as a `SystemTime`, as used in certificates.
#[must_use]
pub fn system() -> SystemTime {
    shifted(machine(), offset_millis())
}

/// Returns the Unix time in seconds, or 0 if the clock is before the epoch.
#[must_use]
pub fn unix_seconds() -> i64 {
    i64::try_from(since_1970().as_secs()).unwrap_or(i64::MAX)
}

/// Returns the Unix time in milliseconds, or 0 if the clock is before the epoch.
#[must_use]
pub fn unix_millis() -> i64 {
    i64::try_from(since_1970().as_millis()).unwrap_or(i64::MAX)
}

/// Returns the host's time without the offset. Use it for values that other processes compare with their clock, and for
/// file times.
#[must_use]
pub fn machine() -> SystemTime {
    SystemTime::now()
}

/// Converts a host timestamp, taken by another process, to this process's clock.
#[must_use]
pub fn of_machine(at: Timestamp) -> Timestamp {
    // Leave the timestamp unchanged on overflow. No test needs an offset that large.
    at.checked_add(SignedDuration::from_millis(offset_millis())).unwrap_or(at)
}

/// Returns the offset of this process's clock from the host's, in milliseconds.
#[must_use]
pub fn offset_millis() -> i64 {
    OFFSET_MILLIS.load(Ordering::Relaxed)
}

/// Sets the clock's offset. Use this only for fault injection.
pub fn set_offset_millis(ahead: i64) {
    OFFSET_MILLIS.store(ahead, Ordering::Relaxed);
}

/// Returns this clock as a time provider for certificate validation.
#[must_use]
pub fn for_tls() -> Arc<dyn TimeProvider> {
    Arc::new(Wall)
}

/// The time provider behind [`for_tls`].
#[derive(Debug)]
struct Wall;

impl TimeProvider for Wall {
    fn current_time(&self) -> Option<UnixTime> {
        system().duration_since(UNIX_EPOCH).ok().map(UnixTime::since_unix_epoch)
    }
}

fn since_1970() -> Duration {
    system().duration_since(UNIX_EPOCH).unwrap_or_default()
}

fn shifted(at: SystemTime, ahead_millis: i64) -> SystemTime {
    let by = Duration::from_millis(ahead_millis.unsigned_abs());
    let moved = if ahead_millis < 0 { at.checked_sub(by) } else { at.checked_add(by) };
    moved.unwrap_or(at)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how far each reading is ahead of the host's clock, in whole seconds.
    fn ahead() -> [i64; 5] {
        let machine = i64::try_from(machine().duration_since(UNIX_EPOCH).unwrap().as_secs()).unwrap();
        let tls = i64::try_from(for_tls().current_time().unwrap().as_secs()).unwrap();
        let system = i64::try_from(system().duration_since(UNIX_EPOCH).unwrap().as_secs()).unwrap();
        [now().as_second(), unix_seconds(), unix_millis() / 1000, tls, system].map(|read| read - machine)
    }

    #[test]
    fn offset_shifts_all_readings() {
        for (offset, expect) in [(0, 0), (600_000, 600), (-600_000, -600), (31_536_000_000, 31_536_000), (0, 0)] {
            set_offset_millis(offset);
            let far = ahead().map(|read| read - expect);
            // The second may roll over between two readings.
            assert!(far.iter().all(|far| (0..60).contains(far)), "{offset}: {far:?}");
        }
    }

    #[test]
    fn overflowing_offset_is_ignored() {
        assert_eq!(
            shifted(UNIX_EPOCH, i64::MIN),
            UNIX_EPOCH.checked_sub(Duration::from_millis(1 << 63)).unwrap_or(UNIX_EPOCH)
        );
        assert_eq!(shifted(UNIX_EPOCH + Duration::from_secs(5), -5000), UNIX_EPOCH);
        assert_eq!(shifted(UNIX_EPOCH, 5000), UNIX_EPOCH + Duration::from_secs(5));
    }
}
