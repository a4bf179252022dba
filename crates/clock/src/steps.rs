//! Detects steps of this process's wall clock by comparing it with the monotonic clock (ADR 138).

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use jiff::{SignedDuration, Timestamp};
use tokio::sync::watch;

use crate::Timeline;

/// The longest pause between reading the two clocks. A longer one could look like a step.
const READING_MAX: Duration = Duration::from_millis(100);

static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Receivers are notified only of steps.
static TIMELINE: LazyLock<watch::Sender<Timeline>> = LazyLock::new(|| watch::Sender::new(Timeline::new(read().0)));

/// Reads the wall clock, and notices if it has stepped since the last call.
#[must_use]
pub fn timeline() -> Timeline {
    update(|_| ());
    TIMELINE.borrow().clone()
}

/// Returns a receiver that is notified after each step. A task that sleeps until a wall-clock time must then wake up.
#[must_use]
pub fn steps() -> watch::Receiver<Timeline> {
    TIMELINE.subscribe()
}

/// Returns [`Timeline::safe_age`] for the present. Every deletion by age must use it.
#[must_use]
pub fn safe_age(retention: Duration) -> Duration {
    timeline().safe_age(retention)
}

/// Records what the clock showed when the previous process last ran.
pub fn resume(last_run: Timestamp) {
    update(|timeline| timeline.resume(last_run));
}

/// Records whether other nodes contradict this clock.
pub fn set_in_doubt(is_in_doubt: bool) {
    update(|timeline| timeline.set_in_doubt(is_in_doubt));
}

/// Records how far a majority of the voters was ahead of the clock in `reading`. Does nothing if it has stepped since.
pub fn set_correction(reading: &Timeline, correction: SignedDuration) {
    update(|timeline| {
        if timeline.step_count() == reading.step_count() {
            timeline.set_correction(correction);
        }
    });
}

fn update(change: impl FnOnce(&mut Timeline)) {
    TIMELINE.send_if_modified(|timeline| {
        let steps_before = timeline.step_count();
        let (now, uptime) = read();
        timeline.advance(now, uptime);
        change(timeline);

        timeline.step_count() != steps_before
    });
}

/// Returns the wall clock and the uptime at the same moment.
fn read() -> (Timestamp, Duration) {
    loop {
        let uptime = STARTED.elapsed();
        let now = crate::now();
        if STARTED.elapsed() < uptime + READING_MAX {
            return (now, uptime);
        }
    }
}
